//! Reads a hypertable's chunks one after the other below UNION ALL, as in the view of a continuous aggregate.
//!
//! PostgreSQL would flatten the hypertable's ordered Append into the union's Merge Append, which fetches a row from
//! every chunk before it returns the first, also from cold and frozen ones.

use crate::partitioning::parts;
use crate::pg::node::Ref;
use crate::pg::pg_sys::{NodeTag, PlannerInfo, RelOptInfo};

// PRIVATE: [planner] Hides an ordered Append below a projection that leaves no plan node.
// Check: `accumulate_append_subpath`, `create_projection_plan`.
/// Puts a projection above each ordered Append, which prevents the flattening and leaves no node in the plan.
///
/// # Safety
/// The arguments must be those of `set_rel_pathlist_hook`, for a partitioned member of an append relation.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn keep_chunk_order(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the hook's arguments are valid until planning ends.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    if !parts::is_hypertable(root.entry(rel).relid) {
        return;
    }
    let mut paths = Vec::from_iter(rel.paths());
    for path in &mut paths {
        if path.type_ == NodeTag::T_AppendPath && !path.pathkeys.is_null() && path.param_info.is_null() {
            *path = root.projection(rel, *path, path.target());
        }
    }
    rel.set_paths(paths, Vec::from_iter(rel.partial_paths()));
}
