//! Corrects join cardinality estimates in queries with columnar tables.
//!
//! PostgreSQL assumes that columns are independent, so it tends to underestimate joins and choose nested loops. With a
//! thousand times more rows than estimated, those take hours.

mod bands;
pub mod composite_keys;
mod joint_keys;
mod key_ranges;
pub mod lower_bound;
mod sampled_filters;

use crate::pg::error::OrRaise;
use crate::pg::node::{NodeList, PlannerRel, Ref, set};
use crate::pg::pg_sys::{List, PlannerInfo};
use pgrx::pg_guard;

pub use key_ranges::fraction_after_join;

/// Corrects the estimates of relations that are about to be joined.
///
/// # Safety
/// The arguments must be those of `join_search_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn correct(root: *mut PlannerInfo, relations: *mut List) {
    // SAFETY: the hook receives the planner's state and a list of its relations, which outlive the join search.
    let (root, relations) = unsafe { (Ref::of(root), Vec::from_iter(NodeList::new(relations).items())) };
    for rel in &relations {
        sampled_filters::correct(root, *rel).or_raise();
        key_ranges::correct(root, *rel).or_raise();
    }
    joint_keys::describe(root, &relations);
    bands::correct(root, &relations);
}

/// Changes the row estimate of a relation and of its unparameterized paths.
fn set_rows(rel: PlannerRel, rows: f64) {
    for path in rel.paths().into_iter().chain(rel.partial_paths()).filter(|path| path.param_info.is_null()) {
        set!(path, rows = path.rows * (rows / rel.rows));
    }
    rel.set_rows(rows);
}
