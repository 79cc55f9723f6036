//! Planner paths for window functions.
//!
//! PostgreSQL's own path supplies the order of the windows, their targets and their run conditions. It is rebuilt with
//! VectorSort, and with VectorWindow for each window whose functions and frame are vectorized.

use super::arrangement::Arrangement;
use super::frame::Bound;
use super::function::{Function, calls, integer};
use super::ranking::Rank;
use super::{compile, node};
use crate::execution::batch_path::have_kinds;
use crate::execution::custom_path::BatchPathRef;
use crate::execution::explain_fallback::COSTS_MORE;
use crate::execution::vector_sort::keys::KeyPlan;
use crate::execution::vector_sort::path::{self, OperatorPlan, gather, input_cost, inputs, offer};
use crate::execution::vector_sort::plan::SortPlan;
use crate::execution::vector_sort::planning::is_enabled;
use crate::pg::compat::windows::run_conditions;
use crate::pg::node::build::Strategy;
use crate::pg::node::infallible;
use crate::pg::node::{
    Command, NodeList, NodeRef, PathView, PlanView, Planner, PlannerRel, Ref, child, children, costs, field, items,
    nodes, set,
};
use crate::pg::pg_sys::{
    Path, PathTarget, Plan, PlannedStmt, SortGroupClause, WindowAggPath, WindowClause, WindowFunc,
};
use crate::pg::server::backend;
use crate::planner::row_order::paths as row_order;

/// Per row and function, in units of `cpu_operator_cost`.
const FUNCTION_COST: f64 = 0.9;
/// Returning a row to PostgreSQL, in the same unit.
const ROW_COST: f64 = 2.0;

struct Window {
    /// A copy of PostgreSQL's path, which `add_path` may free.
    original: WindowAggPath,
    target: Ref<PathTarget>,
    /// WindowAgg's own cost per row.
    row_cost: f64,
    clause: Ref<WindowClause>,
    /// PARTITION BY, then ORDER BY.
    keys: Vec<Ref<SortGroupClause>>,
    partitioned: usize,
    pathkeys: NodeList,
    calls: Vec<Ref<WindowFunc>>,
    /// `None` if the window is left to WindowAgg.
    functions: Option<Vec<Function>>,
    conditions: Vec<NodeRef>,
}

/// The windows of one of PostgreSQL's paths from the bottom up, and whether it needs a full sort.
fn windows(root: Planner, mut path: Ref<Path>) -> Option<(Vec<Window>, bool)> {
    let (mut found, mut sorts, rel) = (Vec::new(), false, path.parent);
    let mut stops_early = may_stop_early(root);
    while path.parent == rel {
        let window = match path.view() {
            PathView::SortPath(sort) => {
                (path, sorts) = (field!(sort.subpath)?, true);
                continue;
            }
            PathView::IncrementalSortPath(sort) => {
                path = field!(sort.spath.subpath)?;
                continue;
            }
            PathView::WindowAggPath(window) => window,
            _ => return None,
        };
        let (clause, input) = (field!(window.winclause)?, field!(window.subpath)?);
        let keys: Vec<_> = items!(clause.partitionClause, SortGroupClause)
            .chain(items!(clause.orderClause, SortGroupClause))
            .collect();
        let mut calls = calls(path.target().expressions());
        calls.retain(|call| call.winref == clause.winref);
        let frame = Bound::of_frame(clause.frameOptions, [child!(clause.startOffset), child!(clause.endOffset)]);
        let conditions = run_conditions(window);
        stops_early |= !conditions.is_empty();
        let functions = frame.ok().and_then(|frame| {
            let vectorized = |call: &Ref<WindowFunc>| {
                let function = Function::of_call(*call).ok()?;
                // Arguments are evaluated for whole batches, and those of aggregates regardless of the frames.
                let is_aggregate = !matches!(function, Function::Value(_));
                let has_extra_rows = stops_early || is_aggregate && !Bound::includes_current_row(frame);
                (!has_extra_rows || !operand_can_fail(*call, &input.target().expressions())).then_some(function)
            };
            calls.iter().map(vectorized).collect()
        });
        found.push(Window {
            original: *window,
            target: path.target(),
            row_cost: (path.total_cost - input.total_cost) / path.rows.max(1.0),
            clause,
            partitioned: children!(clause.partitionClause).len(),
            pathkeys: root.pathkeys(NodeList::of(keys.iter().copied()), nodes!(root.processed_tlist)),
            keys,
            functions,
            calls,
            conditions,
        });
        path = input;
    }
    found.reverse();
    Some((found, sorts))
}

/// Whether a LIMIT, EXISTS or the statement's reader, such as SELECT INTO, may leave rows of this level unread.
fn may_stop_early(root: Planner) -> bool {
    let reads_all = |level: &Planner| level.query().hasAggs && level.query().groupClause.is_null();
    let parents = std::iter::successors(field!(root.parent_root), |&level| field!(level.parent_root));
    // A CTE is planned before the fraction of its parent is known.
    let mut levels = std::iter::once(root).chain(parents.take_while(|level| !reads_all(level)));
    levels.any(|level| {
        let has_unknown_reader =
            level.parent_root.is_null() && level.query().command() == Command::Select && !backend::is_in_simple_query();
        has_unknown_reader || level.tuple_fraction > 0.0 || !level.query().limitCount.is_null()
    })
}

/// Whether an argument or the FILTER of a call can raise an error. From 17 on, its run conditions are children too, and must not count.
fn operand_can_fail(call: Ref<WindowFunc>, inputs: &[NodeRef]) -> bool {
    children!(call.args).into_iter().chain(child!(call.aggfilter)).any(|operand| can_fail(operand, inputs))
}

/// `inputs` are computed below the window.
fn can_fail(node: NodeRef, inputs: &[NodeRef]) -> bool {
    !inputs.iter().any(|input| input.equals(node))
        && (infallible::can_fail(node) || node.any_child(&mut |operand| can_fail(operand, inputs)))
}

/// PostgreSQL restricts window functions to the leader, because processes could order peers differently. That does not matter if each
/// partition is computed once.
fn is_parallel_safe(root: Planner, expressions: impl Iterator<Item = NodeRef>) -> bool {
    fn as_plain_calls(node: NodeRef) -> NodeRef {
        let Some(call) = node.cast::<WindowFunc>() else { return node.map_children(&mut as_plain_calls) };
        let arguments: Vec<NodeRef> = children!(call.args).into_iter().chain(child!(call.aggfilter)).collect();
        crate::pg::node::build::call(call.winfnoid, call.wintype, &arguments)
    }
    root.is_parallel_safe(NodeList::of(expressions.map(as_plain_calls)).node())
}

/// For `UPPERREL_WINDOW`.
pub fn add_paths(root: Planner, input: PlannerRel, output: PlannerRel) {
    if !is_enabled(root) {
        return;
    }
    let originals: Vec<_> = output.paths().into_iter().filter_map(|path| windows(root, path)).collect();
    let Some((windows, top)) = originals.first().and_then(|(windows, _)| Some((windows, windows.last()?))) else {
        return;
    };
    // WindowAgg then stops reading at the first row that fails, which its cost does not show.
    let stops_early = top.partitioned == 0 && !top.conditions.is_empty() && originals.iter().any(|(_, sorts)| !sorts);
    let conditions: Vec<NodeRef> = windows.iter().flat_map(|window| window.conditions.clone()).collect();
    let all: Vec<NodeRef> = windows.iter().flat_map(|window| &window.calls).map(|call| call.node()).collect();
    let is_computed = |call: &Ref<WindowFunc>| all.iter().any(|known| known.equals(call.node()));
    let fit_batches = have_kinds(NodeList::of(all.iter().copied()));
    if stops_early
        || !fit_batches
        || all.iter().any(|call| call.is_volatile())
        || !calls(conditions.clone()).iter().all(is_computed)
    {
        return;
    }
    let offsets = windows
        .iter()
        .flat_map(|&Window { clause, .. }| [child!(clause.startOffset), child!(clause.endOffset)])
        .flatten();
    let expressions = output.paths()[0].target().expressions().into_iter().chain(conditions.clone()).chain(offsets);
    let may_hash = !row_order::observes_partition_order(root);
    let is_parallel = may_hash && input.consider_parallel && is_parallel_safe(root, expressions);
    let builder = Builder { root, rel: output, windows, conditions };
    for child in inputs(root, input.paths()) {
        [false, true]
            .into_iter()
            .filter(|hashes| may_hash || !hashes)
            .filter_map(|hashes| builder.build(child, hashes))
            .for_each(|path| offer(output, path));
    }
    for child in inputs(root, if is_parallel { input.partial_paths() } else { Vec::new() }) {
        if let Some((partial, gathered)) = builder.build(child, true).zip(builder.build(child, true)) {
            // The serial paths stay marked as parallel unsafe.
            set!(output, consider_parallel = true);
            offer(output, partial);
            offer(output, gather(root, output, gathered));
        }
    }
}

struct Builder<'a> {
    root: Planner,
    rel: PlannerRel,
    windows: &'a [Window],
    /// The run conditions. The outer query no longer checks them, so they filter the top window's rows.
    conditions: Vec<NodeRef>,
}

impl Builder<'_> {
    /// All windows above an input. With `hashes`, partitions come in no particular order.
    fn build(&self, input: Ref<Path>, hashes: bool) -> Option<Ref<Path>> {
        let (mut path, is_partial, mut limit) = (input, input.parallel_workers > 0, 0);
        for (index, window) in self.windows.iter().enumerate() {
            let keys = KeyPlan::find(window.keys.iter().copied(), path.target())?;
            let is_sorted = !is_partial && path.is_sorted_by(window.pathkeys);
            if !is_sorted && !Arrangement::of(path).is_some_and(|known| known.satisfies(&keys, window.partitioned)) {
                let rest = &self.windows[index..];
                let hashed = if hashes { hashed_keys(rest, &keys, path) } else { 0 };
                let (top, is_dense) = rank_limit(rest).unwrap_or_default();
                let plan = SortPlan {
                    keys: keys.clone(),
                    hashed,
                    group_keys: window.partitioned,
                    top,
                    is_dense,
                    ..SortPlan::default()
                };
                let pathkeys = if hashed == 0 { window.pathkeys } else { NodeList::EMPTY };
                (path, limit) = (path::sort(self.root, self.rel, path, plan, pathkeys, is_partial), top);
            }
            // `rn = 1` also stays in the outer query, whose estimate of it applies to all rows.
            let rows = if window.original.topwindow && limit == 1 { input.rows } else { path.rows };
            path = self.window_path(window, path, &keys, rows);
        }
        Some(path)
    }

    fn window_path(&self, window: &Window, input: Ref<Path>, keys: &[KeyPlan], rows: f64) -> Ref<Path> {
        let (original, parallel_safe) = (window.original, input.parallel_workers > 0);
        let Path { type_, pathtype, parent, pathtarget, .. } = original.path;
        if window.functions.is_none() {
            let total_cost = input.total_cost + input.rows * window.row_cost;
            let path = Path {
                type_,
                pathtype,
                parent,
                pathtarget,
                parallel_safe,
                parallel_aware: false,
                total_cost,
                ..*input
            };
            // SAFETY: the copy is well-formed, as its new input has the target of the old one.
            return unsafe {
                Ref::of(Ref::alloc(WindowAggPath { path, subpath: input.raw(), ..original }).raw().cast())
            };
        }
        let (private, expressions) = compile::encode(window.clause, keys, &window.calls);
        let computed = NodeList::of(window.calls.iter().copied());
        let filters = NodeList::of(self.conditions.iter().copied().filter(|_| original.topwindow));
        let unit = input.rows * costs::cpu_operator_cost();
        let functions = unit * window.calls.len() as f64 * FUNCTION_COST;
        // The outputs can have subplans.
        let outputs = rows * (window.target.cost.per_tuple - input.target().cost.per_tuple).max(0.0);
        let cost = [input_cost(self.root, input) + functions + outputs, unit * ROW_COST];
        let path = OperatorPlan { computed, expressions, filters }
            .path(&node::PATH_TYPE, self.rel, input, private, cost)
            .header();
        set!(path, pathtarget = window.target, parallel_safe = parallel_safe, rows = rows);
        path
    }
}

/// How many keys the first window's sort hashes, so that it serves the most windows.
fn hashed_keys(windows: &[Window], keys: &[KeyPlan], input: Ref<Path>) -> usize {
    let served = |hashed: &usize| {
        let arrangement = Arrangement { keys: keys.to_vec(), hashed: *hashed };
        let is_served = |window: &&Window| {
            KeyPlan::find(window.keys.iter().copied(), input.target())
                .is_some_and(|keys| arrangement.satisfies(&keys, window.partitioned))
        };
        windows.iter().take_while(is_served).count()
    };
    (1..=windows[0].partitioned).max_by_key(served).unwrap_or(0)
}

/// The highest rank that a run condition admits, and whether it is dense. `None` if the results of these windows depend on later rows.
fn rank_limit(windows: &[Window]) -> Option<(usize, bool)> {
    let first = windows.first()?;
    let only_ranks = |window: &Window| {
        let is_rank =
            |function: &Function| matches!(function, Function::Rank(Rank::RowNumber | Rank::Sparse | Rank::Dense));
        (window.partitioned, window.keys.len()) == (first.partitioned, first.keys.len())
            && window.keys.iter().zip(&first.keys).all(|(a, b)| a.node().equals(b.node()))
            && window.functions.as_ref().is_some_and(|functions| functions.iter().all(is_rank))
    };
    let limit = |condition: &NodeRef| {
        let (function, strategy, bound) = Strategy::of(*condition, |operand| Function::of_call(operand.cast()?).ok())?;
        let highest = integer(bound)?.saturating_sub((strategy == Strategy::Less).into());
        // Without ORDER BY, every row has rank 1.
        let is_selective = first.keys.len() > first.partitioned || function == Function::Rank(Rank::RowNumber);
        (is_selective && strategy <= Strategy::Equal && (1..1 << 31).contains(&highest))
            .then_some((highest as usize, function == Function::Rank(Rank::Dense)))
    };
    windows
        .iter()
        .flat_map(|window| &window.conditions)
        .filter_map(limit)
        .min()
        .filter(|_| windows.iter().all(only_ranks))
}

/// Why a WindowAgg is in the plan.
pub fn fallback_reason(plan: Ref<Plan>, _: Ref<PlannedStmt>) -> Option<&'static str> {
    let PlanView::WindowAgg(window) = plan.view() else { return None };
    let frame = Bound::of_frame(window.frameOptions, [child!(window.startOffset), child!(window.endOffset)]);
    let function = calls(children!(window.plan.targetlist)).into_iter().find_map(|call| Function::of_call(call).err());
    Some(function.or(frame.err()).unwrap_or(COSTS_MORE))
}
