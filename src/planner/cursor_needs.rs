//! What a cursor can ask of its plan later. Without FOR UPDATE and SCROLL, PostgreSQL allows whatever the plan happens to support, so a
//! rewritten query must support as much as the original.

use crate::pg::memory::stack;
use crate::pg::node::{PlanView, Ref, field};
use crate::pg::pg_sys::{CURSOR_OPT_FAST_PLAN, CURSOR_OPT_NO_SCROLL, Oid, Plan, PlannedStmt, Scan};
use pgrx::pg_guard;

/// Whether `other` can replace `plan`, given the planner's options. DECLARE and PL/pgSQL cursors both ask for a fast start.
///
/// # Safety
/// Both must be finished plans.
#[pg_guard]
pub unsafe extern "C-unwind" fn are_met(other: *mut PlannedStmt, plan: *mut PlannedStmt, options: i32) -> bool {
    if options & CURSOR_OPT_FAST_PLAN as i32 == 0 {
        return true;
    }
    // SAFETY: finished plans are well-formed, and are only read.
    let (other, plan) = unsafe { (Ref::of(other), Ref::of(plan)) };
    let Some((new, old)) = field!(other.planTree).zip(field!(plan.planTree)) else { return false };
    let needs_backward = options & CURSOR_OPT_NO_SCROLL as i32 == 0 && old.can_scan_backward();
    let positioned = positioned_tables(other, new);
    (!needs_backward || new.can_scan_backward())
        && positioned_tables(plan, old).iter().all(|table| positioned.contains(table))
}

/// The tables whose current row WHERE CURRENT OF can find, as in PostgreSQL's `search_plan_tree`.
fn positioned_tables(statement: Ref<PlannedStmt>, plan: Ref<Plan>) -> Vec<Oid> {
    stack::check_depth();
    match plan.view() {
        PlanView::Append(_) | PlanView::Result(_) | PlanView::Limit(_) | PlanView::SubqueryScan(_) => {
            plan.children().flat_map(|child| positioned_tables(statement, child)).collect()
        }
        _ => Vec::from_iter(
            plan.node().cast::<Scan>().and_then(|scan| statement.entry(scan.scanrelid as i32)?.relation()),
        ),
    }
}
