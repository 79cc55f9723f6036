//! PostgreSQL's own scan and Append paths, for hooks that replace or rebuild them.

use super::{NodeList, Planner, PlannerRel, Ref, nodes};
use crate::pg_sys::{self, AppendPath, Path};
use std::ptr::null_mut;

/// A list without the paths that match. The list is only copied if one does.
pub fn without(paths: NodeList, is_removed: impl Fn(Ref<Path>) -> bool) -> NodeList {
    if paths.items().any(&is_removed) { NodeList::of(paths.items().filter(|path| !is_removed(*path))) } else { paths }
}

/// A sequential scan, parameterized by the table's lateral references.
pub fn sequential(root: Planner, table: PlannerRel, workers: i32) -> Ref<Path> {
    assert!(root.entry(table).is_relation());
    // SAFETY: the relation is a table of this query.
    unsafe { Ref::of(pg_sys::create_seqscan_path(root.raw(), table.raw(), table.lateral_relids, workers)) }
}

/// `seq_page_cost` in the relation's tablespace.
pub fn page_cost(rel: PlannerRel) -> f64 {
    let mut cost = 0.0;
    // SAFETY: a cache lookup, whose outputs are optional.
    unsafe { pg_sys::get_tablespace_page_costs(rel.reltablespace, null_mut(), &mut cost) };
    cost
}

/// Whether the restrictions fix all columns of a unique index.
pub fn is_unique_lookup(root: Planner, rel: PlannerRel) -> bool {
    // SAFETY: with empty lists, it reads only the relation's own indexes and restrictions.
    unsafe { pg_sys::relation_has_unique_index_for(root.raw(), rel.raw(), null_mut(), null_mut(), null_mut()) }
}

/// An unordered, unparameterized copy of a partial Append with another number of workers.
pub fn append_with_workers(root: Planner, rel: PlannerRel, append: Ref<AppendPath>, workers: i32) -> Ref<Path> {
    let (inputs, first_partial) =
        (nodes!(append.subpaths).iter(), usize::try_from(append.first_partial_path).unwrap_or(0));
    let (whole, partial) =
        (NodeList::of(inputs.clone().take(first_partial)).raw(), NodeList::of(inputs.skip(first_partial)).raw());
    let is_aware = append.path.parallel_aware;
    // SAFETY: both lists are new, and hold the inputs of a well-formed Append.
    unsafe {
        let copy = pg_sys::create_append_path(
            root.raw(),
            rel.raw(),
            whole,
            partial,
            null_mut(),
            null_mut(),
            workers,
            is_aware,
            -1.0,
        );
        // The original's target can differ from the relation's.
        (*copy).path.pathtarget = append.path.pathtarget;
        Ref::of(copy.cast())
    }
}

/// The fraction of its table's rows that a bitmap scan fetches, before any other condition.
pub fn bitmap_selectivity(path: Ref<pg_sys::BitmapHeapPath>) -> f64 {
    let mut cost = 0.0;
    let mut selectivity = 1.0;
    // SAFETY: the input of a bitmap heap path is an index, AND or OR path, which the function only reads.
    unsafe { pg_sys::cost_bitmap_tree_node(path.bitmapqual, &mut cost, &mut selectivity) };
    selectivity
}
