//! Emits the result rows in sort order.

use super::sorter::Sorter;
use super::state::{Goal, State};
use crate::execution::expression::Gatherer;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::Slot;
use crate::pg::pg_sys::{self, MinimalTuple};
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use orochi_kernels::order::{Key, KeyColumn, SortKey};

/// Rows in their order.
pub enum SortedRows {
    /// In memory, with the read position.
    InMemory(Vec<MinimalTuple>, ReadPosition),
    /// In a tuplesort. For DISTINCT ON it also has duplicates, which are recognized by the keys of the last row returned.
    Sorted(Sorter, Option<Box<[Key]>>),
}

impl SortedRows {
    /// Rows in memory.
    pub fn in_memory(rows: Vec<MinimalTuple>) -> Self {
        SortedRows::InMemory(rows, ReadPosition::default())
    }

    /// Rows in PostgreSQL's sort, none of which is to be added any more.
    pub fn sorted(mut sorter: Sorter) -> Self {
        sorter.sort();
        SortedRows::Sorted(sorter, None)
    }

    /// PostgreSQL's sort, if it has the rows.
    pub fn into_sorter(self) -> Option<Sorter> {
        match self {
            SortedRows::InMemory(..) => None,
            SortedRows::Sorted(sorter, _) => Some(sorter),
        }
    }

    /// Moves before the first row.
    pub fn rewind(&mut self) {
        match self {
            SortedRows::InMemory(_, cursor) => *cursor = ReadPosition::default(),
            SortedRows::Sorted(sorter, last) => {
                *last = None;
                sorter.rewind()
            }
        }
    }
}

impl State {
    /// Puts the next row into a slot, or the one before; false if there is none.
    ///
    /// # Safety
    /// `slot` must have the plan's `custom_scan_tlist` as its columns.
    pub unsafe fn store_next(&mut self, forward: bool, slot: Slot) -> Result<bool, OrochiError> {
        let (keys, groups) = match &self.goal {
            Goal::First(_) => (&[][..], false),
            Goal::PerGroup(groups) => (self.keys.get(..groups.len()).unwrap_or_default(), true),
        };
        loop {
            // SAFETY: the tuple has the slot's row type, and stays valid until the next row is requested.
            unsafe {
                let tuple = match &mut self.found {
                    Some(SortedRows::InMemory(rows, cursor)) => {
                        cursor.step(rows.len(), forward).and_then(|row| rows.get(row).copied())
                    }
                    Some(SortedRows::Sorted(sorter, _)) => sorter.next(forward),
                    None => None,
                };
                let Some(tuple) = tuple else { return Ok(false) };
                pg_sys::ExecForceStoreMinimalTuple(tuple, slot.raw(), false);
                let Some(SortedRows::Sorted(_, last)) = &mut self.found else { return Ok(true) };
                if !groups {
                    return Ok(true);
                }
                let own = keys_of(keys, &self.key_columns, slot)?;
                let same =
                    last.as_ref().is_some_and(|last| SortKey::order_rows(keys, last, &own, &self.comparators).is_eq());
                *last = Some(own);
                if !same {
                    return Ok(true);
                }
                check_for_interrupts();
            }
        }
    }
}

/// The values of sort keys in a slot.
///
/// # Safety
/// `key_columns` must be the keys' columns in the slot.
unsafe fn keys_of(keys: &[SortKey], key_columns: &[usize], slot: Slot) -> Result<Box<[Key]>, OrochiError> {
    let key = |(key, position): (&SortKey, &usize)| {
        let mut gatherer = Gatherer::new(key.kind);
        // SAFETY: the value is from the key's column, so it has the key's kind.
        unsafe { gatherer.push(slot.value(*position))? };
        let column: Column = gatherer.finish()?;
        Ok(KeyColumn::new(*key, &column, &Selection::first(1)).get(0))
    };
    keys.iter().zip(key_columns).map(key).collect()
}

/// A scrollable read position.
#[derive(Debug, Default)]
pub struct ReadPosition {
    /// Rows before it.
    at: usize,
    /// There was no further one.
    ended: bool,
}

impl ReadPosition {
    /// The index of the next or previous one of `rows` rows.
    fn step(&mut self, rows: usize, forward: bool) -> Option<usize> {
        if forward {
            self.ended = self.at >= rows;
            self.at = (self.at + 1).min(rows);
            return (!self.ended).then(|| self.at - 1);
        }
        // A step back from the end returns the last row.
        if !std::mem::take(&mut self.ended) {
            self.at = self.at.saturating_sub(1);
        }
        self.at.checked_sub(1)
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn rows_come_back_the_way_they_went() {
        let mut cursor = ReadPosition::default();
        let mut go = |forward| cursor.step(3, forward);
        assert_eq!([go(true), go(true), go(false), go(false)], [Some(0), Some(1), Some(0), None]);
        assert_eq!([go(true), go(true), go(true), go(true), go(true)], [Some(0), Some(1), Some(2), None, None]);
        assert_eq!([go(false), go(false), go(false), go(false)], [Some(2), Some(1), Some(0), None]);
        assert_eq!(ReadPosition::default().step(0, true), None);
        assert_eq!(ReadPosition::default().step(0, false), None);
    }
}
