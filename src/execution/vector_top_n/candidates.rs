//! The current top-N candidates.

use super::rows::forget;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::MinimalTuple;
use orochi_encoding::{Selection, Test};
use orochi_kernels::order::Comparators;
use orochi_kernels::order::{Entry, FirstPerGroup, Key, KeyColumn, SortKey, TopNHeap};

/// Comparisons after which interrupts are served.
const STEP: usize = 4096;

/// Where a row is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowLocation {
    /// In the batch at hand.
    Batch(usize),
    /// Copied.
    Copied(MinimalTuple),
    /// Only its keys are known.
    Known,
}

/// Rows with their keys.
#[expect(clippy::large_enum_variant, reason = "a node has one")]
pub enum Candidates {
    /// The first of all.
    First(TopNHeap<RowLocation>),
    /// The first of each group, and the groups that have a row of the batch at hand.
    PerGroup(FirstPerGroup<RowLocation>, Vec<u32>),
}

impl Candidates {
    /// The last row, if others have to come before it to get in.
    pub fn last(&self) -> Option<&[Key]> {
        match self {
            Candidates::First(best) => best.last().map(|last| &*last.keys),
            Candidates::PerGroup(..) => None,
        }
    }

    /// Looks at rows of a batch, and says which of them are among the first so far.
    ///
    /// # Safety
    /// The query must be running.
    pub unsafe fn add(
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
                (*fresh, left) = leaders.add(columns, rows, RowLocation::Batch, comparators).map_err(short)?;
                for group in fresh {
                    if let Some(Entry { row: RowLocation::Batch(row), .. }) = leaders.get_mut(*group) {
                        found.insert(*row);
                    }
                }
            }
        }
        for place in left {
            if let RowLocation::Copied(tuple) = place {
                // SAFETY: nobody else knows the row.
                unsafe { forget(tuple) };
            }
        }
        Ok(found)
    }

    /// Looks for rows of which only the keys are known.
    pub fn find(
        &mut self,
        columns: &[KeyColumn<'_>],
        rows: &Selection,
        comparators: &Comparators,
    ) -> Result<Selection, OrochiError> {
        let mut found = Selection::none();
        if let Candidates::PerGroup(leaders, fresh) = self {
            *fresh = leaders
                .find(columns, rows, |place| *place == RowLocation::Known, RowLocation::Batch, comparators)
                .map_err(short)?;
            for group in fresh {
                if let Some(Entry { row: RowLocation::Batch(row), .. }) = leaders.get_mut(*group) {
                    found.insert(*row);
                }
            }
        }
        Ok(found)
    }

    /// Remembers of the rows of the batch at hand no more than their keys.
    pub fn forget_rows(&mut self) {
        if let Candidates::PerGroup(leaders, fresh) = self {
            for group in fresh.drain(..) {
                leaders.get_mut(group).into_iter().for_each(|entry| entry.row = RowLocation::Known);
            }
        }
    }

    /// What a sort key has to pass in all rows, and whether NULL has to pass as well.
    pub fn span(&self, key: usize) -> (Test, bool) {
        match self {
            Candidates::First(_) => (Test::NotNull, true),
            Candidates::PerGroup(leaders, _) => {
                let (zone, nulls) = leaders.span(key);
                (zone.map_or(Test::Never, |zone| Test::Between(zone.min, zone.max)), nulls)
            }
        }
    }

    /// Learns where the rows of the batch at hand were copied to.
    pub fn settle(&mut self, copies: &[MinimalTuple]) {
        let settle = |entry: &mut Entry<RowLocation>| {
            if let RowLocation::Batch(row) = entry.row
                && let Some(copy) = copies.get(row)
            {
                entry.row = RowLocation::Copied(*copy);
            }
        };
        match self {
            Candidates::First(best) => best.entries().iter_mut().for_each(settle),
            Candidates::PerGroup(leaders, fresh) => {
                for group in fresh.drain(..) {
                    leaders.get_mut(group).into_iter().for_each(settle);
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
            if compared.is_multiple_of(STEP) {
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
        RowLocation::Batch(_) | RowLocation::Known => None,
    }
}

fn short(_: orochi_kernels::aggregate::OutOfMemory) -> OrochiError {
    OrochiError::OutOfMemory { detail: "Failed while allocating the per-group rows of VectorTopN.".into() }
}
