//! Tests ascending row numbers against a stripe, so that scans can skip storage tuples by their index keys.

use super::OpenStripe;
use crate::columnar::store::Store;
use crate::columnar::store::key::RowNumber;
use crate::pg::error::OrochiError;
use orochi_encoding::{Position, RowBlock};
use std::rc::Rc;

/// A sorted stripe must build its permutation first, which pays off for one test per this many rows.
const ROWS_PER_TEST: usize = 64;

/// The rows that a stripe holds outside its delete bitmap.
pub struct LiveRows<'a> {
    store: &'a Store<'a>,
    stripe: &'a OpenStripe,
    current: Option<CurrentVector>,
}

struct CurrentVector {
    number: u32,
    last_row: u64,
    rows: Rc<RowBlock>,
    /// No later test is for an earlier row.
    next: usize,
}

impl<'a> LiveRows<'a> {
    /// `None` if visiting `count` tuples is cheaper than testing them.
    pub fn for_tests(store: &'a Store<'a>, stripe: &'a OpenStripe, count: usize) -> Option<Self> {
        let pays = stripe.footer().is_increasing() || count * ROWS_PER_TEST >= stripe.meta.row_count as usize;
        pays.then_some(Self { store, stripe, current: None })
    }

    /// The row must not precede that of an earlier call.
    #[inline]
    pub fn contains(&mut self, row: RowNumber) -> Result<bool, OrochiError> {
        if !self.stripe.footer().is_increasing() {
            return Ok(self.stripe.meta.contains(row.0) && self.stripe.find(self.store, row)?.is_some());
        }
        if self.current.as_ref().is_none_or(|current| row.0 > current.last_row) {
            self.advance(row)?;
        }
        let Some(current) = &mut self.current else { return Ok(false) };
        current.next = current.rows.lower_bound(row.0, current.next);
        if current.rows.get(current.next) != Some(row.0) {
            return Ok(false);
        }
        let at = Position { vector: current.number, index: current.next as u16 };
        Ok(!self.stripe.is_deleted(self.store, at)?)
    }

    /// Moves to the first vector that does not end before the row.
    fn advance(&mut self, row: RowNumber) -> Result<(), OrochiError> {
        self.current = None;
        let Some(found) = self.stripe.footer().vector_with(row.0) else { return Ok(()) };
        for vector in found..self.stripe.footer().vector_count() {
            let last_row = *self.stripe.row_bounds(self.store, vector as u32)?.end();
            if last_row >= row.0 {
                let rows = self.stripe.rows(self.store, vector)?;
                self.current = Some(CurrentVector { number: vector as u32, last_row, rows, next: 0 });
                break;
            }
        }
        Ok(())
    }
}
