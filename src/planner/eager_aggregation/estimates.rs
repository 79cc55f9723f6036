//! Decides from the planner's estimates whether eager aggregation is worth planning, and worth using.

use super::PlanQuery;
use crate::pg::compat;
use crate::pg::memory::stack;
use crate::pg::node::{Nil, Ref, copy_with, field};
use crate::pg::pg_sys::{Plan, PlannedStmt, Query};

/// A join must return this many times the rows that enter it. Joins along foreign keys never do, so they cost no further planning.
const MIN_EXPANSION: f64 = 3.0;
/// The least average size of an input's groups.
const MIN_GROUP_SIZE: f64 = 2.0;
/// The largest share of the original cost at which the rewritten plan is used. Group counts are uncertain.
const MAX_COST_SHARE: f64 = 0.7;

/// Whether some joins of a plan together multiply their input rows.
pub fn has_expanding_join(plan: Ref<PlannedStmt>) -> bool {
    let mut is_found = false;
    for root in plan.roots() {
        rows_without_expansion(root, &mut is_found);
    }
    is_found
}

/// The rows that a node would return if no node returned more than it reads.
fn rows_without_expansion(node: Ref<Plan>, has_expanding_join: &mut bool) -> f64 {
    stack::check_depth();
    let mut children = 0;
    let mut input_rows = 0.0;
    for child in node.children() {
        children += 1;
        input_rows += rows_without_expansion(child, has_expanding_join);
    }
    if children == 0 {
        return node.plan_rows;
    }
    // Of the nodes with two children, only a join can return more rows than both.
    *has_expanding_join |= children == 2 && node.plan_rows >= MIN_EXPANSION * input_rows;
    node.plan_rows.min(input_rows)
}

/// Whether a grouped query of one input returns far fewer rows than it reads.
pub fn shrinks(grouped: Ref<Query>, plan_query: PlanQuery) -> bool {
    let rows_of = |query| {
        let plan = plan_query(query)?;
        Some(field!(plan.planTree)?.plan_rows)
    };
    let ungrouped = copy_with!(grouped, targetList = Nil, groupClause = Nil, hasAggs = false);
    let Some(rows) = rows_of(ungrouped).filter(|rows| *rows >= MIN_GROUP_SIZE) else { return false };
    rows_of(grouped).is_some_and(|groups| groups * MIN_GROUP_SIZE <= rows)
}

pub fn is_clearly_cheaper(plan: Ref<PlannedStmt>, original: Ref<PlannedStmt>) -> bool {
    let (Some(top), Some(original_top)) = (field!(plan.planTree), field!(original.planTree)) else { return false };
    // SAFETY: both are nodes of finished plans.
    let disabled_nodes = |node: Ref<Plan>| unsafe { compat::disabled_nodes(node.raw()) };
    disabled_nodes(top) <= disabled_nodes(original_top) && top.total_cost <= MAX_COST_SHARE * original_top.total_cost
}
