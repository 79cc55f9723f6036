//! Estimates the cardinality of a join with a grouped subquery.

use super::Form;
use super::rewrite::GROUPED;
use crate::pg::catalog::statistic;
use crate::pg::compat::pointers;
use crate::pg::memory::tracked_local;
use crate::pg::pg_sys::{self, EquivalenceClass, EquivalenceMember, PlannerInfo, RTEKind, RangeTblEntry, RelOptInfo};
use pgrx::pg_guard;
use std::cell::Cell;
use std::ffi::CStr;

tracked_local! {
    /// What stands in the place of subqueries in the query that is being planned.
    static FORM: Cell<Option<Form>> = const { Cell::new(None) };
}

/// Says what the next query to be planned has in the place of its subqueries.
pub fn plan_as(form: Option<Form>) {
    if form.is_some() || FORM.is_used() {
        FORM.set(form);
    }
}

/// Whether a relation is the groups of a subquery, of which more rows are expected than there are.
///
/// # Safety
/// `entry` must be one of a query that is being planned.
pub unsafe fn is_grouped(entry: *mut RangeTblEntry) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        FORM.is_used()
            && matches!(FORM.get(), Some(Form::Grouped | Form::Restricted))
            && (*entry).rtekind == RTEKind::RTE_SUBQUERY
            && !(*entry).alias.is_null()
            && CStr::from_ptr((*(*entry).alias).aliasname) == GROUPED
    }
}

/// Has the planner expect that a row finds its group. It takes keys to be independent of each other, and of what restricts the groups, and would expect next to no
/// row to find one.
///
/// # Safety
/// Arguments as core passes them to `set_rel_pathlist_hook`.
pub unsafe fn correct_groups(root: *mut PlannerInfo, rel: *mut RelOptInfo, entry: *mut RangeTblEntry) {
    // SAFETY: the caller's promise.
    unsafe {
        if is_grouped(entry) {
            let values = different_values(root, rel);
            (*rel).rows = (*rel).rows.max(values);
        }
    }
}

/// How many different values the columns have together that a relation's columns are compared with: with so many rows, core's estimate is that each row finds one.
///
/// # Safety
/// As for [`correct_groups`].
#[pg_guard]
unsafe extern "C-unwind" fn different_values(root: *mut PlannerInfo, rel: *mut RelOptInfo) -> f64 {
    // SAFETY: the caller's promise; the lists hold what their names say.
    unsafe {
        let mut values = 1.0;
        for class in pointers::<EquivalenceClass>((*root).eq_classes) {
            let members = pointers::<EquivalenceMember>((*class).ec_members);
            if !members.iter().any(|member| pg_sys::bms_equal((**member).em_relids, (*rel).relids)) {
                continue;
            }
            let other = members.into_iter().find(|member| {
                let relids = (**member).em_relids;
                pg_sys::bms_membership(relids) == pg_sys::BMS_Membership::BMS_SINGLETON
                    && !pg_sys::bms_equal(relids, (*rel).relids)
            });
            if let Some(member) = other {
                values *= statistic::different_values(root, (*member).em_expr.cast()).0;
            }
        }
        values
    }
}
