//! Costing of generic plans that compare the distribution column with a parameter.
//!
//! Such a plan contains all partitions but prunes to one at run time. PostgreSQL charges for all of them, and would
//! therefore replan on every execution.

use crate::pg::catalog::label;
use crate::pg::compat::{self, pointers};
use crate::pg::pg_sys::*;

/// Whether [`count_one`] has to be called for a plan, asked for every one. Raises nothing.
///
/// # Safety
/// `plan` must be valid.
pub unsafe fn may_concern(plan: *mut PlannedStmt) -> bool {
    // SAFETY: the caller's promise; the tag says which type a node has.
    unsafe {
        let mut next = (*plan).planTree;
        while !next.is_null() && (*next).type_ != NodeTag::T_Append {
            next = (*next).lefttree;
        }
        !next.is_null() && !compat::pruning(plan, next.cast()).is_null()
    }
}

/// Corrects the cost of a finished plan.
///
/// # Safety
/// `plan` must be valid, and its tables locked.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn count_one(plan: *mut PlannedStmt) {
    // SAFETY: the caller's promise; the tag says which type a node has.
    unsafe {
        let mut above = Vec::new();
        let mut next = (*plan).planTree;
        while !next.is_null() && (*next).type_ != NodeTag::T_Append {
            above.push(next);
            next = (*next).lefttree;
        }
        if next.is_null() || !reads_one(plan, next.cast()) {
            return;
        }
        let parts = pointers::<Plan>((*next.cast::<Append>()).appendplans).len().max(1) as f64;
        let others = (*next).total_cost * (1.0 - 1.0 / parts);
        for plan in above.into_iter().chain([next]) {
            (*plan).total_cost = ((*plan).total_cost - others).max(0.0);
            (*plan).startup_cost = (*plan).startup_cost.min((*plan).total_cost);
        }
    }
}

/// Whether the parameters of a statement leave one partition of several that are told apart by hash.
///
/// # Safety
/// As for [`count_one`]; `append` must be part of the plan.
unsafe fn reads_one(plan: *mut PlannedStmt, append: *mut Append) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let Some(pruned) = compat::pruning(plan, append).as_ref() else { return false };
        let &[parts] = pointers::<List>(pruned.prune_infos).as_slice() else { return false };
        let &[table] = pointers::<PartitionedRelPruneInfo>(parts).as_slice() else { return false };
        if (*table).initial_pruning_steps.is_null() {
            return false;
        }
        let entry = list_nth((*plan).rtable, (*table).rtindex as i32 - 1).cast::<RangeTblEntry>();
        label::get((*entry).relid, 0, label::DISTRIBUTED).is_some()
    }
}
