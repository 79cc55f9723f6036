//! Keeps JIT compilation out of vectorized plans.
//!
//! PostgreSQL would compile every expression of the plan, once per partition and process, although vectorized nodes run none of that code.

use crate::pg::node::{PlanView, Ref, costs, set};
use crate::pg::pg_sys::PlannedStmt;

/// Row-at-a-time nodes must exceed `jit_above_cost` by this factor, because most of the compilation is wasted.
const THRESHOLD_FACTOR: f64 = 100.0;

/// Disables JIT unless the plan's row-at-a-time nodes are expensive enough.
///
/// # Safety
/// `statement` must be a finished plan that nothing else refers to.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn reconsider(statement: *mut PlannedStmt) {
    // SAFETY: the finished plan outlives this call.
    let statement = unsafe { Ref::of(statement) };
    let (mut pending, mut cost) = (Vec::from_iter(statement.roots()), 0.0);
    while let Some(plan) = pending.pop() {
        if !matches!(plan.view(), PlanView::CustomScan(_)) {
            cost += (plan.total_cost - plan.children().map(|child| child.total_cost).sum::<f64>()).max(0.0);
        }
        pending.extend(plan.children());
    }
    if cost < costs::jit_above_cost() * THRESHOLD_FACTOR {
        set!(statement, jitFlags = 0);
    }
}
