//! The current top-N candidates.

use super::rows::free_tuple;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::MinimalTuple;
use orochi_encoding::{Selection, Test};
use orochi_kernels::order::Comparators;
use orochi_kernels::order::{Entry, FirstPerGroup, Key, KeyColumn, SortKey, TopNHeap};

/// Comparisons between interrupt checks.
const INTERRUPT_INTERVAL: usize = 4096;

/// Where a row is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowLocation {
    /// In the current batch.
    Batch(usize),
    /// Copied.
    Copied(MinimalTuple),
    /// Only its keys are known.
    KeysOnly,
}

/// Rows with their keys.
#[expect(clippy::large_enum_variant, reason = "a node has one")]
pub enum Candidates {
    /// The first of all.
    First(TopNHeap<RowLocation>),
    /// The first row of each group, and the groups whose row is in the current batch.
    PerGroup(FirstPerGroup<RowLocation>, Vec<u32>),
}

impl Candidates {
    /// The keys that a new row must precede, once the heap is full.
    pub fn last(&self) -> Option<&[Key]> {
        match self {
            Candidates::First(best) => best.last().map(|last| &*last.keys),
            Candidates::PerGroup(..) => None,
        }
    }

    /// Adds rows of a batch, and returns those that became candidates.
    pub fn add(
        &mut self,
        columns: &[KeyColumn<'_>],
        rows: &Selection,
        comparators: &Comparators,
    ) -> Result<Selection, OrochiError> {
        let mut left = Vec::new();
        let mut found = Selection::none();
        match self {
            Candidates::First(best) => {
                let keys: Vec<SortKey> = columns.iter().map(|column| column.key).collect();
                let mut added = false;
                let rows = best.last().map_or(*rows, |last| KeyColumn::may_precede(columns, rows, &last.keys));
                for row in rows.iter() {
                    if best
                        .last()
                        .is_some_and(|last| KeyColumn::order_row(columns, row, &last.keys, comparators).is_ge())
                    {
                        continue;
                    }
                    let entry = Entry {
                        keys: columns.iter().map(|column| column.get(row)).collect(),
                        row: RowLocation::Batch(row),
                    };
                    let last = best.add(entry, |a, b| SortKey::order_rows(&keys, &a.keys, &b.keys, comparators));
                    left.extend(last.map(|last| last.row));
                    added = true;
                }
                for entry in best.entries().iter().filter(|_| added) {
                    if let RowLocation::Batch(row) = entry.row {
                        found.insert(row);
                    }
                }
            }
            Candidates::PerGroup(leaders, fresh) => {
                (*fresh, left) = leaders.add(columns, rows, RowLocation::Batch, comparators).map_err(out_of_memory)?;
                for group in fresh {
                    if let Some(Entry { row: RowLocation::Batch(row), .. }) = leaders.get_mut(*group) {
                        found.insert(*row);
                    }
                }
            }
        }
        for position in left {
            if let RowLocation::Copied(tuple) = position {
                // SAFETY: the tuple was copied for the evicted entry, which held the only pointer to it.
                unsafe { free_tuple(tuple) };
            }
        }
        Ok(found)
    }

    /// Finds the rows of candidates for which only the keys were recorded.
    pub fn find(
        &mut self,
        columns: &[KeyColumn<'_>],
        rows: &Selection,
        comparators: &Comparators,
    ) -> Result<Selection, OrochiError> {
        let mut found = Selection::none();
        if let Candidates::PerGroup(leaders, fresh) = self {
            *fresh = leaders
                .find(columns, rows, |position| *position == RowLocation::KeysOnly, RowLocation::Batch, comparators)
                .map_err(out_of_memory)?;
            for group in fresh {
                if let Some(Entry { row: RowLocation::Batch(row), .. }) = leaders.get_mut(*group) {
                    found.insert(*row);
                }
            }
        }
        Ok(found)
    }

    /// Retains only the keys of the current batch's candidates.
    pub fn discard_rows(&mut self) {
        if let Candidates::PerGroup(leaders, fresh) = self {
            for group in fresh.drain(..) {
                leaders.get_mut(group).into_iter().for_each(|entry| entry.row = RowLocation::KeysOnly);
            }
        }
    }

    /// The range of a sort key over all candidates, and whether it includes NULL.
    pub fn span(&self, key: usize) -> (Test, bool) {
        match self {
            Candidates::First(_) => (Test::NotNull, true),
            Candidates::PerGroup(leaders, _) => {
                let (zone, nulls) = leaders.span(key);
                (zone.map_or(Test::Never, |zone| Test::Between(zone.min, zone.max)), nulls)
            }
        }
    }

    /// Points the current batch's candidates to their copies.
    pub fn attach_copies(&mut self, copies: &[MinimalTuple]) {
        let attach_copies = |entry: &mut Entry<RowLocation>| {
            if let RowLocation::Batch(row) = entry.row
                && let Some(copy) = copies.get(row)
            {
                entry.row = RowLocation::Copied(*copy);
            }
        };
        match self {
            Candidates::First(best) => best.entries().iter_mut().for_each(attach_copies),
            Candidates::PerGroup(leaders, fresh) => {
                for group in fresh.drain(..) {
                    leaders.get_mut(group).into_iter().for_each(attach_copies);
                }
            }
        }
    }

    /// Bytes that keys take, about.
    pub fn memory(&self) -> usize {
        match self {
            Candidates::First(best) => best.len() * size_of::<Entry<RowLocation>>(),
            Candidates::PerGroup(leaders, _) => leaders.memory(),
        }
    }

    /// All rows.
    pub fn into_tuples(self) -> impl Iterator<Item = MinimalTuple> {
        let entries = match self {
            Candidates::First(best) => best.into_entries(),
            Candidates::PerGroup(leaders, _) => leaders.into_entries(),
        };
        entries.into_iter().filter_map(tuple)
    }

    /// All rows in their order.
    pub fn into_sorted(self, keys: &[SortKey], comparators: &Comparators) -> Result<Vec<MinimalTuple>, OrochiError> {
        let mut compared = 0usize;
        let order = |a: &Entry<RowLocation>, b: &Entry<RowLocation>| {
            compared += 1;
            if compared.is_multiple_of(INTERRUPT_INTERVAL) {
                check_for_interrupts();
            }
            SortKey::order_rows(keys, &a.keys, &b.keys, comparators)
        };
        let sorted = match self {
            Candidates::First(best) => best.into_sorted(order),
            Candidates::PerGroup(leaders, _) => leaders.into_sorted(order),
        };
        let missing = || OrochiError::Internal("VectorTopN could not fetch a selected row".into());
        sorted.into_iter().map(|entry| tuple(entry).ok_or_else(missing)).collect()
    }
}

fn tuple(entry: Entry<RowLocation>) -> Option<MinimalTuple> {
    match entry.row {
        RowLocation::Copied(tuple) => Some(tuple),
        RowLocation::Batch(_) | RowLocation::KeysOnly => None,
    }
}

fn out_of_memory(_: orochi_kernels::aggregate::OutOfMemory) -> OrochiError {
    OrochiError::OutOfMemory { detail: "Failed while allocating the per-group rows of VectorTopN.".into() }
}
