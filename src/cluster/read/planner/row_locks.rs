//! SELECT FOR UPDATE and FOR SHARE: each node locks its own rows. Rows that only the coordinator can select are locked one by one, by a
//! ClusterLock node below LockRows. A ClusterRecheck node above it handles those that have changed.

use crate::cluster::definition::Distribution;
use crate::cluster::map;
use crate::cluster::read::executor::{recheck, row_locks};
use crate::cluster::read::remote_query::Locking;
use crate::execution::custom_node;
use crate::pg::compat::{self, list};
use crate::pg::node::plan_links;
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, field, items, list_of};
use crate::pg::pg_sys::{self, CustomScan, List, NodeTag, Plan, PlanRowMark, PlannedStmt, RangeTblEntry, TargetEntry};
use std::ffi::CString;

fn is_lock(mark: &Ref<PlanRowMark>) -> bool {
    mark.strength != pg_sys::LockClauseStrength::LCS_NONE
}

/// How the rows of a distributed table are locked if it is joined.
pub(super) fn in_join(root: Planner, rel: PlannerRel) -> Option<Locking> {
    let mark = root.row_mark(rel)?;
    let is_rechecked = root.query().commandType == pg_sys::CmdType::CMD_SELECT && mark.rti == mark.prti;
    if is_lock(&mark) { Some(Locking::AfterJoin) } else { is_rechecked.then_some(Locking::Reference) }
}

/// Decides when the rows of a distributed table are locked, and adapts its row mark. Before the table is joined.
pub(super) fn prepare(root: Planner, rel: PlannerRel, has_single_key: bool, has_local_filter: bool) -> Option<Locking> {
    // SAFETY: makes the executor skip the mark, which it would apply to the parent if no shard is local.
    unsafe { (*root.row_mark(rel)?.raw()).isParent = true };
    let (mark, locking) = (root.row_mark(rel)?, in_join(root, rel)?);
    let is_alone = root.is_covered_by(rel) && locking != Locking::Reference;
    let is_limited = !root.query().limitCount.is_null()
        && (!has_single_key || mark.waitPolicy == pg_sys::LockWaitPolicy::LockWaitSkip);
    if is_alone && !is_limited && !has_local_filter {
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
    Some(if is_alone { Locking::AfterFilter } else { locking })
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

/// Puts each LockRows for a distributed table between a ClusterLock and a ClusterRecheck.
///
/// # Safety
/// `statement` must be a finished plan that is not in use yet.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn add_lock_nodes(statement: *mut PlannedStmt) {
    if !matches!(map::current(), Ok(Some(_))) {
        return;
    }
    // SAFETY: the tag proves a LockRows, and the new nodes pass on its columns.
    unsafe {
        plan_links::replace_nodes(statement, &mut |plan| match (*plan).type_ {
            NodeTag::T_LockRows => wrap(Ref::of(statement), Ref::of(plan.cast())),
            _ => plan,
        });
    }
}

/// The node that takes the place of a LockRows.
fn wrap(statement: Ref<PlannedStmt>, parent: Ref<pg_sys::LockRows>) -> *mut Plan {
    let Some(child) = field!(parent.plan.lefttree) else { return parent.raw().cast() };
    let is_distributed = |mark: &Ref<PlanRowMark>| {
        let entry = field!(statement.rtable)
            .and_then(|entries| entries.member(mark.rti.cast_signed())?.cast::<RangeTblEntry>());
        entry.is_some_and(|entry| matches!(Distribution::of(entry.relid), Some(Distribution::Hash { .. })))
    };
    // Without the junk column, all rows were locked when they were fetched.
    let marks = items!(parent.rowMarks, PlanRowMark)
        .filter(|mark| mark.isParent && mark.rti == mark.prti && has_table_column(field!(child.targetlist), *mark));
    let marks = list_of(marks.filter(is_distributed).map(Ref::node));
    if marks.is_null() {
        return parent.raw().cast();
    }
    // SAFETY: the plan is not in use yet, and a LockRows begins with a Plan.
    unsafe {
        (*parent.raw()).plan.lefttree = pass_through(child, &row_locks::SCAN_METHODS.0, marks);
        pass_through(Ref::of(parent.raw().cast()), &recheck::SCAN_METHODS.0, std::ptr::null_mut())
    }
}

/// A custom node that returns the rows of its child.
fn pass_through(child: Ref<Plan>, methods: &'static pg_sys::CustomScanMethods, custom_private: *mut List) -> *mut Plan {
    // SAFETY: the node has its tag, and its entries are copies of the child's with new expressions.
    unsafe {
        let columns = |is_output| {
            let copy = |entry: Ref<TargetEntry>| TargetEntry {
                expr: (*custom_node::column(entry.raw(), is_output)).expr,
                ..*entry
            };
            list_of(items!(child.targetlist, TargetEntry).map(|entry| NodeRef::alloc(copy(entry))))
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
        let scan = pg_sys::Scan { plan, scanrelid: 0 };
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
