//! The current top-N candidates.

use super::rows::forget;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::MinimalTuple;
use orochi_encoding::{Selection, Test};
use orochi_kernels::order::Comparators;
use orochi_kernels::order::{Best, Entry, Key, KeyColumn, Leaders, SortKey};

/// Comparisons after which interrupts are served.
const STEP: usize = 4096;

/// Where a row is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// In the batch at hand.
    Batch(usize),
    /// Copied.
    Kept(MinimalTuple),
    /// Only its keys are known.
    Known,
}

/// Rows with their keys.
#[expect(clippy::large_enum_variant, reason = "a node has one")]
pub enum Kept {
    /// The first of all.
    First(Best<Place>),
    /// The first of each group, and the groups that have a row of the batch at hand.
    OfEach(Leaders<Place>, Vec<u32>),
}

impl Kept {
    /// The last row, if others have to come before it to get in.
    pub fn last(&self) -> Option<&[Key]> {
        match self {
            Kept::First(best) => best.last().map(|last| &*last.keys),
            Kept::OfEach(..) => None,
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
            Kept::First(best) => {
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
                    let entry =
                        Entry { keys: columns.iter().map(|column| column.get(row)).collect(), row: Place::Batch(row) };
                    let last = best.add(entry, |a, b| SortKey::order_rows(&keys, &a.keys, &b.keys, comparators));
                    left.extend(last.map(|last| last.row));
                    added = true;
                }
                for entry in best.entries().iter().filter(|_| added) {
                    if let Place::Batch(row) = entry.row {
                        found.insert(row);
                    }
                }
            }
            Kept::OfEach(leaders, fresh) => {
                (*fresh, left) = leaders.add(columns, rows, Place::Batch, comparators).map_err(short)?;
                for group in fresh {
                    if let Some(Entry { row: Place::Batch(row), .. }) = leaders.get_mut(*group) {
                        found.insert(*row);
                    }
                }
            }
        }
        for place in left {
            if let Place::Kept(tuple) = place {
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
        if let Kept::OfEach(leaders, fresh) = self {
            *fresh = leaders
                .find(columns, rows, |place| *place == Place::Known, Place::Batch, comparators)
                .map_err(short)?;
            for group in fresh {
                if let Some(Entry { row: Place::Batch(row), .. }) = leaders.get_mut(*group) {
                    found.insert(*row);
                }
            }
        }
        Ok(found)
    }

    /// Remembers of the rows of the batch at hand no more than their keys.
    pub fn forget_rows(&mut self) {
        if let Kept::OfEach(leaders, fresh) = self {
            for group in fresh.drain(..) {
                leaders.get_mut(group).into_iter().for_each(|entry| entry.row = Place::Known);
            }
        }
    }

    /// What a sort key has to pass in all rows, and whether NULL has to pass as well.
    pub fn span(&self, key: usize) -> (Test, bool) {
        match self {
            Kept::First(_) => (Test::NotNull, true),
            Kept::OfEach(leaders, _) => {
                let (zone, nulls) = leaders.span(key);
                (zone.map_or(Test::Never, |zone| Test::Between(zone.min, zone.max)), nulls)
            }
        }
    }

    /// Learns where the rows of the batch at hand were copied to.
    pub fn settle(&mut self, copies: &[MinimalTuple]) {
        let settle = |entry: &mut Entry<Place>| {
            if let Place::Batch(row) = entry.row
                && let Some(copy) = copies.get(row)
            {
                entry.row = Place::Kept(*copy);
            }
        };
        match self {
            Kept::First(best) => best.entries().iter_mut().for_each(settle),
            Kept::OfEach(leaders, fresh) => {
                for group in fresh.drain(..) {
                    leaders.get_mut(group).into_iter().for_each(settle);
                }
            }
        }
    }

    /// Bytes that keys take, about.
    pub fn memory(&self) -> usize {
        match self {
            Kept::First(best) => best.len() * size_of::<Entry<Place>>(),
            Kept::OfEach(leaders, _) => leaders.memory(),
        }
    }

    /// All rows.
    pub fn into_tuples(self) -> impl Iterator<Item = MinimalTuple> {
        let entries = match self {
            Kept::First(best) => best.into_entries(),
            Kept::OfEach(leaders, _) => leaders.into_entries(),
        };
        entries.into_iter().filter_map(tuple)
    }

    /// All rows in their order.
    pub fn into_sorted(self, keys: &[SortKey], comparators: &Comparators) -> Result<Vec<MinimalTuple>, OrochiError> {
        let mut compared = 0usize;
        let order = |a: &Entry<Place>, b: &Entry<Place>| {
            compared += 1;
            if compared.is_multiple_of(STEP) {
                check_for_interrupts();
            }
            SortKey::order_rows(keys, &a.keys, &b.keys, comparators)
        };
        let sorted = match self {
            Kept::First(best) => best.into_sorted(order),
            Kept::OfEach(leaders, _) => leaders.into_sorted(order),
        };
        let missing = || OrochiError::Internal("VectorTopN could not fetch a selected row".into());
        sorted.into_iter().map(|entry| tuple(entry).ok_or_else(missing)).collect()
    }
}

fn tuple(entry: Entry<Place>) -> Option<MinimalTuple> {
    match entry.row {
        Place::Kept(tuple) => Some(tuple),
        Place::Batch(_) | Place::Known => None,
    }
}

fn short(_: orochi_kernels::aggregate::OutOfMemory) -> OrochiError {
    OrochiError::OutOfMemory { detail: "Failed while allocating the per-group rows of VectorTopN.".into() }
}
