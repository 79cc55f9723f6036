//! SELECT FOR UPDATE and FOR SHARE: each node locks its own rows. Rows that only the coordinator can select are locked one by one, by a
//! ClusterLock node below LockRows. A ClusterRecheck node above it handles those that have changed.

use crate::cluster::executor::read::{recheck, row_locks};
use crate::cluster::executor::remote_query::Locking;
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map;
use crate::execution::custom_node;
use crate::pg::catalog::BuiltinType;
use crate::pg::compat;
use crate::pg::node::{
    NodeList, PlanView, Planner, PlannerRel, Ref, c_string, construct, copy_with, field, items, nodes, plan_links, set,
};
use crate::pg::pg_sys::{self, Oid, Plan, PlanRowMark, PlannedStmt, TargetEntry};
use std::ffi::CString;

fn is_lock(mark: &Ref<PlanRowMark>) -> bool {
    mark.strength != pg_sys::LockClauseStrength::LCS_NONE
}

/// How the rows of a distributed table are locked if it is joined.
pub(super) fn in_join(root: Planner, rel: PlannerRel) -> Option<Locking> {
    let mark = root.row_mark(rel)?;
    let is_rechecked = root.query().is_select() && mark.rti == mark.prti;
    if is_lock(&mark) { Some(Locking::AfterJoin) } else { is_rechecked.then_some(Locking::Reference) }
}

// PRIVATE: [planner] Sets `isParent` so that the executor skips a row mark, and adds the junk column of a table with
// partitions.
// Check: `InitPlan`, `ExecInitLockRows`, `expand_inherited_rtentry`.
/// Decides when the rows of a distributed table are locked, and adapts its row mark. Before the table is joined.
pub(super) fn prepare(root: Planner, rel: PlannerRel, has_single_key: bool, has_local_filter: bool) -> Option<Locking> {
    // Makes the executor skip the mark, which it would apply to the parent if no shard is local.
    set!(root.row_mark(rel)?, isParent = true);
    let (mark, locking) = (root.row_mark(rel)?, in_join(root, rel)?);
    let is_alone = root.is_covered_by(rel) && locking != Locking::Reference;
    let is_limited = !root.query().limitCount.is_null()
        && (!has_single_key || mark.waitPolicy == pg_sys::LockWaitPolicy::LockWaitSkip);
    if is_alone && !is_limited && !has_local_filter {
        return Some(Locking::Immediate);
    }
    // PostgreSQL adds this junk column for a table with partitions, and there may be none here.
    if !has_table_column(nodes!(root.processed_tlist), mark) {
        let (number, targets) = (pg_sys::TableOidAttributeNumber as i16, nodes!(root.processed_tlist));
        let column = construct::var(rel.index(), number, BuiltinType::Oid.oid(), -1, Oid::INVALID);
        let entry = construct::target(column.node(), targets.len() as i16 + 1, Some(&table_column(mark)));
        set!(entry, resjunk = true);
        set!(root, processed_tlist = targets.append(entry));
        // SAFETY: the column is one of a base relation, and no join exists yet.
        unsafe { compat::need_at_top(root.raw(), NodeList::of([column]).raw()) };
    }
    Some(if is_alone { Locking::AfterFilter } else { locking })
}

fn table_column(mark: Ref<PlanRowMark>) -> CString {
    CString::new(format!("tableoid{}", mark.rowmarkId)).unwrap_or_default()
}

fn has_table_column(targets: NodeList, mark: Ref<PlanRowMark>) -> bool {
    let name = table_column(mark);
    targets.items::<TargetEntry>().any(|target| target.resjunk && c_string!(target.resname) == Some(&name))
}

/// Puts each LockRows for a distributed table between a ClusterLock and a ClusterRecheck.
///
/// # Safety
/// `statement` must be a finished plan that is not in use yet.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add_lock_nodes(statement: *mut PlannedStmt) {
    if !matches!(map::current(), Ok(Some(_))) {
        return;
    }
    // SAFETY: a finished plan is well-formed, and outlives the call.
    let statement = unsafe { Ref::of(statement) };
    plan_links::replace_nodes(statement, &mut |plan| wrap(statement, plan).unwrap_or(plan));
}

/// The node that takes the place of a LockRows.
fn wrap(statement: Ref<PlannedStmt>, plan: Ref<Plan>) -> Option<Ref<Plan>> {
    let PlanView::LockRows(parent) = plan.view() else { return None };
    let child = field!(plan.lefttree)?;
    let is_distributed = |mark: &Ref<PlanRowMark>| {
        let entry = statement.entry(mark.rti.cast_signed());
        entry.is_some_and(|entry| matches!(Distribution::of(entry.relid), Some(Distribution::Hash { .. })))
    };
    // Without the junk column, all rows were locked when they were fetched.
    let marks = items!(parent.rowMarks, PlanRowMark)
        .filter(|mark| mark.isParent && mark.rti == mark.prti && has_table_column(nodes!(child.targetlist), *mark));
    let marks = NodeList::of(marks.filter(is_distributed));
    if marks.is_empty() {
        return None;
    }
    set!(plan, lefttree = pass_through(child, &row_locks::SCAN_METHODS.0, marks));
    Some(pass_through(plan, &recheck::SCAN_METHODS.0, NodeList::EMPTY))
}

/// A custom node that returns the rows of its child.
fn pass_through(child: Ref<Plan>, methods: &'static pg_sys::CustomScanMethods, private: NodeList) -> Ref<Plan> {
    let columns = |is_output| {
        NodeList::of(items!(child.targetlist, TargetEntry).map(|entry| {
            // SAFETY: the entry belongs to the child's target list, and the result is a new entry.
            let column = unsafe { Ref::of(custom_node::column(entry.raw(), is_output)) };
            copy_with!(entry, expr = column.value())
        }))
    };
    let scan = child.below_custom_scan(methods, columns(true));
    set!(scan, custom_scan_tlist = columns(false), custom_private = private);
    scan.as_plan()
}
