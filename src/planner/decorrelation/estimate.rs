//! Estimates the cardinality of a join with a grouped subquery.

use super::Form;
use crate::pg::node::{Planner, PlannerRel, Ref, Relids, c_string, field, items, relids, set};
use crate::pg::pg_sys::{PlannerInfo, RangeTblEntry, RelOptInfo};
use pgrx::pg_guard;
use std::cell::Cell;
use std::ffi::CStr;

/// The alias of a subquery that has one row of aggregates for each key.
pub const GROUPED: &CStr = c"grouped";

thread_local! {
    /// The form of the subqueries in the query that is being planned.
    static FORM: Cell<Option<Form>> = const { Cell::new(None) };
}

/// Declares the form of the next query to be planned.
pub fn plan_as(form: Option<Form>) {
    FORM.set(form);
}

/// Whether an entry is a decorrelated subquery, whose row estimate [`correct_groups`] inflates.
pub fn is_grouped(entry: Ref<RangeTblEntry>) -> bool {
    FORM.get().is_some()
        && entry.is_subquery()
        && field!(entry.alias).is_some_and(|alias| c_string!(alias.aliasname) == Some(GROUPED))
}

/// Makes the planner expect a group for each outer row. It assumes that the keys are independent of each other and of the groups'
/// restriction, and would expect almost no match.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`.
pub unsafe fn correct_groups(root: *mut PlannerInfo, rel: *mut RelOptInfo, entry: *mut RangeTblEntry) {
    // SAFETY: all three belong to the query that is being planned.
    let (root, rel, entry) = unsafe { (Ref::of(root), Ref::of(rel), Ref::of(entry)) };
    if is_grouped(entry) {
        set!(rel, rows = rel.rows.max(outer_key_count(root, rel)));
    }
}

/// The product of the distinct counts of the columns that a relation is joined with. With so many rows, PostgreSQL estimates one
/// match per outer row.
#[pg_guard]
extern "C-unwind" fn outer_key_count(root: Planner, rel: PlannerRel) -> f64 {
    let classes = items!(root.eq_classes, EquivalenceClass).filter(|class| class.member_of(rel).is_some());
    let is_other_table = |tables: Relids| tables.only().is_some() && !tables.equals(relids!(rel.relids));
    classes.filter_map(|class| class.member_where(is_other_table)).map(|key| root.distinct_estimate(key).0).product()
}
