//! One scan of several chunks with the same layout. They share its compiled expressions, result caches and filters.

use super::node::ColumnarScan;
use super::zone_filter::SharedFilter;
use crate::columnar::read::scan::TableScan;
use crate::pg::executor::tables_in_use::{self, Partitions};
use crate::pg::node::{Nil, set};
use crate::pg::pg_sys::{Oid, TableScanDesc};
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts};
use std::sync::atomic::{AtomicUsize, Ordering};

pub struct ChunkGroup {
    scan: ColumnarScan,
    /// The table that the executor has opened for the node.
    first: Rel<'static>,
    /// Oldest first, each with its open scan once it has been reached.
    chunks: Vec<(Oid, Option<TableScanDesc>)>,
    /// How many chunks have been claimed in this pass.
    claimed: AtomicUsize,
    /// Replaces `claimed` while a parallel scan runs.
    pub shared: Option<&'static AtomicUsize>,
}

impl ChunkGroup {
    /// `None` for a scan of one table.
    pub fn new(scan: ColumnarScan) -> Option<Self> {
        let chunks: Vec<_> = scan.chunks().oids().into_iter().map(|chunk| (chunk, None)).collect();
        if chunks.is_empty() {
            return None;
        }
        tables_in_use::protect_plan(scan.node().executor(), Partitions::Listed);
        // SAFETY: the executor keeps the node's own table open until the query ends.
        let first = unsafe { scan.table().for_scan() };
        Some(Self { scan, first, chunks, claimed: AtomicUsize::new(0), shared: None })
    }

    /// Points the node to the next chunk; false if there is none.
    pub fn advance(&mut self, filter: &SharedFilter) -> bool {
        check_for_interrupts();
        self.leave();
        let claimed = self.shared.unwrap_or(&self.claimed).fetch_add(1, Ordering::Relaxed);
        let Some(from_end) = self.chunks.len().checked_sub(claimed + 1) else { return false };
        let is_descending = filter.0.borrow().order.is_some_and(|order| order.descending);
        let (chunk, open) = &mut self.chunks[if is_descending { from_end } else { claimed }];
        let desc = *open.get_or_insert_with(|| {
            // A parallel worker does not have the lock yet.
            self.scan.begin_serial(OpenRel::table(*chunk, LockMode::AccessShare).rel(), filter)
        });
        // SAFETY: the scan stays open until `close` and keeps its table open, which has the layout of the node's slots.
        unsafe {
            TableScan::from_raw(desc).rescan();
            let node = &mut (*self.scan.node().raw()).ss;
            (node.ss_currentScanDesc, node.ss_currentRelation) = (desc, (*desc).rs_rd);
        }
        true
    }

    fn leave(&self) {
        let node = self.scan.node();
        node.scan_slot().clear();
        set!(*node, ss.ss_currentScanDesc = Nil);
        // SAFETY: the executor keeps this table open.
        unsafe { (*node.raw()).ss.ss_currentRelation = self.first.raw() };
    }

    pub fn rewind(&mut self) {
        self.leave();
        self.claimed = AtomicUsize::new(0);
    }

    pub fn close(&mut self) {
        self.rewind();
        // A resource owner releases its newest references fastest.
        for desc in self.chunks.iter_mut().rev().filter_map(|(_, open)| open.take()) {
            // SAFETY: the scan is open, and neither the node nor its slot refers to it any more.
            unsafe { TableScan::end(desc) };
        }
    }
}
