//! Reports in EXPLAIN why a node's parent is not vectorized.
//!
//! The reason is derived from the finished plan, so nothing is recorded during planning.

use super::batch_node;
use super::batch_path::can_project_plan;
use crate::execution::settings;
use crate::pg::executor::{CustomNode, NodeExplain};
use crate::pg::node::{NodeRef, PlanView, Ref, child, field};
use crate::pg::pg_sys::{Plan, PlannedStmt};
use std::ffi::CString;

/// The reason if a vectorized node was possible.
pub const COSTS_MORE: &str = "PostgreSQL's node costs less";

const SET_OPERATION: &str = "a set operation that is cheap or cannot be hashed";
const DISABLED: &str = "orochi.enable_vectorized_execution is off";
/// The reason if a node can only return rows.
const NO_BATCHES: &str = "a subquery, a volatile function, a whole row or a system column";

/// With VERBOSE, says why one of PostgreSQL's nodes joins, sorts or aggregates this node's rows. `groups` is set for an aggregation.
pub fn explain(node: CustomNode, out: NodeExplain, groups: bool) {
    let Some(statement) = field!(out.pstmt).filter(|_| out.verbose) else { return };
    let ancestors: Vec<_> = out.ancestors().into_iter().map_while(NodeRef::cast).collect();
    if let Some(text) =
        reason(node.base().plan(), &ancestors, statement, groups).and_then(|reason| CString::new(reason).ok())
    {
        out.text(c"Not Vectorized", &text);
    }
}

fn reason(plan: Ref<Plan>, ancestors: &[Ref<Plan>], statement: Ref<PlannedStmt>, groups: bool) -> Option<&'static str> {
    let rows_only = !groups && !can_project_plan(plan);
    let mut found = None;
    for (number, above) in ancestors.iter().enumerate() {
        let reason = match above.view() {
            PlanView::Sort(_) | PlanView::IncrementalSort(_)
                if !groups
                    && found.is_none()
                    && let Some(reason) = of_sort(ancestors.get(number + 1)) =>
            {
                reason
            }
            PlanView::SetOp(_) => SET_OPERATION,
            // Rows pass through these as they are.
            PlanView::Sort(_) | PlanView::IncrementalSort(_) | PlanView::Material(_) | PlanView::Memoize(_) => continue,
            PlanView::Hash(_) | PlanView::Gather(_) | PlanView::GatherMerge(_) => continue,
            PlanView::Append(_) | PlanView::MergeAppend(_) | PlanView::SubqueryScan(_) => continue,
            // A vectorized parent would have read batches.
            PlanView::CustomScan(_) if number == 0 && rows_only => return Some(NO_BATCHES),
            PlanView::NestLoop(_) | PlanView::MergeJoin(_) | PlanView::HashJoin(_) if groups => continue,
            _ => match batch_node::fallback_reason(*above, statement) {
                Some(reason) => reason,
                None => return found,
            },
        };
        let own = if settings::enable_vectorized_execution() { None } else { Some(DISABLED) };
        let own = own.or_else(|| (rows_only && reason == COSTS_MORE).then_some(NO_BATCHES));
        // What stands above a node of PostgreSQL's may lack more than that costs.
        found = Some(own.unwrap_or(reason));
        if found != Some(COSTS_MORE) || matches!(above.view(), PlanView::Agg(_)) {
            return found;
        }
    }
    found
}

/// The reason for a Sort below this node. `None` if it only serves a node that has a reason of its own.
fn of_sort(parent: Option<&Ref<Plan>>) -> Option<&'static str> {
    let Some(parent) = parent else { return Some(COSTS_MORE) };
    match parent.view() {
        PlanView::LockRows(_) => Some("the statement locks or modifies rows"),
        PlanView::Limit(limit) => {
            let is_constant = [child!(limit.limitCount), child!(limit.limitOffset)]
                .into_iter()
                .flatten()
                .all(|value| value.as_const().is_some());
            Some(if is_constant { COSTS_MORE } else { "a LIMIT or OFFSET that is not constant" })
        }
        _ => None,
    }
}
