//! Emits the result rows in sort order.

use super::sorter::Sorter;
use super::state::{Goal, State};
use crate::execution::expression::Gatherer;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::fetch_columns;
use crate::pg::pg_sys::{self, MinimalTuple, TupleTableSlot};
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use orochi_kernels::order::{Key, KeyColumn, SortKey};

/// Rows in their order.
pub enum SortedRows {
    /// In memory, and which comes next.
    Kept(Vec<MinimalTuple>, Visit),
    /// In PostgreSQL's sort. If one of each group is wanted there may be others, and these are the keys of the last one that came out.
    Sorted(Sorter, Option<Box<[Key]>>),
}

impl SortedRows {
    /// Rows in memory.
    pub fn kept(rows: Vec<MinimalTuple>) -> Self {
        SortedRows::Kept(rows, Visit::default())
    }

    /// Rows in PostgreSQL's sort, none of which is to be added any more.
    ///
    /// # Safety
    /// The query must be running.
    pub unsafe fn sorted(mut sorter: Sorter) -> Self {
        // SAFETY: the caller's promise.
        unsafe { sorter.sort() };
        SortedRows::Sorted(sorter, None)
    }

    /// PostgreSQL's sort, if it has the rows.
    pub fn into_sorter(self) -> Option<Sorter> {
        match self {
            SortedRows::Kept(..) => None,
            SortedRows::Sorted(sorter, _) => Some(sorter),
        }
    }

    /// Goes back before the first row.
    ///
    /// # Safety
    /// The query must be running.
    pub unsafe fn rewind(&mut self) {
        match self {
            SortedRows::Kept(_, visit) => *visit = Visit::default(),
            SortedRows::Sorted(sorter, last) => {
                *last = None;
                // SAFETY: the caller's promise.
                unsafe { sorter.rewind() }
            }
        }
    }
}

impl State {
    /// Puts the next row into a slot, or the one before; false if there is none.
    ///
    /// # Safety
    /// `slot` must have the plan's `custom_scan_tlist` as its columns.
    pub unsafe fn next_row(&mut self, forward: bool, slot: *mut TupleTableSlot) -> Result<bool, OrochiError> {
        let (keys, groups) = match &self.goal {
            Goal::First(_) => (&[][..], false),
            Goal::PerGroup(groups) => (self.keys.get(..groups.len()).unwrap_or_default(), true),
        };
        loop {
            // SAFETY: the caller's promise; the row stays as long as the slot is looked at.
            unsafe {
                let tuple = match &mut self.found {
                    Some(SortedRows::Kept(rows, visit)) => {
                        visit.turn(rows.len(), forward).and_then(|row| rows.get(row).copied())
                    }
                    Some(SortedRows::Sorted(sorter, _)) => sorter.next(forward),
                    None => None,
                };
                let Some(tuple) = tuple else { return Ok(false) };
                pg_sys::ExecForceStoreMinimalTuple(tuple, slot, false);
                let Some(SortedRows::Sorted(_, last)) = &mut self.found else { return Ok(true) };
                if !groups {
                    return Ok(true);
                }
                let own = keys_of(keys, &self.places, slot)?;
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
/// `places` must be the keys' columns in the slot.
unsafe fn keys_of(keys: &[SortKey], places: &[usize], slot: *mut TupleTableSlot) -> Result<Box<[Key]>, OrochiError> {
    let key = |(key, place): (&SortKey, &usize)| {
        let mut gatherer = Gatherer::new(key.kind);
        // SAFETY: the caller's promise.
        unsafe {
            fetch_columns(slot, place + 1);
            let null = *(*slot).tts_isnull.add(*place);
            gatherer.push((!null).then(|| *(*slot).tts_values.add(*place)))?;
        }
        let column: Column = gatherer.finish()?;
        Ok(KeyColumn::new(*key, &column, &Selection::first(1)).get(0))
    };
    keys.iter().zip(places).map(key).collect()
}

/// Which row comes next.
#[derive(Debug, Default)]
pub struct Visit {
    /// Rows before it.
    at: usize,
    /// There was no further one.
    ended: bool,
}

impl Visit {
    /// The next of so many rows, or the one before.
    fn turn(&mut self, rows: usize, forward: bool) -> Option<usize> {
        if forward {
            self.ended = self.at >= rows;
            self.at = (self.at + 1).min(rows);
            return (!self.ended).then(|| self.at - 1);
        }
        // Behind the end comes the last row, elsewhere the one before that which came last.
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
        let mut visit = Visit::default();
        let mut go = |forward| visit.turn(3, forward);
        assert_eq!([go(true), go(true), go(false), go(false)], [Some(0), Some(1), Some(0), None]);
        assert_eq!([go(true), go(true), go(true), go(true), go(true)], [Some(0), Some(1), Some(2), None, None]);
        assert_eq!([go(false), go(false), go(false), go(false)], [Some(2), Some(1), Some(0), None]);
        assert_eq!(Visit::default().turn(0, true), None);
        assert_eq!(Visit::default().turn(0, false), None);
    }
}
