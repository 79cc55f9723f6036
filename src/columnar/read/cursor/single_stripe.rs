//! A forward scan of one stripe, for callers that find their stripes themselves.

use super::slices::Slice;
use super::{Filter, Part, StripeCursor};
use crate::columnar::read::reader::RowReader;
use crate::columnar::store::Store;
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::stripe::OpenStripe;
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::Snap;
use std::rc::Rc;

pub struct StripeScan(Box<StripeCursor>);

impl StripeScan {
    /// `None` if the filter rules out the stripe, or has answered from its metadata.
    pub fn open(
        store: &Store,
        stripe: Rc<OpenStripe>,
        snapshot: Snap,
        filter: &mut impl Filter,
    ) -> Result<Option<Self>, OrochiError> {
        if !filter.wants_stripe(store, &stripe)? {
            counters::add(Counter::StripesSkipped, 1);
            return Ok(None);
        }
        counters::add(Counter::StripesScanned, 1);
        let cursor = StripeCursor::new(store, stripe, Slice::WHOLE, snapshot, filter, true)?;
        Ok(Some(Self(Box::new(cursor))))
    }

    /// Advances to the next vector that has selected rows. Must not be mixed with [`Self::next_row`].
    pub fn next_part(&mut self, store: &Store, filter: &mut impl Filter) -> Result<Option<Part>, OrochiError> {
        self.0.next_part(store, filter)
    }

    /// The reader of the current vector.
    pub fn reader(&mut self) -> &mut RowReader {
        &mut self.0.reader
    }

    /// Puts the next row into the slot; false after the last one.
    pub fn next_row(
        &mut self,
        store: &Store,
        filter: &mut impl Filter,
        slot: ColumnarSlot,
    ) -> Result<bool, OrochiError> {
        self.0.next(store, filter, true, slot)
    }
}
