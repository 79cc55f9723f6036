//! ClusterLock locks rows on other nodes one by one, just before the LockRows above it locks those on this node.
//!
//! It records which version of each [`RemoteRow`] the current row consists of, for a [`recheck`](super::recheck).

use super::remote_row::{Lock, RemoteRow, Tid};
use super::scan;
use crate::cluster::executor::remote_query::locking_clause;
use crate::cluster::transaction::snapshot::{self, DistributedSnapshot};
use crate::execution::custom_node::{self};
use crate::pg::access::tid;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode, Slot, pass_through};
use crate::pg::ffi::unguarded;
use crate::pg::node::items;
use crate::pg::pg_sys::{self, AttrNumber, CustomScanState, LockClauseStrength, TupleTableSlot};
use pgrx::pg_guard;
use std::collections::HashSet;
use std::ffi::CString;
use std::rc::Rc;

custom_node::row_node!(lazy c"ClusterLock", State, ReScanCustomScan: rescan);

pub struct State {
    pub marks: Vec<Mark>,
    /// The snapshots that nodes hold for the query.
    pub point: Option<Rc<DistributedSnapshot>>,
    /// The slot of the row that was returned last.
    pub current: *mut TupleTableSlot,
    /// The scan below, if nodes apply the query's LIMIT to it.
    limited_scan: Option<*mut CustomScanState>,
    /// Then the rows that it has returned.
    seen: HashSet<(u32, Tid)>,
}

/// A distributed table of the query.
pub struct Mark {
    /// Its range table index.
    pub relation: u32,
    /// Its junk columns.
    table: AttrNumber,
    tid: AttrNumber,
    /// `None` if it is only joined with locked tables.
    lock: Option<Lock>,
    /// Its part of the current row, if that is on another node.
    pub row: Option<RemoteRow>,
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, _estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: `ExecInitCustomScan` has initialized the node before this callback.
    let node = unsafe { CustomNode::of(node) };
    // A Sort must read its input again when the scan's limit is raised.
    let (plan, child) = (node.plan(), node.init_outer(ExecFlags(flags).without_rewind()));
    pass_through::declare_any_slot(node);
    let find = |name: String| {
        let column = CString::new(name.as_str()).ok().and_then(|name| pass_through::junk_column(child, &name));
        column.ok_or_else(|| OrochiError::Internal(format!("a plan that locks rows lacks {name}"))).or_raise()
    };
    let marks = items!(plan.custom_private, PlanRowMark).map(|mark| Mark {
        relation: mark.rti,
        table: find(format!("tableoid{}", mark.rowmarkId)),
        tid: find(format!("ctid{}", mark.rowmarkId)),
        lock: (mark.strength != LockClauseStrength::LCS_NONE).then(|| Lock {
            clause: locking_clause(mark),
            skips_locked: mark.waitPolicy == pg_sys::LockWaitPolicy::LockWaitSkip,
            blocks_updates: mark.strength != LockClauseStrength::LCS_FORKEYSHARE,
        }),
        row: None,
    });
    let marks: Vec<_> = marks.collect();
    let state = State {
        // SAFETY: the child has just been initialized, so no node below it is running.
        limited_scan: marks.first().and_then(|mark| unsafe { scan::find_limited(child, mark.relation) }),
        marks,
        point: snapshot::point(node.executor().es_snapshot),
        current: std::ptr::null_mut(),
        seen: HashSet::new(),
    };
    // SAFETY: `create` has allocated the node for this state type.
    unsafe { custom_node::set_state(node.raw(), state) };
}

/// The next row whose locks were acquired. Not guarded: errors of the child pass through this frame, which owns nothing.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and the child lives as long as it does.
    unsafe {
        let child = ExecNode::of((*node).ss.ps.lefttree);
        loop {
            if !child.has_changed_parameters() && must_fetch_more(node) {
                unguarded::ExecReScan(child.raw());
            }
            match pass_through::next_row(child) {
                None if must_fetch_more(node) => unguarded::ExecReScan(child.raw()),
                None => return std::ptr::null_mut(),
                Some(row) if child.executor().is_rechecking() || lock(node, row.raw()) => return row.raw(),
                Some(_) => {}
            }
        }
    }
}

/// Raises the scan's limit if so many rows were skipped that the next one might be among those that a node did not send.
///
/// # Safety
/// `node` must have begun.
#[pg_guard]
unsafe extern "C-unwind" fn must_fetch_more(node: *mut CustomScanState) -> bool {
    // SAFETY: `execute` holds no reference to the state, and the scan below is not running.
    unsafe {
        let state = state(node);
        state.limited_scan.is_some_and(|scan| scan::raise_limit(scan, state.seen.len()))
    }
}

/// Locks the parts of a row that are on other nodes. Returns false if the row is to be skipped.
///
/// # Safety
/// `node` must have begun, and `slot` hold a row of its child.
#[pg_guard]
unsafe extern "C-unwind" fn lock(node: *mut CustomScanState, slot: *mut TupleTableSlot) -> bool {
    // SAFETY: the junk columns are an oid and a tid, and `execute` holds no reference to the state.
    unsafe {
        let State { marks, point, current, limited_scan, seen } = state(node);
        *current = slot;
        marks.iter_mut().all(|mark| {
            let junk = |column: AttrNumber| Slot::of(slot).value(column as usize - 1);
            let id = junk(mark.table)
                .zip(junk(mark.tid))
                .map(|(table, tid)| (table.value() as u32, tid::Tid::from_datum(tid).parts()));
            if limited_scan.is_some() && id.is_some_and(|id| !seen.insert(id)) {
                return false;
            }
            mark.row = id.and_then(|(table, tid)| RemoteRow::of(table, tid));
            let Some((row, lock)) = mark.row.zip(mark.lock.as_ref()) else { return true };
            mark.row = row.lock(lock, point.as_deref()).or_raise();
            mark.row.is_some()
        })
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: the node has begun, and is not running.
    unsafe {
        state(node).seen.clear();
        custom_node::rescan_child(node, (*node).ss.ps.lefttree);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core ends a node once, after it has begun.
    unsafe {
        ExecNode::of((*node).ss.ps.lefttree).end();
        custom_node::drop_state::<State>(node);
    }
}
