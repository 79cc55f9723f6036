//! Reads the rows of a columnar table in the order of a dense or packed index.

use super::known_readers::Registration;
use super::{completion, packed};
use crate::columnar::packed::merge::MergedScan;
use crate::columnar::read::fetch::ColumnarFetch;
use crate::pg::executor::Slot;
use crate::pg::memory::Context;
use crate::pg::pg_sys::{self, IndexScanDesc, IndexTuple, ScanDirection, ScanKey};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, check_for_interrupts, compat};
use std::ptr::null_mut;

/// Invariant: `scan` is running, and `slot` is a slot of its columnar table. After an error, transaction abort releases the scan.
pub struct IndexReader {
    scan: IndexScanDesc,
    slot: Slot,
    merged: Option<MergedScan>,
    _reference: Registration,
}

impl IndexReader {
    /// # Safety
    /// The index and the slot must belong to the table, which must be columnar. All arguments and the current memory context must
    /// outlive the reader, and [`Self::rescan`] must be its first call.
    pub unsafe fn begin(table: Rel, index: Rel, snapshot: Snap, slot: Slot, keys: i32, is_index_only: bool) -> Self {
        // SAFETY: the scan keeps the index open. It is allocated in the current context, and ends after the merge.
        unsafe {
            let scan = completion::without(|| compat::index_beginscan(table.raw(), index.raw(), snapshot.raw(), keys));
            (*scan).xs_want_itup = is_index_only;
            let merged =
                packed(Rel::new((*scan).indexRelation)).map(|packed| MergedScan::new(scan, packed, Context::current()));
            Self { scan, slot, merged, _reference: Registration::of_reference(index) }
        }
    }

    /// # Safety
    /// `keys` must have the scan's number of keys for its index, with arguments that last until the next rescan.
    pub unsafe fn rescan(&mut self, keys: ScanKey) {
        if let Some(merged) = &mut self.merged {
            merged.reset();
        }
        // SAFETY: the scan is running, and copies that many keys.
        unsafe { pg_sys::index_rescan(self.scan, keys, (*self.scan).numberOfKeys, null_mut(), 0) }
    }

    /// Puts the next visible row into the slot. False at the end.
    pub fn advance(&mut self, forward: bool) -> bool {
        let direction =
            if forward { ScanDirection::ForwardScanDirection } else { ScanDirection::BackwardScanDirection };
        // SAFETY: the slot matches the running scan, whose fetch is a `ColumnarFetch`. The merge sets the TID to fetch.
        unsafe {
            let Some(merged) = &mut self.merged else {
                return pg_sys::index_getnext_slot(self.scan, direction, self.slot.raw());
            };
            while merged.advance(direction) {
                if pg_sys::index_fetch_heap(self.scan, self.slot.raw()) {
                    return true;
                }
                check_for_interrupts();
            }
            ColumnarFetch::from_raw((*self.scan).xs_heapfetch).reset();
        }
        false
    }

    /// The current entry of an index-only scan, which is valid until the reader moves.
    pub fn entry(&self) -> IndexTuple {
        // SAFETY: the scan is running.
        unsafe { (*self.scan).xs_itup }
    }

    pub fn end(self) {
        if let Some(merged) = self.merged {
            merged.end();
        }
        // SAFETY: the scan is running, and its reader is consumed.
        unsafe { pg_sys::index_endscan(self.scan) }
    }
}
