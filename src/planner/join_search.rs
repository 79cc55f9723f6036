//! The join search for queries with columnar tables: PostgreSQL's dynamic programming, with pruning after each level.

use crate::execution::batch_path::{batch_cost, unparameterized};
use crate::execution::vector_join::planning::probe_cost;
use crate::execution::vector_join::robustness::Candidates;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{NodeList, PlannerRel, Ref, costs, nodes, relids};
use crate::pg::pg_sys::{self, List, PlannerInfo, RelOptInfo};
use pgrx::pg_guard;

/// Beyond this many relations, an exhaustive search can take longer than the query.
const MAX_EXHAUSTIVE: usize = 9;
/// How many joins of each size a beam search extends.
const BEAM_WIDTH: usize = 12;

/// The join of all relations, or null if the search is left to GEQO.
///
/// # Safety
/// The arguments must be those of `join_search_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn search(root: *mut PlannerInfo, relations: *mut List) -> *mut RelOptInfo {
    // SAFETY: the hook's arguments live until planning ends, and the settings are plain variables.
    let (root, relations, allows_heuristics, threshold) =
        unsafe { (Ref::of(root), NodeList::new(relations), pg_sys::enable_geqo, pg_sys::geqo_threshold as usize) };
    // Without constraints on the order, any join can be completed.
    let is_unconstrained = root.join_info_list.is_null() && !root.hasLateralRTEs;
    if allows_heuristics && relations.len() >= threshold && !is_unconstrained {
        return std::ptr::null_mut();
    }
    let is_beam = allows_heuristics && is_unconstrained && relations.len() > MAX_EXHAUSTIVE;
    let candidates = Candidates::collect(root);
    let join = root.search_joins(relations, |joins| {
        joins.iter().for_each(|join| candidates.replace_risky_paths(root, *join));
        if is_beam {
            joins.sort_by_cached_key(|join| overhead(*join, relations) as i64);
            joins.truncate(BEAM_WIDTH);
        }
    });
    join.ok_or_else(|| OrochiError::Internal("could not find a join order".into())).or_raise().raw()
}

/// Ranks joins of different relations: the cost beyond the scans, which every order needs, plus a charge for the rows that remain.
fn overhead(join: PlannerRel, relations: NodeList) -> f64 {
    let cost = |rel: PlannerRel| unparameterized(nodes!(rel.pathlist)).map(batch_cost).fold(f64::MAX, f64::min);
    let members = relations.items::<RelOptInfo>().filter(|rel| relids!(rel.relids).is_subset(relids!(join.relids)));
    let unavoidable = |rel: PlannerRel| cost(rel) + rel.rows * probe_cost();
    cost(join) - members.map(unavoidable).sum::<f64>() + join.rows * costs::cpu_operator_cost()
}
