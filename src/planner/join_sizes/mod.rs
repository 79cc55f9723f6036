//! Corrects join cardinality estimates in queries with columnar tables.
//!
//! PostgreSQL assumes that columns are independent, so it tends to underestimate joins and choose nested loops. With a
//! thousand times more rows than estimated, those take hours.

mod bands;
pub mod composite_keys;
mod joint_keys;
mod key_ranges;
pub mod lower_bound;

use crate::pg::compat::pointers;
use crate::pg::error::OrRaise;
use crate::pg::node::Ref;
use crate::pg::pg_sys::*;
use pgrx::pg_guard;

pub use key_ranges::left_by_join;

/// Corrects what core expects of relations that are about to be joined.
///
/// # Safety
/// Arguments as core passes them to `join_search_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn correct(root: *mut PlannerInfo, relations: *mut List) {
    // SAFETY: the caller's promise.
    unsafe {
        let relations = pointers::<RelOptInfo>(relations);
        for rel in &relations {
            key_ranges::correct(root, *rel).or_raise();
        }
        joint_keys::describe(root, &relations);
        bands::correct(Ref::of(root), &Vec::from_iter(relations.iter().map(|rel| Ref::of(*rel))));
    }
}
