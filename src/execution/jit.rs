//! Keeps JIT compilation out of vectorized plans.
//!
//! PostgreSQL would compile every expression of the plan, once per partition and process, although vectorized nodes run none of that code.

use crate::pg::compat::pointers;
use crate::pg::node::plan_tree::plans_below;
use crate::pg::pg_sys::{self, NodeTag, Plan, PlannedStmt};

/// Row-at-a-time nodes must exceed `jit_above_cost` by this factor, because most of the compilation is wasted.
const THRESHOLD_FACTOR: f64 = 100.0;

/// Disables JIT unless the plan's row-at-a-time nodes are expensive enough.
///
/// # Safety
/// `statement` must be a finished plan that nothing else refers to.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn reconsider(statement: *mut PlannedStmt) {
    // SAFETY: the nodes of a finished plan are null or well-formed, and null ones are skipped.
    unsafe {
        let (mut pending, mut cost) = (pointers::<Plan>((*statement).subplans), 0.0);
        pending.push((*statement).planTree);
        while let Some(plan) = pending.pop() {
            let Some(node) = plan.as_ref() else { continue };
            let children = plans_below(plan);
            if node.type_ != NodeTag::T_CustomScan {
                let below: f64 = children.iter().filter_map(|child| child.as_ref()).map(|child| child.total_cost).sum();
                cost += (node.total_cost - below).max(0.0);
            }
            pending.extend(children);
        }
        if cost < pg_sys::jit_above_cost * THRESHOLD_FACTOR {
            (*statement).jitFlags = 0;
        }
    }
}
