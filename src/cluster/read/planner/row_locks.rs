//! SELECT FOR UPDATE and FOR SHARE: each node locks its own rows. Rows that only the coordinator can select are locked one by one, by a
//! ClusterLock node below LockRows.

use crate::cluster::definition::Distribution;
use crate::cluster::map;
use crate::cluster::read::executor::row_locks::SCAN_METHODS;
use crate::cluster::read::remote_query::Locking;
use crate::execution::custom_node;
use crate::pg::compat::{self, list, pointers};
use crate::pg::node::plan_tree::plans_below;
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, field, items, list_of};
use crate::pg::pg_sys::{self, CustomScan, List, NodeTag, Plan, PlanRowMark, PlannedStmt, RangeTblEntry};
use std::ffi::CString;

fn is_lock(mark: &Ref<PlanRowMark>) -> bool {
    mark.strength != pg_sys::LockClauseStrength::LCS_NONE
}

pub(super) fn lock_mark(root: Planner, rel: PlannerRel) -> Option<Ref<PlanRowMark>> {
    root.row_mark(rel).filter(is_lock)
}

/// Decides when the rows of a distributed table are locked, and adapts its row mark. Before the table is joined.
pub(super) fn prepare(root: Planner, rel: PlannerRel, has_single_key: bool, has_local_filter: bool) -> Option<Locking> {
    // SAFETY: makes the executor skip the mark, which it would apply to the parent if no shard is local.
    unsafe { (*root.row_mark(rel)?.raw()).isParent = true };
    let mark = lock_mark(root, rel)?;
    let is_limited = !root.query().limitCount.is_null()
        && (!has_single_key || mark.waitPolicy == pg_sys::LockWaitPolicy::LockWaitSkip);
    if root.is_covered_by(rel) && !is_limited && !has_local_filter {
        return Some(Locking::Immediate);
    }
    // PostgreSQL adds this junk column for a table with partitions, and there may be none here.
    if !has_table_column(field!(root.processed_tlist), mark) {
        // SAFETY: as in `expand_inherited_rtentry`, before any join exists.
        unsafe {
            let column = pg_sys::makeVar(
                rel.index(),
                pg_sys::TableOidAttributeNumber as i16,
                pg_sys::OIDOID,
                -1,
                pg_sys::InvalidOid,
                0,
            );
            let number = pg_sys::list_length(root.processed_tlist) as i16 + 1;
            let entry =
                pg_sys::makeTargetEntry(column.cast(), number, pg_sys::pstrdup(table_column(mark).as_ptr()), true);
            (*root.raw()).processed_tlist = pg_sys::lappend(root.processed_tlist, entry.cast());
            compat::need_at_top(root.raw(), list([column]));
        }
    }
    Some(if root.is_covered_by(rel) { Locking::AfterFilter } else { Locking::AfterJoin })
}

fn table_column(mark: Ref<PlanRowMark>) -> CString {
    CString::new(format!("tableoid{}", mark.rowmarkId)).unwrap_or_default()
}

fn has_table_column(targets: Option<Ref<List>>, mark: Ref<PlanRowMark>) -> bool {
    // SAFETY: both callers pass a target list.
    targets.is_some_and(
        |targets| unsafe { pg_sys::ExecFindJunkAttributeInTlist(targets.raw(), table_column(mark).as_ptr()) } != 0,
    )
}

/// Puts a ClusterLock below each LockRows for a distributed table.
///
/// # Safety
/// `statement` must be a finished plan that is not in use yet.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add_lock_nodes(statement: *mut PlannedStmt) {
    if !matches!(map::current(), Ok(Some(_))) {
        return;
    }
    // SAFETY: subplans and children are plans or null, and the tag proves a LockRows, which always has a child.
    unsafe {
        let statement = Ref::of(statement);
        let mut pending = [vec![statement.planTree], pointers(statement.subplans)].concat();
        while let Some(plan) = pending.pop() {
            let Some(plan) = Ref::new(plan) else { continue };
            pending.extend(plans_below(plan.raw()));
            if plan.type_ == NodeTag::T_LockRows {
                (*plan.raw()).lefttree = lock_node(statement, Ref::of(plan.raw().cast()), Ref::of(plan.lefttree));
            }
        }
    }
}

/// The new child of a LockRows.
fn lock_node(statement: Ref<PlannedStmt>, parent: Ref<pg_sys::LockRows>, child: Ref<Plan>) -> *mut Plan {
    let is_distributed = |mark: &Ref<PlanRowMark>| {
        let entry = field!(statement.rtable)
            .and_then(|entries| entries.member(mark.rti.cast_signed())?.cast::<RangeTblEntry>());
        entry.is_some_and(|entry| matches!(Distribution::of(entry.relid), Some(Distribution::Hash { .. })))
    };
    // Without the junk column, all rows were locked when they were fetched.
    let marks = items!(parent.rowMarks, PlanRowMark).filter(|mark| {
        mark.isParent && mark.rti == mark.prti && is_lock(mark) && has_table_column(field!(child.targetlist), *mark)
    });
    let custom_private = list_of(marks.filter(is_distributed).map(Ref::node));
    if custom_private.is_null() {
        return child.raw();
    }
    // SAFETY: the node has its tag, and passes on the columns of its child.
    unsafe {
        let columns = |is_output| {
            list(items!(child.targetlist, TargetEntry).map(|entry| custom_node::column(entry.raw(), is_output)))
        };
        let plan = Plan {
            type_: NodeTag::T_CustomScan,
            startup_cost: child.startup_cost,
            total_cost: child.total_cost,
            plan_rows: child.plan_rows,
            plan_width: child.plan_width,
            plan_node_id: -1,
            targetlist: columns(true),
            lefttree: child.raw(),
            extParam: child.extParam,
            allParam: child.allParam,
            ..Default::default()
        };
        let (scan, methods) = (pg_sys::Scan { plan, scanrelid: 0 }, &raw const SCAN_METHODS.0);
        NodeRef::alloc(CustomScan {
            scan,
            custom_scan_tlist: columns(false),
            custom_private,
            methods,
            ..Default::default()
        })
        .raw()
    }
}
