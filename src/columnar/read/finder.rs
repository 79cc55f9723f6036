//! Bulk row lookup in the current stripes, ignoring tombstones.

use crate::columnar::store::Store;
use crate::columnar::store::key::RowNumber;
use crate::columnar::stripe::{self, OpenStripe};
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::Position;
use std::ops::RangeInclusive;
use std::rc::Rc;

/// Maximum number of cached stripes.
const MAX_CACHED_STRIPES: usize = 64;

/// Caches the stripes in which it found rows. They may have been rewritten since, so an older snapshot must protect their blobs.
#[derive(Default)]
pub struct Finder {
    /// Most recently used first.
    stripes: Vec<Rc<OpenStripe>>,
    /// The vector of the last row, if its row numbers are consecutive.
    run: Option<(RangeInclusive<u64>, u32)>,
}

impl Finder {
    /// The stripe that has a row.
    #[inline]
    pub fn find(&mut self, store: &Store, row: RowNumber) -> Result<Option<(&Rc<OpenStripe>, Position)>, OrochiError> {
        let at = match &self.run {
            Some((rows, vector)) if rows.contains(&row.0) => {
                Some(Position { vector: *vector, index: (row.0 - rows.start()) as u16 })
            }
            _ => self.search(store, row)?,
        };
        Ok(self.stripes.first().zip(at))
    }

    fn search(&mut self, store: &Store, row: RowNumber) -> Result<Option<Position>, OrochiError> {
        self.run = None;
        let found = self.put_first(store, row)?;
        if let Some((stripe, at)) = self.stripes.first().zip(found)
            && stripe.footer().row_block_range(at.vector as usize).is_none()
            && !stripe.has_deleted()
        {
            self.run = Some((stripe.row_bounds(store, at.vector)?, at.vector));
        }
        Ok(found)
    }

    /// Moves a row's stripe to the front.
    fn put_first(&mut self, store: &Store, row: RowNumber) -> Result<Option<Position>, OrochiError> {
        for number in 0..self.stripes.len() {
            let stripe = &self.stripes[number];
            if stripe.meta.contains(row.0)
                && let Some(at) = stripe.find(store, row)?
            {
                self.stripes[..=number].rotate_right(1);
                return Ok(Some(at));
            }
        }
        let Some((stripe, at)) = stripe::find_row(store, row, Snap::latest())? else { return Ok(None) };
        self.stripes.truncate(MAX_CACHED_STRIPES - 1);
        self.stripes.insert(0, stripe);
        Ok(Some(at))
    }
}
