//! Explains why a plan uses one of PostgreSQL's joins instead of VectorJoin.

use super::planning::is_key_equality;
use crate::execution::explain_fallback::COSTS_MORE;
use crate::pg::node::{Command, JoinKind, NodeList, NodeRef, PlanView, Ref, costs, nodes};
use crate::pg::pg_sys::{self, Plan, PlannedStmt};

/// `None` unless the plan is a join.
pub fn reason(plan: Ref<Plan>, statement: Ref<PlannedStmt>) -> Option<&'static str> {
    let join = plan.node().cast::<pg_sys::Join>()?;
    if !costs::enable_hashjoin() {
        return Some("enable_hashjoin is off");
    }
    if !matches!(statement.command(), Command::Select | Command::Insert) || !statement.rowMarks.is_null() {
        return Some("the statement locks or modifies rows");
    }
    let keys = match plan.view() {
        PlanView::HashJoin(join) => Some(nodes!(join.hashclauses)),
        PlanView::MergeJoin(join) => Some(nodes!(join.mergeclauses)),
        // The conditions of a parameterized nested loop are in its inner side.
        PlanView::NestLoop(join) if !join.nestParams.is_null() => return Some(COSTS_MORE),
        _ => None,
    };
    let conditions = nodes!(join.joinqual).iter().chain(keys.unwrap_or(NodeList::EMPTY).iter());
    let is_inner = JoinKind::of(join.jointype) == JoinKind::Inner;
    if conditions.clone().any(|clause| clause.is_volatile() || (!is_inner && clause.has_subplans())) {
        return Some("a volatile function or a subquery in a join condition");
    }
    if keys.is_some() && !conditions.filter_map(NodeRef::as_op).any(is_key_equality) {
        return Some("a join without a vectorizable equality condition");
    }
    Some(COSTS_MORE)
}
