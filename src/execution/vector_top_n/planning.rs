//! Planner paths for VectorTopN.

use super::node;
use super::plan::{self, SortColumn, TopNSpec};
use crate::execution::batch_path::{batch_cost, batch_source, driving_rel, output_of, string_cost};
use crate::execution::custom_path::{BatchPathRef, PathType, Payload, PlanSource, child_columns, set_scan_columns};
use crate::execution::expression::{kind_of, needs_row_order};
use crate::execution::vector_sort::keys::{KeyPlan, default_equality, default_operators};
use crate::execution::vector_sort::path::unsorted;
use crate::execution::{memory, settings};
use crate::pg::node::{EntryKind, NodeList, NodeRef, Planner, PlannerRel, Ref, child, costs, nodes, set};
use crate::pg::pg_sys::{self, CustomScan, Path, PlannerInfo, RelOptInfo};
use crate::planner::row_order::paths as row_order;
use orochi_kernels::batch::MAX_ROWS;

pub(super) static PATH_TYPE: PathType<TopNPlan> = PathType::new(node::NAME, &node::SCAN_METHODS);

/// Comparing a row with the last candidate, in units of `cpu_operator_cost`.
const ROW_COST: f64 = 0.2;
/// Replacing a group's first row, at most once per group and batch, in the same unit.
const REPLACE_COST: f64 = 6.0;

/// The share of a join's work that a bound on the probe side leaves.
const ORDERED_SHARE: f64 = 0.02;
const UNORDERED_SHARE: f64 = 0.25;

/// Bytes that a row takes besides its values, about: tuple header, keys, allocator.
const ROW_OVERHEAD: f64 = 128.0;

/// The maximum number of DISTINCT ON keys.
const MAX_KEYS: usize = 60;

#[derive(Clone, Copy)]
pub(super) struct TopNPlan;

impl Payload for TopNPlan {
    fn plan(self, scan: Ref<CustomScan>, _: PlanSource) {
        set_scan_columns(scan, child_columns(scan, 0));
    }
}

/// Adds paths for ORDER BY with a constant LIMIT.
///
/// # Safety
/// The arguments must be those of `create_upper_paths_hook` for `UPPERREL_ORDERED`.
pub unsafe fn add_paths(root: *mut PlannerInfo, input: *mut RelOptInfo, output: *mut RelOptInfo) {
    // SAFETY: the hook's arguments live until planning ends.
    let (root, input, output) = unsafe { (Ref::of(root), Ref::of(input), Ref::of(output)) };
    // If all sort keys are constant, PostgreSQL adds the input's paths to the output, where `add_path` could free our child.
    if !settings::enable_vectorized_execution() || root.sort_pathkeys.is_null() {
        return;
    }
    // The columns of a set operation belong to no relation, and EXPLAIN can trace them only through PostgreSQL's nodes.
    if !root.query().setOperations.is_null() {
        return;
    }
    let Some(limit) = limit(root).filter(|_| !row_order::observes_ties(root)) else { return };
    let (query, target) = (root.query(), root.upper_target(pg_sys::UpperRelationKind::UPPERREL_ORDERED));
    let partial = batch_source(nodes!(input.partial_pathlist));
    let serial = batch_source(NodeList::of(unsorted(root, input)));
    for child in serial.into_iter().chain(partial) {
        let rows = child.rows.min(f64::from(limit));
        let Some(columns) = sort_columns(nodes!(query.sortClause), child).filter(|_| fits(child, rows)) else {
            continue;
        };
        let mut path = path(output, child, TopNSpec::First(limit), &columns, rows);
        set!(path, pathkeys = nodes!(root.sort_pathkeys));
        let first_key = columns.first().and_then(|column| output_of(child).get(column.position));
        let is_number =
            first_key.and_then(|key| kind_of(key.result_type())).is_some_and(|kind| kind.pointed_len().is_none());
        if is_number && input.entry_kind() == EntryKind::Relation && input.is_base() {
            // A serial scan skips most rows by zone maps or distance bounds, before any string is filtered.
            if Some(child) == partial {
                continue;
            }
            let saved = (string_cost(nodes!(input.baserestrictinfo).actual_clauses()) * input.tuples)
                .min(batch_cost(child) * 0.9);
            set!(path, startup_cost = path.startup_cost - saved, total_cost = path.total_cost - saved);
        } else if let Some(key) = first_key.and_then(NodeRef::as_var).filter(|_| is_number)
            && root.rel_at(key.varno) == Some(driving_rel(child))
        {
            // The bound drops rows before the joins, and most vectors if the table is ordered by the key.
            let least = if root.clustering(key.node()) > 0.95 { ORDERED_SHARE } else { UNORDERED_SHARE };
            let saved =
                (path.startup_cost - child.startup_cost).max(0.0) * (1.0 - least - 10.0 * rows / child.rows).max(0.0);
            set!(path, startup_cost = path.startup_cost - saved, total_cost = path.total_cost - saved);
        }
        if Some(child) == partial {
            // The final target, which may be restricted to the leader, is computed above Gather Merge.
            set!(path, parallel_safe = true, parallel_workers = child.parallel_workers);
            path = root.gather_merge(output, path, rows);
        }
        let projection = target.filter(|target| *target != path.target());
        output.add_path(projection.map_or(path, |target| root.apply_projection(output, path, target)));
    }
}

/// Adds a path that finds the first row of each group, for DISTINCT ON.
///
/// # Safety
/// The arguments must be those of `create_upper_paths_hook` for `UPPERREL_DISTINCT`.
pub unsafe fn add_distinct_paths(root: *mut PlannerInfo, input: *mut RelOptInfo, output: *mut RelOptInfo) {
    // SAFETY: the hook's arguments live until planning ends.
    let (root, input, output) = unsafe { (Ref::of(root), Ref::of(input), Ref::of(output)) };
    let query = root.query();
    if !settings::enable_vectorized_execution()
        || !query.hasDistinctOn
        || query.hasTargetSRFs
        || row_order::observes_ties(root)
    {
        return;
    }
    let Some(child) = batch_source(nodes!(input.pathlist)) else { return };
    // The shorter list is a prefix of the longer one.
    let keys = nodes!(query.distinctClause).len();
    let (order, pathkeys) = match nodes!(query.sortClause).len() >= keys {
        true => (nodes!(query.sortClause), nodes!(root.sort_pathkeys)),
        false => (nodes!(query.distinctClause), nodes!(root.distinct_pathkeys)),
    };
    let Some(columns) = sort_columns(order, child) else { return };
    let groups: Vec<NodeRef> =
        columns.iter().take(keys).filter_map(|column| output_of(child).get(column.position)).collect();
    if groups.len() > MAX_KEYS || groups.iter().any(|group| default_equality(*group).is_none()) {
        return;
    }
    let rows = root.group_count(&groups, child.rows);
    if !fits(child, rows) {
        return;
    }
    let path = path(output, child, TopNSpec::PerGroup(keys as i32), &columns, rows);
    let replacing = child.rows * (rows / MAX_ROWS as f64).min(1.0) * REPLACE_COST * costs::cpu_operator_cost();
    set!(
        path,
        startup_cost = path.startup_cost + replacing,
        total_cost = path.total_cost + replacing,
        pathkeys = pathkeys
    );
    output.add_path(path);
}

/// Whether this many rows of a child fit in memory, with a margin.
fn fits(child: Ref<Path>, rows: f64) -> bool {
    rows * (f64::from(child.target().width) + ROW_OVERHEAD) < memory::expected_limit() as f64 / 2.0
}

/// LIMIT plus OFFSET, if both are constant and no node above can need more rows.
fn limit(root: Planner) -> Option<i32> {
    let query = root.query();
    // Locking can skip rows that were changed concurrently, and then needs further ones.
    if query.has_ties() || !query.rowMarks.is_null() || query.hasTargetSRFs {
        return None;
    }
    let number = |node: NodeRef| Some(node.datum()?.value() as i64);
    let (count, offset) = (number(child!(query.limitCount)?)?, child!(query.limitOffset).map_or(Some(0), number)?);
    i32::try_from(count.checked_add(offset).filter(|_| count > 0 && offset >= 0)?).ok()
}

/// The columns of a path that the clauses sort by, if all use their type's default order.
fn sort_columns(order: NodeList, child: Ref<Path>) -> Option<Vec<SortColumn>> {
    // setrefs.c would map equal volatile expressions to the same column. A single `random()` has no equal.
    if needs_row_order(output_of(child).node()?) {
        return None;
    }
    let column = |key: KeyPlan| {
        let direction = default_operators(output_of(child).get(key.column)?.result_type())
            .iter()
            .position(|operator| *operator == key.operator)?;
        Some(SortColumn { position: key.column, descending: direction == 1, nulls_first: key.nulls_first })
    };
    KeyPlan::find(order.items(), child.target())?.into_iter().map(column).collect()
}

fn path(output: PlannerRel, child: Ref<Path>, spec: TopNSpec, columns: &[SortColumn], rows: f64) -> Ref<Path> {
    let (candidates, is_limit) = (rows.max(2.0), matches!(spec, TopNSpec::First(_)));
    // Each batch that changes the heap walks all of it.
    let walked = if is_limit { (candidates / MAX_ROWS as f64 - 1.0).max(0.0) } else { 0.0 };
    let comparing = child.rows * (columns.len() as f64 + walked) * ROW_COST;
    let startup = batch_cost(child) + (comparing + candidates * candidates.log2() * 2.0) * costs::cpu_operator_cost();
    let path = PATH_TYPE.create(output, &[child], TopNPlan);
    set!(path, base.custom_private = plan::encode(spec, columns));
    set!(
        path.header(),
        pathtarget = child.target(),
        rows = rows,
        startup_cost = startup,
        total_cost = startup + rows * costs::cpu_tuple_cost()
    );
    // After a fallback to tuplesort, duplicates can only be skipped in a forward scan.
    if is_limit {
        path.allow_backward_scan();
    }
    path.header()
}
