//! Explains why a plan uses PostgreSQL's aggregation instead of VectorAggregate.

use super::functions::check_aggregates;
use super::grouping_sets::CONSTANT_KEY;
use super::key_types::equality_of;
use super::plan::VOLATILE_KEY;
use crate::execution::explain_fallback::COSTS_MORE;
use crate::pg::compat::pointers;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::*;

/// Why it is there; `None` if it does something else.
///
/// # Safety
/// The arguments must be of one finished plan; here and below each node has the type that its tag says.
pub unsafe fn reason(above: *mut Plan, _statement: *mut PlannedStmt) -> Option<&'static str> {
    // SAFETY: the caller's promise.
    unsafe { ((*above).type_ == NodeTag::T_Agg).then(|| of_aggregate(above.cast())) }
}

/// # Safety
/// As for [`reason`].
unsafe fn of_aggregate(above: *mut Agg) -> &'static str {
    // SAFETY: the caller's promise.
    unsafe {
        let child = pointers::<TargetEntry>((*(*above).plan.lefttree).targetlist);
        let keys = std::slice::from_raw_parts((*above).grpColIdx, (*above).numCols.max(0) as usize);
        let known = |key: &AttrNumber| {
            let entry = child.get(usize::try_from(*key).unwrap_or(0).wrapping_sub(1));
            entry.is_some_and(|entry| equality_of((**entry).expr.cast()).is_some())
        };
        if (*above).numCols > 0 && !keys.iter().all(known) {
            return "a grouping expression of a type or collation that is not vectorized";
        }
        if child.iter().any(|entry| contain_volatile_functions(entry.cast())) {
            return VOLATILE_KEY;
        }
        let sets = !(*above).groupingSets.is_null() || !(*above).chain.is_null();
        if sets
            && child.iter().any(|entry| (**entry).ressortgroupref != 0 && (*(**entry).expr).type_ == NodeTag::T_Const)
        {
            return CONSTANT_KEY;
        }
        let lists = [(*above).plan.targetlist, (*above).plan.qual];
        let found = lists.into_iter().find_map(|list| check_aggregates(NodeRef::new(list)?).err());
        let below = (*above).plan.lefttree;
        if found.is_none() && (*below).type_ == NodeTag::T_Append && !has_aggregates(above) && keys.len() == child.len()
        {
            return "duplicate elimination for UNION";
        }
        let has_subquery =
            contain_subplans((*above).plan.targetlist.cast()) || contain_subplans((*above).plan.qual.cast());
        found.unwrap_or(if sets && has_subquery { "a subquery with grouping sets" } else { COSTS_MORE })
    }
}

/// # Safety
/// As for [`reason`].
unsafe fn has_aggregates(above: *mut Agg) -> bool {
    // SAFETY: the caller's promise.
    unsafe { contain_agg_clause((*above).plan.targetlist.cast()) || !(*above).plan.qual.is_null() }
}
