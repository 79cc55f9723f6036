//! Prepares PostgreSQL's nodes that fetch columnar rows by TID.

use super::{chunk_prefetch, explain::show_s3_usage};
use crate::columnar::store::slot;
use crate::columnar::stripe::far::usage;
use crate::columnar::{am, unique_keys};
use crate::pg::node::named_columns::mark_columns;
use crate::pg::pg_sys::*;
use crate::pg::{Rel, compat};
use std::rc::Rc;

/// Tells the slot of an index or bitmap scan which columns the node looks at, so that no others are decoded, and keeps it from reading ahead blocks that
/// there are not. Sets up prefetching below an Append.
///
/// All that looks into such a slot are the node's own expressions: what goes up is projected, and rows that are locked or changed are
/// fetched again into other slots.
pub fn prepare(node: *mut PlanState) {
    // SAFETY: called with nodes of an initialised plan, each of which has the type that its tag says.
    unsafe {
        let (scan, slot, looks_at) = match (*node).type_ {
            NodeTag::T_IndexScanState => {
                let IndexScanState { ss: scan, iss_RelationDesc: index, .. } = &*node.cast::<IndexScanState>();
                let plan = &*scan.ps.plan.cast::<IndexScan>();
                // A B-tree never has its conditions checked again.
                let is_exact = index.as_ref().is_some_and(|index| (*index.rd_rel).relam == BTREE_AM_OID);
                let conditions = if is_exact { std::ptr::null_mut() } else { plan.indexqualorig };
                (scan, scan.ss_ScanTupleSlot, Some([conditions, plan.indexorderbyorig]))
            }
            // Whether its rows are visible is all that it wants to know.
            NodeTag::T_IndexOnlyScanState => {
                let scan = &*node.cast::<IndexOnlyScanState>();
                (&scan.ss, scan.ioss_TableSlot, None)
            }
            NodeTag::T_BitmapHeapScanState => {
                let scan = &(*node.cast::<BitmapHeapScanState>()).ss;
                let plan = &*scan.ps.plan.cast::<BitmapHeapScan>();
                (scan, scan.ss_ScanTupleSlot, Some([plan.bitmapqualorig, std::ptr::null_mut()]))
            }
            NodeTag::T_AppendState => return chunk_prefetch::link(&*node.cast()),
            _ => return,
        };
        if !am::is_columnar(scan.ss_currentRelation) {
            return;
        }
        if !scan.ps.instrument.is_null() {
            usage::watch((*scan.ss_currentRelation).rd_id);
        }
        let index = match (*node).type_ {
            NodeTag::T_IndexScanState => (*node.cast::<IndexScanState>()).iss_RelationDesc,
            NodeTag::T_IndexOnlyScanState => (*node.cast::<IndexOnlyScanState>()).ioss_RelationDesc,
            _ => {
                compat::stop_bitmap_prefetch(node.cast());
                std::ptr::null_mut()
            }
        };
        // EXPLAIN opens none.
        if !index.is_null() {
            unique_keys::adopt(Rel::new(index));
        }
        let wanted = wanted(scan, looks_at);
        if wanted.contains(&false) {
            slot::want(slot, wanted);
        }
    }
}

/// Shows in EXPLAIN ANALYZE what an index or bitmap scan has read from the object store.
pub fn explain(node: &PlanState, out: &mut ExplainState) {
    if out.analyze && matches!(node.type_, NodeTag::T_IndexScanState | NodeTag::T_BitmapHeapScanState) {
        // SAFETY: the plans of both nodes are scans, whose `scanrelid` is within the range table.
        let table = unsafe {
            let position = (*node.plan.cast::<Scan>()).scanrelid as i32 - 1;
            (*list_nth(out.rtable, position).cast::<RangeTblEntry>()).relid
        };
        if let Some(usage) = usage::take(table) {
            show_s3_usage(&usage, out);
        }
    }
}

/// The columns that a node looks at: with its target list and filter and with some lists of expressions, or none without these.
///
/// # Safety
/// `scan` must be the state of a scan, and the lists be expressions over its rows.
unsafe fn wanted(scan: &ScanState, looks_at: Option<[*mut List; 2]>) -> Rc<[bool]> {
    // SAFETY: the caller's promise; the descriptor is valid while the relation is open.
    unsafe {
        let columns = (*(*scan.ss_currentRelation).rd_att).natts;
        let mut wanted: Rc<[bool]> = std::iter::repeat_n(false, columns as usize).collect();
        if let Some([first, second]) = looks_at {
            let plan = &*scan.ps.plan;
            let relation = (*scan.ps.plan.cast::<Scan>()).scanrelid;
            mark_columns([plan.targetlist, plan.qual, first, second], relation, Rc::make_mut(&mut wanted));
        }
        wanted
    }
}
