//! Offers VectorSort for ORDER BY, OFFSET and DISTINCT ON.

use super::keys::KeyPlan;
use super::path::{self, gather, inputs, is_vectorized, offer, target};
use super::plan::SortPlan;
use crate::execution::settings;
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, child, field, items};
use crate::pg::pg_sys::{self, LimitOption, Oid, Path, UpperRelationKind};
use std::ffi::CStr;
use std::ptr::null_mut;

/// ORDER BY of fewer rows gains nothing from batches.
const MIN_ROWS: f64 = 1000.0;

/// Whether sorts and windows of this query level can be vectorized.
pub fn is_enabled(root: Planner) -> bool {
    let query = root.query();
    // SAFETY: a setting, which only this thread changes.
    let may_sort = unsafe { pg_sys::enable_sort };
    may_sort
        && settings::enable_vectorized_execution()
        && root.rowMarks.is_null()
        && !query.hasTargetSRFs
        && query.setOperations.is_null()
}

/// The name of a function that is built into PostgreSQL.
pub fn builtin_name(function: Oid) -> Option<String> {
    if function.to_u32() >= pg_sys::FirstGenbkiObjectId {
        return None;
    }
    // SAFETY: the catalog lookup returns null or a C string.
    unsafe { pg_sys::get_func_name(function).as_ref().map(|name| CStr::from_ptr(name).to_string_lossy().into_owned()) }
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
    let wanted = root.upper_targets[UpperRelationKind::UPPERREL_FINAL as usize];
    // SAFETY: core has set the final target, which can be computed from the input of ORDER BY.
    unsafe { Ref::of(pg_sys::create_projection_path(root.raw(), rel.raw(), path.raw(), wanted).cast()) }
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
    for paths in [path::unsorted(root, input), input.partial_paths()] {
        let Some(child) = inputs(root, paths).into_iter().find(|child| count == 0 || is_vectorized(*child)) else {
            continue;
        };
        if query.hasDistinctOn && offset + count == 0 && parent_ignores_order(root) {
            offer(output, project(root, output, child));
        }
        let Some(keys) = KeyPlan::find(items!(query.sortClause, SortGroupClause), target(child)) else { continue };
        if child.rows >= MIN_ROWS {
            let plan = SortPlan { keys, top: if count == 0 { 0 } else { offset + count }, ..SortPlan::default() };
            let sorted = path::sort(root, output, child, plan, root.sort_pathkeys, false);
            let whole = if child.parallel_workers > 0 { gather(root, output, sorted) } else { sorted };
            offer(output, with_final_target(root, output, whole));
        }
    }
}

/// Whether this is a subquery in FROM whose rows only feed aggregates that do not depend on their order.
fn parent_ignores_order(root: Planner) -> bool {
    // Sublinks and CTEs are planned before their parent has relations.
    let Some(parent) = field!(root.parent_root).filter(|parent| !parent.simple_rel_array.is_null()) else {
        return false;
    };
    let query = parent.query();
    let mut needs_order = |node: NodeRef| {
        node.cast::<pg_sys::Aggref>().is_some_and(|call| {
            !matches!(
                builtin_name(call.aggfnoid).as_deref(),
                Some("count" | "sum" | "avg" | "min" | "max" | "bool_and" | "bool_or")
            )
        })
    };
    query.hasAggs
        && ![child!(query.targetList), child!(query.havingQual)]
            .into_iter()
            .flatten()
            .any(|node| node.contains(&mut needs_order))
}

/// For `UPPERREL_FINAL`: a sort that applies OFFSET and LIMIT itself skips rows without reading them, and gives batches.
pub fn add_limit_paths(root: Planner, input: PlannerRel, output: PlannerRel) {
    let query = root.query();
    let Some((offset, count)) = slice(root).filter(|slice| *slice != (0, 0)) else { return };
    if !is_enabled(root)
        || query.commandType != pg_sys::CmdType::CMD_SELECT
        || query.limitOption == LimitOption::LIMIT_OPTION_WITH_TIES
        || child!(query.targetList).is_some_and(NodeRef::is_volatile)
    {
        return;
    }
    for path in input.paths() {
        let sorted = path.node().cast::<pg_sys::ProjectionPath>().and_then(|path| field!(path.subpath)).unwrap_or(path);
        if let Some((plan, child)) = path::as_sort(sorted).filter(|(plan, _)| !plan.is_distinct) {
            let sliced = path::sort(root, output, child, SortPlan { offset, count, ..plan }, sorted.pathkeys, false);
            // It does less work than a Limit above the same sort, which `add_path` could take to cost the same.
            // SAFETY: the tag identifies a limit path.
            let is_replaced = |other: &Ref<Path>| {
                other.type_ == pg_sys::NodeTag::T_LimitPath
                    && unsafe { (*other.raw().cast::<pg_sys::LimitPath>()).subpath } == path.raw()
            };
            output.set_paths(output.paths().into_iter().filter(|other| !is_replaced(other)), output.partial_paths());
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
    let (clauses, pathkeys) =
        if order.len() >= group_keys { (order, root.sort_pathkeys) } else { (distinct, root.distinct_pathkeys) };
    for paths in [input.paths(), input.partial_paths()] {
        let Some(child) = inputs(root, paths).first().copied() else { continue };
        let Some(keys) = KeyPlan::find(clauses.iter().copied(), target(child)) else { continue };
        let plan = SortPlan { keys, group_keys, top: 1, is_distinct: true, ..SortPlan::default() };
        let is_partial = child.parallel_workers > 0;
        let hashed =
            || path::sort(root, output, child, SortPlan { hashed: group_keys, ..plan.clone() }, null_mut(), is_partial);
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
