//! Chooses between a per-row and a hashed subplan for EXISTS under OR and in policies.
//!
//! PostgreSQL plans both, assumes the first when comparing paths, and decides late from the scan's row estimate. On the
//! inner side of a nested loop that estimate covers one iteration, which can lead to a columnar scan per row. An open choice also
//! rules out batches and parallel scans. This module decides earlier.

use crate::pg::node::{NodeList, NodeRef, Planner, PlannerRel, Ref, View, nodes, set};
use crate::pg::pg_sys::{PlannerInfo, RelOptInfo, SubPlan};

/// The rows that a policy is assumed to check before any estimate exists, without and with an aggregation.
const POLICY_CALLS: [f64; 2] = [20.0, 1000.0];

/// Commits a table's policies to hashed subplans that are cheap to build, before the planner decides whether it can be scanned in parallel.
///
/// # Safety
/// The arguments must be those of `get_relation_info_hook`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn hash_policies(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments live until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    let (entry, calls) = (root.entry(rel), POLICY_CALLS[usize::from(root.query().is_grouped())]);
    if root.only_reads() {
        let choose_all = |quals: NodeList| NodeList::of(quals.iter().map(|qual| choose(qual, calls)));
        set!(entry, securityQuals = NodeList::of_lists(nodes!(entry.securityQuals).lists().map(choose_all)));
    }
}

// PRIVATE: [planner] Narrows an `AlternativeSubPlan` in place, and resets its clause's cached cost.
// Check: `fix_alternative_subplan`, `cost_qual_eval_walker`.
/// Commits a relation's quals to their hashed subplans where those are cheaper for the rows that pass the other quals.
pub fn choose_hashed(root: Planner, rel: PlannerRel) {
    let (open, others): (Vec<_>, Vec<_>) =
        rel.restrictions().into_iter().partition(|info| has_choice(info.condition()));
    if open.is_empty() {
        return;
    }
    let calls = (rel.tuples * root.selectivity(others.iter().map(|info| info.node()))).max(1.0);
    for info in open {
        // The narrowed choice stays in the clause. Otherwise PostgreSQL discards the hashed plan if a copy, as in another partition, rejects it.
        choose(info.condition(), calls);
        // A negative cost is computed again.
        set!(info, eval_cost.startup = -1.0);
    }
    set!(rel, baserestrictcost = root.list_cost(nodes!(rel.baserestrictinfo).actual_clauses()));
}

fn has_choice(condition: NodeRef) -> bool {
    condition.contains(&mut |node| matches!(node.view(), View::AlternativeSubPlan(_)))
}

/// Narrows choices in place, and returns the condition with the chosen subplans instead of them.
fn choose(condition: NodeRef, calls: f64) -> NodeRef {
    let View::AlternativeSubPlan(choice) = condition.view() else {
        return if has_choice(condition) {
            condition.map_children(&mut |child| choose(child, calls))
        } else {
            condition
        };
    };
    let cost = |plan: &Ref<SubPlan>| plan.startup_cost + calls * plan.per_call_cost;
    let cheapest = nodes!(choice.subplans).items().min_by(|a, b| cost(a).total_cmp(&cost(b)));
    let Some(hashed) = cheapest.filter(|plan| plan.useHashTable) else { return condition };
    // Index paths and the annotated copy of an OR share the node.
    set!(choice, subplans = [hashed]);
    hashed.node()
}
