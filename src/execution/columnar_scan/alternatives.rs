//! Chooses between a per-row and a hashed subplan for EXISTS under OR.
//!
//! PostgreSQL plans both, assumes the first when comparing paths, and decides late from the scan's row estimate. On the
//! inner side of a nested loop that estimate covers one iteration, which can lead to a columnar scan per row. This
//! module decides earlier, from the number of table rows that pass the other quals.

use crate::pg::compat::{list, pointers};
use crate::pg::memory::stack;
use crate::pg::pg_sys::*;

/// Has the conditions of a relation hash their subqueries where that costs less.
///
/// # Safety
/// `rel` must be a base relation of the query that `root` plans, whose paths are being made.
pub unsafe fn choose_hashed(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the caller's promise.
    unsafe {
        let (mut found, mut others) = (Vec::new(), Vec::new());
        for info in pointers::<RestrictInfo>((*rel).baserestrictinfo) {
            let before = found.len();
            collect((*info).clause.cast(), &mut found);
            if found.len() == before {
                others.push(info);
            }
        }
        if found.is_empty() {
            return;
        }
        let kept = clauselist_selectivity(root, list(others), 0, JoinType::JOIN_INNER, std::ptr::null_mut());
        let calls = ((*rel).tuples * kept).max(1.0);
        let mut changed = false;
        for alternatives in found {
            let plans = pointers::<SubPlan>((*alternatives).subplans);
            let cost = |plan: &*mut SubPlan| (**plan).startup_cost + calls * (**plan).per_call_cost;
            let cheapest = plans.iter().copied().min_by(|a, b| cost(a).total_cmp(&cost(b)));
            if let Some(plan) = cheapest.filter(|plan| (**plan).useHashTable && plans.len() > 1) {
                (*alternatives).subplans = list([plan]);
                changed = true;
            }
        }
        if changed {
            // What the conditions cost has been noted with them.
            for info in pointers::<RestrictInfo>((*rel).baserestrictinfo) {
                (*info).eval_cost.startup = -1.0;
            }
            cost_qual_eval(&mut (*rel).baserestrictcost, (*rel).baserestrictinfo, root);
        }
    }
}

/// Collects the alternatives of a condition.
///
/// # Safety
/// `node` must be an expression.
unsafe fn collect(node: *mut Node, found: &mut Vec<*mut AlternativeSubPlan>) {
    stack::check_depth();
    // SAFETY: the caller's promise; each node has the type that its tag says.
    unsafe {
        match (*node).type_ {
            NodeTag::T_AlternativeSubPlan => found.push(node.cast()),
            NodeTag::T_BoolExpr => {
                let arguments = pointers::<Node>((*node.cast::<BoolExpr>()).args);
                arguments.into_iter().for_each(|argument| collect(argument, found));
            }
            _ => {}
        }
    }
}
