//! Costing of generic plans that compare the distribution column with a parameter.
//!
//! Such a plan contains all partitions but prunes to one at run time. PostgreSQL charges for all of them, and would
//! therefore replan on every execution.

use crate::pg::catalog::label;
use crate::pg::node::{Ref, field, nodes, set};
use crate::pg::pg_sys::{self, Append, Oid, Plan, PlannedStmt};

/// The top node of a plan and its outer descendants. An Append is the last of them.
#[inline]
fn outer_chain(plan: Ref<PlannedStmt>) -> impl Iterator<Item = Ref<Plan>> {
    std::iter::successors(field!(plan.planTree), |&node| field!(node.lefttree))
}

#[inline]
fn find_append(plan: Ref<PlannedStmt>) -> Option<Ref<Append>> {
    outer_chain(plan).find_map(|node| node.node().cast())
}

/// Whether a plan needs [`charge_one_partition`]. Called for every plan, and raises nothing.
///
/// # Safety
/// `plan` must be a finished plan.
pub unsafe fn may_concern(plan: *mut PlannedStmt) -> bool {
    // SAFETY: a finished plan is well-formed, and the handle does not outlive the call.
    let plan = unsafe { Ref::of(plan) };
    find_append(plan).is_some_and(|append| plan.pruning(append).is_some())
}

/// Corrects the cost of a plan.
///
/// # Safety
/// `plan` must be a finished plan whose tables are locked.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn charge_one_partition(plan: *mut PlannedStmt) {
    // SAFETY: a finished plan is well-formed, and the handle does not outlive the call.
    let plan = unsafe { Ref::of(plan) };
    let Some(append) = find_append(plan) else { return };
    if pruned_table(plan, append).is_none_or(|table| label::get(table, 0, label::DISTRIBUTED).is_none()) {
        return;
    }
    let partitions = nodes!(append.appendplans).len().max(1) as f64;
    let saved = append.plan.total_cost * (1.0 - 1.0 / partitions);
    for node in outer_chain(plan) {
        let total = (node.total_cost - saved).max(0.0);
        set!(node, total_cost = total, startup_cost = node.startup_cost.min(total));
    }
}

/// The table of an Append, if it has one level of partitions and prunes them at executor startup.
fn pruned_table(plan: Ref<PlannedStmt>, append: Ref<Append>) -> Option<Oid> {
    let pruning = plan.pruning(append)?;
    let table = nodes!(pruning.prune_infos).only()?.as_list().only()?.cast::<pg_sys::PartitionedRelPruneInfo>()?;
    field!(table.initial_pruning_steps)?;
    Some(plan.entry(table.rtindex.cast_signed())?.relid)
}
