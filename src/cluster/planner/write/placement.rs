//! Puts ClusterWrite nodes into a finished plan.

use super::ctes;
use crate::cluster::executor::write::execute::SCAN_METHODS;
use crate::cluster::executor::write::execute::reads::is_self_contained;
use crate::cluster::executor::write::participant::control;
use crate::cluster::executor::write::write_plan::{Strategy, WritePlan};
use crate::execution::custom_node;
use crate::pg::compat::list;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::node::{Command, NodeList, NodeRef, Ref, field, items, nodes, set};
use crate::pg::pg_sys::{CustomScan, List, ModifyTable, NodeTag, Plan, PlannedStmt};

/// # Safety
/// `plan` must be that of a query for which [`super::take`] has returned `writes`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn place(plan: *mut PlannedStmt, writes: *mut List) {
    // SAFETY: the planner has just returned the plan, so it is not shared yet. `writes` holds encoded plans or null.
    let (plan, writes) = unsafe { (Ref::of(plan), Vec::from_iter(NodeList::new(writes).lists())) };
    if writes.iter().all(|write| write.is_empty()) {
        return control::place(plan);
    }
    // PRIVATE: [planner] Replaces the ModifyTable nodes of a finished plan, and finds those of CTEs by their order
    // among the subplans.
    // Check: `SS_process_ctes`, `ExecInitCteScan`.
    let top = field!(plan.planTree).ok_or_else(unexpected_plan).or_raise();
    // Data-modifying CTEs are planned in their order.
    let subplans = nodes!(plan.subplans);
    let modifying =
        Vec::from_iter((0..subplans.len()).filter_map(|position| Some((position, subplans.get(position)?.cast()?))));
    if modifying.len() + 1 != writes.len() {
        unexpected_plan().raise();
    }
    for ((position, modify), write) in modifying.into_iter().zip(&writes[1..]).filter(|(_, write)| !write.is_empty()) {
        let node = cluster_write(modify, WritePlan::decode(*write).or_raise(), top).or_raise();
        // SAFETY: `position` is that of a member of this list of plans.
        unsafe { (*(*subplans.raw()).elements.add(position)).ptr_value = node.raw().cast() };
    }
    if !writes[0].is_empty() {
        let modify = top.node().cast().ok_or_else(unexpected_plan).or_raise();
        let write = WritePlan::decode(writes[0]).or_raise();
        let is_single =
            write.strategy == Strategy::InsertRow || write.strategy == Strategy::Router && is_self_contained(&write);
        if is_single && subplans.is_empty() {
            plan_notes::append(plan, Note::SingleFragment, 0);
        }
        let command = write.outer_command.unwrap_or(write.statement.command());
        set!(
            plan,
            commandType = command,
            hasModifyingCTE = plan.hasModifyingCTE || write.outer_command.is_some(),
            hasReturning = plan.hasReturning && command != Command::Select
        );
        set!(plan, planTree = cluster_write(modify, write, top).or_raise().as_plan());
    }
}

fn unexpected_plan() -> OrochiError {
    OrochiError::Internal("unexpected plan for a distributed write".into())
}

fn cluster_write(
    modify: Ref<ModifyTable>,
    mut write: WritePlan,
    top: Ref<Plan>,
) -> Result<Ref<CustomScan>, OrochiError> {
    let own: Ref<Plan> = modify.node().cast().ok_or_else(unexpected_plan)?;
    let scan = |cte: &NodeRef| ctes::scan(*cte, [own, top], modify.nominalRelation);
    write.ctes = write.ctes.iter().map(scan).collect::<Option<_>>().ok_or_else(unexpected_plan)?;
    write.relation = modify.nominalRelation.cast_signed();
    let mut node =
        CustomScan { methods: &raw const SCAN_METHODS.0, custom_private: write.encode().raw(), ..Default::default() };
    node.scan.plan = Plan { type_: NodeTag::T_CustomScan, plan_node_id: -1, ..*own };
    match write.strategy {
        Strategy::Insert | Strategy::InsertRow => {}
        Strategy::Router | Strategy::Modify => node.scan.plan.lefttree = std::ptr::null_mut(),
        Strategy::Replicate => (node.scan.plan.lefttree, node.scan.plan.initPlan) = (own.raw(), std::ptr::null_mut()),
    }
    let statement = write.statement;
    // SAFETY: the entries come from handles, and the new node has its tag.
    unsafe {
        let columns = |is_output| {
            list(items!(statement.returningList, TargetEntry).map(|entry| custom_node::column(entry.raw(), is_output)))
        };
        (node.scan.plan.targetlist, node.custom_scan_tlist) = (columns(true), columns(false));
        Ok(Ref::alloc(node))
    }
}
