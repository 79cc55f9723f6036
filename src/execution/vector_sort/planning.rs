//! Offers VectorSort for ORDER BY, OFFSET and DISTINCT ON.

use super::keys::KeyPlan;
use super::path::{self, gather, inputs, offer};
use super::plan::SortPlan;
use crate::execution::batch_path::produces_batches;
use crate::execution::settings;
use crate::pg::catalog;
use crate::pg::node::{
    NodeList, NodeRef, PathView, Planner, PlannerRel, Ref, child, costs, field, items, nodes, scan_paths, set,
};
use crate::pg::pg_sys::{self, Oid, Path, UpperRelationKind};
use crate::planner::row_order::paths as row_order;

/// ORDER BY of fewer rows gains nothing from batches.
const MIN_ROWS: f64 = 1000.0;
/// Smaller limits are left to VectorTopN, whose bound lets the scan skip rows.
const MIN_LIMIT: usize = 1024;

/// Whether sorts and windows of this query level can be vectorized.
pub fn is_enabled(root: Planner) -> bool {
    let query = root.query();
    costs::enable_sort()
        && settings::enable_vectorized_execution()
        && root.rowMarks.is_null()
        && !query.hasTargetSRFs
        && query.setOperations.is_null()
        && !row_order::observes_ties(root)
}

/// The name of a function that is built into PostgreSQL.
pub fn builtin_name(function: Oid) -> Option<String> {
    catalog::is_builtin(function).then(|| catalog::names::display(catalog::names::function(function)))
}

/// OFFSET and LIMIT if they are constants of 31 bits, with 0 for none.
fn slice(root: Planner) -> Option<(usize, usize)> {
    let query = root.query();
    let number = |node: Option<NodeRef>, least: i64| match node.filter(|node| !node.is_null_constant()) {
        Some(node) => {
            node.constant_value::<i64>().filter(|value| (least..1 << 31).contains(value)).map(|value| value as usize)
        }
        None => Some(0),
    };
    number(child!(query.limitOffset), 0).zip(number(child!(query.limitCount), 1))
}

fn project(root: Planner, rel: PlannerRel, path: Ref<Path>) -> Ref<Path> {
    let target = root
        .upper_target(UpperRelationKind::UPPERREL_FINAL)
        .unwrap_or_else(|| unreachable!("query without a final target"));
    root.projection(rel, path, target)
}

fn with_final_target(root: Planner, rel: PlannerRel, path: Ref<Path>) -> Ref<Path> {
    if path.pathtarget == root.upper_targets[UpperRelationKind::UPPERREL_FINAL as usize] {
        path
    } else {
        project(root, rel, path)
    }
}

/// For `UPPERREL_ORDERED`.
pub fn add_paths(root: Planner, input: PlannerRel, output: PlannerRel) {
    let query = root.query();
    let Some((offset, count)) = slice(root).filter(|_| is_enabled(root) && !root.sort_pathkeys.is_null()) else {
        return;
    };
    if count > 0 && offset + count < MIN_LIMIT && !query.has_ties() {
        return;
    }
    for paths in [path::unsorted(root, input), input.partial_paths()] {
        let Some(child) = inputs(root, paths).into_iter().find(|child| count == 0 || produces_batches(*child)) else {
            continue;
        };
        if query.hasDistinctOn && offset + count == 0 && row_order::is_output_ignored(root) {
            offer(output, project(root, output, child));
        }
        let Some(keys) = KeyPlan::find(items!(query.sortClause, SortGroupClause), child.target()) else { continue };
        if child.rows >= MIN_ROWS {
            let plan = SortPlan { keys, top: if count == 0 { 0 } else { offset + count }, ..SortPlan::default() };
            let sorted = path::sort(root, output, child, plan, nodes!(root.sort_pathkeys), false);
            let whole = if child.parallel_workers > 0 { gather(root, output, sorted) } else { sorted };
            offer(output, with_final_target(root, output, whole));
        }
    }
}

/// For `UPPERREL_FINAL`: a sort that applies OFFSET and LIMIT itself skips rows without reading them, and gives batches.
pub fn add_limit_paths(root: Planner, input: PlannerRel, output: PlannerRel) {
    let query = root.query();
    let Some((offset, count)) = slice(root).filter(|slice| *slice != (0, 0)) else { return };
    if !is_enabled(root)
        || !query.is_select()
        || query.has_ties()
        || child!(query.targetList).is_some_and(NodeRef::is_volatile)
    {
        return;
    }
    for path in input.paths() {
        let sorted = path.node().cast::<pg_sys::ProjectionPath>().and_then(|path| field!(path.subpath)).unwrap_or(path);
        if let Some((plan, child)) = path::as_sort(sorted).filter(|(plan, _)| !plan.is_distinct) {
            let sliced =
                path::sort(root, output, child, SortPlan { offset, count, ..plan }, nodes!(sorted.pathkeys), false);
            // It does less work than a Limit above the same sort, which `add_path` could take to cost the same.
            let is_replaced =
                |other: Ref<Path>| matches!(other.view(), PathView::LimitPath(limit) if limit.subpath == path.raw());
            set!(output, pathlist = scan_paths::without(nodes!(output.pathlist), is_replaced));
            offer(output, with_final_target(root, output, sliced));
        }
    }
}

/// For `UPPERREL_DISTINCT`.
pub fn add_distinct_paths(root: Planner, input: PlannerRel, output: PlannerRel) {
    let query = root.query();
    if !query.hasDistinctOn || !is_enabled(root) {
        return;
    }
    let (distinct, order): (Vec<_>, Vec<_>) =
        (items!(query.distinctClause, SortGroupClause).collect(), items!(query.sortClause, SortGroupClause).collect());
    let group_keys = distinct.len();
    // The shorter list is a prefix of the longer one.
    let (clauses, pathkeys) = if order.len() >= group_keys {
        (order, nodes!(root.sort_pathkeys))
    } else {
        (distinct, nodes!(root.distinct_pathkeys))
    };
    for paths in [input.paths(), input.partial_paths()] {
        let Some(child) = inputs(root, paths).first().copied() else { continue };
        let Some(keys) = KeyPlan::find(clauses.iter().copied(), child.target()) else { continue };
        let plan = SortPlan { keys, group_keys, top: 1, is_distinct: true, ..SortPlan::default() };
        let is_partial = child.parallel_workers > 0;
        let hashed = || {
            path::sort(
                root,
                output,
                child,
                SortPlan { hashed: group_keys, ..plan.clone() },
                NodeList::EMPTY,
                is_partial,
            )
        };
        offer(output, hashed());
        offer(
            output,
            if is_partial {
                gather(root, output, hashed())
            } else {
                path::sort(root, output, child, plan.clone(), pathkeys, false)
            },
        );
    }
}
