//! Chooses between a per-row and a hashed subplan for EXISTS under OR.
//!
//! PostgreSQL plans both, assumes the first when comparing paths, and decides late from the scan's row estimate. On the
//! inner side of a nested loop that estimate covers one iteration, which can lead to a columnar scan per row. This
//! module decides earlier, from the number of table rows that pass the other quals.

use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, View, nodes, set};
use crate::pg::pg_sys::{AlternativeSubPlan, SubPlan};

/// Commits a relation's quals to their hashed subplans where those are cheaper.
pub fn choose_hashed(root: Planner, rel: PlannerRel) {
    let (mut choices, mut others) = (Vec::new(), Vec::new());
    for info in rel.restrictions() {
        let before = choices.len();
        collect(info.condition(), &mut choices);
        if choices.len() == before {
            others.push(info.node());
        }
    }
    if choices.is_empty() {
        return;
    }
    let calls = (rel.tuples * root.selectivity(others)).max(1.0);
    let cost = |plan: &Ref<SubPlan>| plan.startup_cost + calls * plan.per_call_cost;
    let mut changed = false;
    for choice in choices {
        let plans = nodes!(choice.subplans);
        let cheapest = plans.items().min_by(|a, b| cost(a).total_cmp(&cost(b)));
        if let Some(plan) = cheapest.filter(|plan| plan.useHashTable && plans.len() > 1) {
            set!(choice, subplans = [plan]);
            changed = true;
        }
    }
    if changed {
        // Invalidates the cached costs.
        rel.restrictions().into_iter().for_each(|info| set!(info, eval_cost.startup = -1.0));
        set!(rel, baserestrictcost = root.list_cost(nodes!(rel.baserestrictinfo)));
    }
}

fn collect(condition: NodeRef, choices: &mut Vec<Ref<AlternativeSubPlan>>) {
    stack::check_depth();
    match condition.view() {
        View::AlternativeSubPlan(choice) => choices.push(choice),
        View::BoolExpr(boolean) => nodes!(boolean.args).iter().for_each(|operand| collect(operand, choices)),
        _ => {}
    }
}
