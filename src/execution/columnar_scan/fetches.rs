//! Prepares PostgreSQL's nodes that fetch columnar rows by TID.

use super::chunk_prefetch;
use super::explain::show_s3_usage;
use crate::columnar::store::slot;
use crate::columnar::stripe::cold::usage;
use crate::columnar::{am, btree, unique_keys};
use crate::pg::executor::{ExecNode, Explain};
use crate::pg::node::named_columns::mark_columns;
use crate::pg::node::{NodeList, PlanView, Ref, field, nodes};
use crate::pg::pg_sys::{
    self, BitmapHeapScanState, BitmapIndexScanState, ExplainState, IndexOnlyScanState, IndexScanState, PlanState,
    SampleScanState, Scan, ScanState, TupleTableSlot,
};
use crate::pg::{Rel, compat};
use std::rc::Rc;

/// Tells the slot of an index, bitmap or sample scan which columns to decode, and disables heap prefetching. Sets up prefetching below an Append.
///
/// Only the node's own expressions read that slot: its output is projected, and rows that are locked or modified are fetched again.
pub fn prepare(node: ExecNode) {
    match (node.plan().view(), node.downcast::<IndexScanState>()) {
        (PlanView::IndexScan(plan), Some(scan)) => {
            // A B-tree never rechecks its conditions.
            let is_exact = field!(scan.iss_RelationDesc)
                .and_then(|index| field!(index.rd_rel))
                .is_some_and(|class| class.relam == pg_sys::BTREE_AM_OID);
            let conditions = if is_exact { NodeList::EMPTY } else { nodes!(plan.indexqualorig) };
            let rechecks = [conditions, nodes!(plan.indexorderbyorig)];
            // SAFETY: the index and the slot are the scan's own.
            unsafe { prepare_scan(&scan.ss, scan.iss_RelationDesc, scan.ss.ss_ScanTupleSlot, Some(rechecks)) };
        }
        (PlanView::BitmapHeapScan(plan), _) => {
            let Some(scan) = node.downcast::<BitmapHeapScanState>() else { return };
            let rechecks = [nodes!(plan.bitmapqualorig), NodeList::EMPTY];
            // SAFETY: the slot is the scan's own, and the scan has not started.
            unsafe {
                if prepare_scan(&scan.ss, std::ptr::null_mut(), scan.ss.ss_ScanTupleSlot, Some(rechecks)) {
                    compat::stop_bitmap_prefetch(scan.raw());
                    node.outer()
                        .into_iter()
                        .for_each(|input| check_bitmap(Rel::new(scan.ss.ss_currentRelation), input));
                }
            }
        }
        (PlanView::IndexOnlyScan(_), _) => {
            let Some(scan) = node.downcast::<IndexOnlyScanState>() else { return };
            // SAFETY: the index and the slot are the scan's own. It fetches rows only to check their visibility.
            unsafe { prepare_scan(&scan.ss, scan.ioss_RelationDesc, scan.ioss_TableSlot, None) };
        }
        _ => match node.downcast::<SampleScanState>() {
            // SAFETY: the slot is the scan's own, and the scan has not started.
            Some(scan) => unsafe {
                prepare_scan(&scan.ss, std::ptr::null_mut(), scan.ss.ss_ScanTupleSlot, Some([NodeList::EMPTY; 2]));
            },
            None => node.downcast().into_iter().for_each(chunk_prefetch::link),
        },
    }
}

/// Checks the indexes that a bitmap of a columnar table is built from.
fn check_bitmap(table: Rel, node: ExecNode) {
    let Some(scan) = node.downcast::<BitmapIndexScanState>() else {
        node.any_child(&mut |child| {
            check_bitmap(table, child);
            false
        });
        return;
    };
    if !scan.biss_RelationDesc.is_null() {
        // SAFETY: the node keeps its index open.
        btree::completion::require(table, unsafe { Rel::new(scan.biss_RelationDesc) });
    }
}

// PRIVATE: [executor] Tells the slot of PostgreSQL's index, bitmap or sample scan to decode only the columns in that
// node's expressions.
// Check: Other readers of the slot: `ExecAssignScanProjectionInfo`, `IndexRecheck`, `BitmapHeapRecheck`.
/// False unless the table is columnar. Without `rechecks`, no column is decoded.
///
/// # Safety
/// `scan` must be initialized, and fetch its table's rows into `slot`. `index` must be null or open.
pub unsafe fn prepare_scan(
    scan: &ScanState,
    index: pg_sys::Relation,
    slot: *mut TupleTableSlot,
    rechecks: Option<[NodeList; 2]>,
) -> bool {
    // SAFETY: an initialized scan keeps its table open, if it has one.
    if !unsafe { am::is_columnar_raw(scan.ss_currentRelation) } {
        return false;
    }
    // SAFETY: a scan has a Scan as its plan and keeps its table open. The slot of a columnar table is a columnar slot.
    unsafe {
        let (table, plan) = (Rel::new(scan.ss_currentRelation), &*scan.ps.plan.cast::<Scan>());
        if !scan.ps.instrument.is_null() {
            usage::watch(table.oid());
        }
        // EXPLAIN without ANALYZE opens no index. A cached plan meets a packed one if it has waited for a REINDEX.
        if !index.is_null() {
            btree::completion::require(table, Rel::new(index));
            unique_keys::adopt(Rel::new(index));
        }
        let mut wanted: Rc<[bool]> = std::iter::repeat_n(false, table.descriptor().len()).collect();
        if let Some([first, second]) = rechecks {
            mark_columns(
                [plan.plan.targetlist, plan.plan.qual, first.raw(), second.raw()],
                plan.scanrelid,
                Rc::make_mut(&mut wanted),
            );
        }
        if wanted.contains(&false) {
            slot::want(slot, wanted);
        }
    }
    true
}

/// Shows in EXPLAIN ANALYZE what an index or bitmap scan has read from the object store.
pub fn explain(node: &PlanState, out: &mut ExplainState) {
    // SAFETY: the hook passes the node that `out` is printing.
    let (plan, out) = unsafe { (Ref::of(node.plan), Explain::of(out)) };
    let index = match plan.view() {
        PlanView::IndexScan(plan) if out.analyze => plan.scan.scanrelid,
        PlanView::BitmapHeapScan(plan) if out.analyze => plan.scan.scanrelid,
        _ => return,
    };
    if let Some(usage) = field!(out.pstmt).and_then(|statement| usage::take(statement.entry(index as i32)?.relid)) {
        show_s3_usage(&usage, out);
    }
}
