//! Explains why a plan uses PostgreSQL's aggregation instead of VectorAggregate.

use super::functions::{equality_of, function_of};
use super::grouping_sets::CONSTANT_KEY;
use super::plan::VOLATILE_KEY;
use crate::execution::explain_fallback::DEARER;
use crate::pg::compat::pointers;
use crate::pg::pg_sys::*;
use pgrx::pg_guard;
use std::ffi::c_void;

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
        let mut search = Unknown { sets, found: None };
        for list in [(*above).plan.targetlist, (*above).plan.qual] {
            find_unknown(list.cast(), (&raw mut search).cast());
        }
        let found = search.found;
        let below = (*above).plan.lefttree;
        if found.is_none() && (*below).type_ == NodeTag::T_Append && !has_aggregates(above) && keys.len() == child.len()
        {
            return "duplicate elimination for UNION";
        }
        let has_subquery =
            contain_subplans((*above).plan.targetlist.cast()) || contain_subplans((*above).plan.qual.cast());
        found.unwrap_or(if sets && has_subquery { "a subquery with grouping sets" } else { DEARER })
    }
}

/// # Safety
/// As for [`reason`].
unsafe fn has_aggregates(above: *mut Agg) -> bool {
    // SAFETY: the caller's promise.
    unsafe { contain_agg_clause((*above).plan.targetlist.cast()) || !(*above).plan.qual.is_null() }
}

/// A search for an aggregate that is not vectorised.
struct Unknown {
    /// There are grouping sets.
    sets: bool,
    /// Why it is not.
    found: Option<&'static str>,
}

#[pg_guard]
unsafe extern "C-unwind" fn find_unknown(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called by `of_aggregate`, and by PostgreSQL's walker with the same context.
    unsafe {
        let Some(search) = context.cast::<Unknown>().as_mut().filter(|_| !node.is_null()) else { return false };
        if (*node).type_ != NodeTag::T_Aggref {
            return expression_tree_walker(node, Some(find_unknown), context);
        }
        let call = &*node.cast::<Aggref>();
        search.found = match function_of(call) {
            Err(reason) => Some(reason),
            Ok(_) if search.sets && !call.aggdistinct.is_null() => Some("DISTINCT with grouping sets"),
            Ok(_) if contain_volatile_functions(node) || contain_subplans(node) => {
                Some("a volatile function or a subquery in an aggregate")
            }
            Ok(_) => return false,
        };
        true
    }
}
