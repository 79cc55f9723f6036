//! Puts ClusterWrite nodes into a finished plan.

use super::ctes;
use crate::cluster::write::execute::SCAN_METHODS;
use crate::cluster::write::participant::control;
use crate::cluster::write::write_plan::{Strategy, WritePlan};
use crate::execution::custom_node;
use crate::pg::compat::{list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{NodeRef, Ref, items};
use crate::pg::pg_sys::{CustomScan, List, ModifyTable, NodeTag, Plan, PlannedStmt};

/// # Safety
/// `plan` must be that of a query for which [`super::take`] has returned `writes`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn place(plan: *mut PlannedStmt, writes: *mut List) {
    // SAFETY: the plan is not shared yet, and its subplans are plans or null. `writes` holds encoded plans or null.
    unsafe {
        let (plan, writes) = (&mut *plan, pointers::<List>(writes));
        if writes.iter().all(|write| write.is_null()) {
            return control::place(plan);
        }
        let top = Ref::of(plan.planTree);
        // Data-modifying CTEs are planned in their order.
        let subplans = pointers::<Plan>(plan.subplans).into_iter().enumerate();
        let subplans: Vec<_> =
            subplans.filter(|(_, plan)| !plan.is_null() && (**plan).type_ == NodeTag::T_ModifyTable).collect();
        if subplans.len() + 1 != writes.len() || !writes[0].is_null() && top.type_ != NodeTag::T_ModifyTable {
            unexpected_plan().raise();
        }
        for ((position, modify), write) in subplans.into_iter().zip(&writes[1..]).filter(|(_, write)| !write.is_null())
        {
            let node = cluster_write(Ref::of(modify.cast()), WritePlan::decode(*write).or_raise(), top).or_raise();
            (*(*plan.subplans).elements.add(position)).ptr_value = node.raw().cast();
        }
        if !writes[0].is_null() {
            let write = WritePlan::decode(writes[0]).or_raise();
            plan.commandType = write.statement.commandType;
            plan.planTree = cluster_write(Ref::of(plan.planTree.cast()), write, top).or_raise().raw().cast();
        }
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
    // SAFETY: a ModifyTable starts with its Plan.
    let own: Ref<Plan> = unsafe { Ref::of(modify.raw().cast()) };
    let scan = |cte: &NodeRef| ctes::scan(*cte, [own, top], modify.nominalRelation);
    write.ctes = write.ctes.iter().map(scan).collect::<Option<_>>().ok_or_else(unexpected_plan)?;
    write.relation = modify.nominalRelation.cast_signed();
    let mut node =
        CustomScan { methods: &raw const SCAN_METHODS.0, custom_private: write.encode(), ..Default::default() };
    node.scan.plan = Plan { type_: NodeTag::T_CustomScan, plan_node_id: -1, ..*own };
    match write.strategy {
        Strategy::Insert => {}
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
