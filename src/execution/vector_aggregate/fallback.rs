//! Explains why a plan uses PostgreSQL's aggregation instead of VectorAggregate.

use super::functions::check_aggregates;
use super::grouping_sets::CONSTANT_KEY;
use super::key_type;
use super::plan::VOLATILE_KEY;
use crate::execution::explain_fallback::COSTS_MORE;
use crate::pg::node::{NodeRef, PlanView, Ref, child, field, items};
use crate::pg::pg_sys::{Plan, PlannedStmt};

/// `None` unless the plan is an Agg.
pub fn reason(plan: Ref<Plan>, _statement: Ref<PlannedStmt>) -> Option<&'static str> {
    let PlanView::Agg(agg) = plan.view() else { return None };
    let input = field!(plan.lefttree)?;
    let columns: Vec<_> = items!(input.targetlist, TargetEntry).collect();
    // SAFETY: the array has `numCols` entries. It is null if there are none.
    let mut keys = (0..agg.numCols as usize).map(|index| unsafe { *agg.grpColIdx.add(index) } as usize);
    if !keys.all(|key| columns.get(key.wrapping_sub(1)).is_some_and(|entry| key_type(entry.value()).is_some())) {
        return Some("a grouping expression of a type or collation that is not vectorized");
    }
    if columns.iter().any(|entry| entry.value().is_volatile()) {
        return Some(VOLATILE_KEY);
    }
    let has_sets = !agg.groupingSets.is_null() || !agg.chain.is_null();
    if has_sets && columns.iter().any(|entry| entry.ressortgroupref != 0 && entry.value().as_const().is_some()) {
        return Some(CONSTANT_KEY);
    }
    let mut lists = [child!(plan.targetlist), child!(plan.qual)].into_iter().flatten();
    if let Err(reason) = lists.clone().try_for_each(check_aggregates) {
        return Some(reason);
    }
    let has_aggregates = child!(plan.targetlist).is_some_and(NodeRef::has_aggregates) || !plan.qual.is_null();
    if matches!(input.view(), PlanView::Append(_)) && !has_aggregates && agg.numCols as usize == columns.len() {
        return Some("duplicate elimination for UNION");
    }
    Some(if has_sets && lists.any(NodeRef::has_subplans) { "a subquery with grouping sets" } else { COSTS_MORE })
}
