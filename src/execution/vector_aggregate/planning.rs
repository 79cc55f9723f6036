//! Planner paths for VectorAggregate.

use super::dependence::all_depend;
use super::functions::arguments;
use super::group_count::group_count;
use super::grouping_sets::{Sets, as_below, names_above, renamed};
use super::key_types::is_key_equality;
use super::plan::{self, Grouping, Mode};
use super::shape::Shape;
use super::strategy::{Strategy, partition_bits};
use super::{metadata, node};
use crate::execution::batch_path::{
    any_source, batch_cost, can_project, driving_rel, output_of, produces_batches, string_cost, vectorizable,
};
use crate::execution::batch_source::reads_rows;
use crate::execution::custom_path::{
    BatchPath, BatchPathRef, PathType, Payload, PlanSource, child_columns, set_scan_columns,
};
use crate::execution::expression::returned_columns;
use crate::execution::settings;
use crate::pg::catalog::{BuiltinType, types};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{
    NodeList, NodeRef, Planner, PlannerRel, Ref, build, c_string, child, children, construct, costs, items, nodes,
    relids, scan_paths, set,
};
use crate::pg::pg_sys::{self, CustomScan, NodeTag, Oid, Path, PathTarget, PlannerInfo, RelOptInfo, SortGroupClause};
use crate::planner::row_order::paths as row_order;
use std::result::Result;

pub(super) static PATH_TYPE: PathType<AggregatePlan> = PathType::new(node::NAME, &node::SCAN_METHODS);

/// Adding a value to a group, or finding the group by a key, in units of `cpu_operator_cost`.
const VALUE_COST: f64 = 0.15;

/// Checking whether another process has the same group, in the same unit.
const GROUP_COST: f64 = 2.0;
/// Sending a group to another process and merging it there, in the same unit.
const EXCHANGE_COST: f64 = 4.0;
/// With more groups than this, rows bypass the table in serial plans too, so their exchange costs little more.
const MAX_EXCHANGED_GROUPS: f64 = 250_000.0;
/// Beyond this many groups, cache misses multiply [`VALUE_COST`] by up to [`CACHE_MISS_FACTOR`].
const CACHED_GROUPS: f64 = 4000.0;
const CACHE_MISS_FACTOR: f64 = 3.0;
/// Waiting for each other, in units of `cpu_tuple_cost`.
const BARRIER_COST: f64 = 1000.0;

/// Emitting one value of a group in a batch, in units of `cpu_operator_cost`.
const OUTPUT_COST: f64 = 0.3;
/// With this many input rows in batches, aggregating them row by row is never faster.
const MANY_ROWS: f64 = 10_000.0;

#[derive(Clone, Copy)]
pub(super) struct AggregatePlan {
    /// The conditions of HAVING.
    having: NodeList,
    mode: Mode,
    /// All output columns are keys, as in SELECT DISTINCT.
    keys_only: bool,
    /// The estimated number of groups before HAVING.
    groups: f64,
}

/// The aggregation of one query level.
struct Aggregation {
    root: Planner,
    output: PlannerRel,
    having: NodeList,
    groups: Vec<NodeRef>,
    /// Expressions that have to be computed: the output's and those of HAVING.
    wanted: Vec<NodeRef>,
    /// The output.
    target: Ref<PathTarget>,
    keys_only: bool,
    /// How many grouping sets there are, if there are any.
    sets: usize,
}

/// Adds a path that aggregates in batches, if all that the query's aggregation needs is vectorised.
///
/// # Safety
/// The arguments must be those of `create_upper_paths_hook` for `UPPERREL_GROUP_AGG`.
pub unsafe fn add_paths(
    root: *mut PlannerInfo,
    input: *mut RelOptInfo,
    output: *mut RelOptInfo,
    extra: *mut pg_sys::GroupPathExtraData,
) {
    // SAFETY: the hook's arguments outlive this call, and the planner's structures live until planning ends.
    let (root, input, output, extra) = unsafe { (Ref::of(root), Ref::of(input), Ref::of(output), Ref::new(extra)) };
    let Some(extra) = extra.filter(|_| settings::enable_vectorized_execution()) else { return };
    let query = root.query();
    if returns_states(root) || !uses_key_equality(root, nodes!(query.groupClause)) {
        return;
    }
    let (having, target) = (child!(extra.havingQual).map_or(NodeList::EMPTY, NodeRef::as_list), output.target());
    let wanted =
        nodes!(target.exprs).iter().chain(having.iter()).map(|expression| as_below(root, expression)).collect();
    let (groups, sets) = (group_expressions(root), nodes!(query.groupingSets).len());
    Aggregation { root, output, having, groups, wanted, target, keys_only: false, sets }.add(input);
}

/// Adds paths for SELECT DISTINCT, if all columns can be hashed.
///
/// # Safety
/// The arguments must be those of `create_upper_paths_hook` for `UPPERREL_DISTINCT`.
pub unsafe fn add_distinct_paths(root: *mut PlannerInfo, input: *mut RelOptInfo, output: *mut RelOptInfo) {
    // SAFETY: the hook's arguments live until planning ends.
    let (root, input, output) = unsafe { (Ref::of(root), Ref::of(input), Ref::of(output)) };
    let query = root.query();
    // Grouping sets can give equal expressions different values.
    let has_sets = !query.groupingSets.is_null();
    if !settings::enable_vectorized_execution()
        || query.hasDistinctOn
        || has_sets
        || !uses_key_equality(root, nodes!(query.distinctClause))
    {
        return;
    }
    let Some((child, _)) = any_source(nodes!(input.pathlist)) else { return };
    let (groups, wanted, having) = (distinct_expressions(root), Vec::new(), NodeList::EMPTY);
    Aggregation { root, output, having, groups, wanted, target: child.target(), keys_only: true, sets: 0 }.add(input);
}

/// A path that groups the rows of `child` by the query's keys, but computes other aggregates than the query's own.
pub fn custom_aggregation(
    root: Planner,
    output: PlannerRel,
    child: Ref<Path>,
    target: Ref<PathTarget>,
    having: NodeList,
) -> Option<Ref<Path>> {
    let query = root.query();
    if !uses_key_equality(root, nodes!(query.groupClause)) {
        return None;
    }
    let wanted = nodes!(target.exprs).iter().chain(having.iter()).collect();
    let groups = group_expressions(root);
    let aggregation = Aggregation { root, output, having, groups, wanted, target, keys_only: false, sets: 0 };
    let grouping = aggregation.grouping(child).ok()?;
    Some(aggregation.path(child, batch_cost(child), &grouping, Mode::Whole, target).header())
}

fn group_expressions(root: Planner) -> Vec<NodeRef> {
    nodes!(root.processed_tlist)
        .values_for(root.group_clauses())
        .iter()
        .map(|expression| as_below(root, expression))
        .collect()
}

impl Aggregation {
    /// Adds the paths that there are above those of a relation.
    fn add(&self, input: PlannerRel) {
        let root = self.root;
        let keys = if self.keys_only { nodes!(root.distinct_pathkeys) } else { nodes!(root.group_pathkeys) };
        if row_order::observes_sorted_groups(root, input, keys) {
            return;
        }
        if let Some((child, cost)) = any_source(nodes!(input.pathlist))
            && let Ok(grouping) = self.grouping(child)
        {
            let path = if self.sets > 0 && Strategy::new(self.root, &grouping.calls).has_partial_states() {
                self.path_of_sets(child, cost, &grouping)
            } else {
                self.path(child, cost, &grouping, Mode::Whole, self.target)
            };
            let path = path.header();
            self.drop_costlier_sorted(path);
            self.drop_row_aggregations(child);
            self.output.add_path(path);
        }
        if self.output.consider_parallel
            && !row_order::keeps_order_of(root, input)
            && let Some((child, cost)) = any_source(nodes!(input.partial_pathlist))
            && let Ok(grouping) = self.grouping(child)
        {
            let has_partial_states = Strategy::new(self.root, &grouping.calls).has_partial_states();
            // A final node would lack the columns that DISTINCT does not compare.
            let has_extra_columns = self.keys_only && self.target.expressions().len() > self.groups.len();
            if has_partial_states && !has_extra_columns {
                self.add_parallel_path(child, cost, &grouping);
            }
            if !has_partial_states || !grouping.keys.is_empty() && self.sets == 0 {
                self.add_parallel_aware_paths(child, cost, &grouping);
            }
        }
    }

    /// Removes sorted paths that cost no less than ours plus a sort of its groups. If the shared input dominates, `add_path` considers the
    /// costs equal and prefers the sorted path, which reads rows and suffers more from an underestimate.
    fn drop_costlier_sorted(&self, ours: Ref<Path>) {
        let (output, groups) = (self.output, ours.rows.max(2.0));
        // Estimates of grouping sets are far too high, since their keys are usually hierarchical.
        let sort = if self.sets > 0 { 0.0 } else { groups * (groups.log2() * 2.0 + 1.0) * costs::cpu_operator_cost() };
        // A LIMIT may need a path with a low startup cost.
        let is_worse = |path: Ref<Path>| {
            path.total_cost >= ours.total_cost + sort
                && !path.pathkeys.is_null()
                && (self.sets > 0 || path.startup_cost >= ours.startup_cost * 0.99)
        };
        set!(output, pathlist = scan_paths::without(nodes!(output.pathlist), is_worse));
    }

    /// Removes PostgreSQL's aggregations that have no cheaper input than ours. They could otherwise win only because
    /// PostgreSQL charges less for string functions, or because a costly input hides the difference.
    fn drop_row_aggregations(&self, child: Ref<Path>) {
        // The estimate of a join may be far too low.
        if child.rows.max(driving_rel(child).rows) < MANY_ROWS
            || !(produces_batches(child) || child.pathtype == NodeTag::T_CteScan)
        {
            return;
        }
        let (output, input) = (
            self.output,
            child.total_cost + if child.parallel_workers > 0 { costs::parallel_setup_cost() } else { 0.0 },
        );
        let is_worse = |path: Ref<Path>| path.pathtype == NodeTag::T_Agg && path.startup_cost >= input;
        set!(output, pathlist = scan_paths::without(nodes!(output.pathlist), is_worse));
    }

    /// Derives the output from a child's columns.
    fn grouping(&self, child: Ref<Path>) -> Result<Grouping, &'static str> {
        let columns = output_of(child).to_vec();
        let found = Grouping::find(&columns, &self.groups, &self.wanted)?;
        // Without keys there is a group also of no rows.
        if found.keys.is_empty() && (self.keys_only || !self.groups.is_empty()) {
            return Err("no grouping keys");
        }
        let others: Vec<NodeRef> =
            found.keys.iter().map(|key| columns[*key]).filter(|key| !self.is_group(*key)).collect();
        if !others.is_empty() && !all_depend(self.root, &others) {
            return Err("ungrouped columns in an expression evaluated after ORDER BY and LIMIT");
        }
        if self.sets > 0 {
            Sets::find(self.root, &found, &columns, &self.groups)?;
            if self.wanted.iter().any(|node| !self.is_group(*node) && node.has_subplans()) {
                return Err("a subquery with grouping sets");
            }
        } else if !found.grouping_calls.is_empty() {
            return Err("GROUPING without grouping sets");
        }
        Ok(found)
    }

    fn is_group(&self, expression: NodeRef) -> bool {
        self.groups.iter().any(|group| group.equals(expression))
    }

    /// The estimated number of groups in `rows` input rows.
    fn group_count(&self, rows: f64) -> f64 {
        if self.groups.is_empty() {
            return 1.0;
        }
        group_count(self.root, &self.groups, rows)
    }

    /// The cost of the expressions that have subqueries, except those that the child computes.
    fn subquery_cost(&self, expressions: NodeList, child: Ref<Path>) -> pg_sys::QualCost {
        let is_costly =
            |node: &NodeRef| node.has_subplans() && !output_of(child).iter().any(|column| column.equals(*node));
        self.root.list_cost(NodeList::of(expressions.iter().filter(is_costly)))
    }

    /// A path above a child, reading which costs `cost`.
    fn path(
        &self,
        child: Ref<Path>,
        cost: f64,
        grouping: &Grouping,
        mode: Mode,
        target: Ref<PathTarget>,
    ) -> Ref<BatchPath<AggregatePlan>> {
        let groups = self.group_count(child.rows);
        let calls = grouping.calls.len();
        let having = if mode == Mode::Partial { NodeList::EMPTY } else { self.having };
        // PostgreSQL has estimated what HAVING leaves, and groups by the values of each expression alone.
        let known = self.output.paths().first().map(|path| path.rows);
        let known = known.map(|known| if self.sets == 0 { known.min(groups) } else { known });
        let misses = (groups / CACHED_GROUPS).clamp(1.0, CACHE_MISS_FACTOR) - 1.0;
        let misses = if misses > 0.0 { misses * (1.0 - self.clustering(child)) } else { 0.0 };
        let values = (grouping.keys.len() * 2 + calls) as f64 * (1.0 + misses);
        let rows = known.filter(|_| mode != Mode::Partial).unwrap_or(groups);
        let sets = if mode != Mode::Partial { self.sets.max(1) as f64 } else { 1.0 };
        let (unit, row_cost) = (costs::cpu_operator_cost(), Strategy::new(self.root, &grouping.calls).row_cost);
        let mut startup = cost + child.rows * sets * (values * VALUE_COST + row_cost) * unit;
        if mode != Mode::Final {
            let arguments: f64 = grouping.calls.iter().map(|&call| string_cost(nodes!(call.args))).sum();
            startup += child.rows * (arguments + string_cost(output_of(child)));
        }
        if self.groups.is_empty() && self.sets == 0 && child.rows >= MANY_ROWS {
            startup *= metadata::share_to_read(self.root, child, &grouping.calls);
        }
        let output = costs::cpu_tuple_cost() + unit * (calls + having.len()) as f64;
        let [conditions, projection] = [having, nodes!(target.exprs)].map(|list| self.subquery_cost(list, child));
        startup += conditions.startup + projection.startup;
        let path =
            PATH_TYPE.create(self.output, &[child], AggregatePlan { having, mode, keys_only: self.keys_only, groups });
        set!(
            path.header(),
            pathtarget = target,
            parallel_workers = if mode == Mode::Partial { child.parallel_workers } else { 0 },
            rows = rows,
            startup_cost = startup,
            total_cost = startup + groups * (output + conditions.per_tuple) + rows * projection.per_tuple
        );
        set!(
            path,
            batch_cost = startup + groups * calls as f64 * OUTPUT_COST * unit,
            batches = can_project(having),
            target = vectorizable(target)
        );
        path
    }

    /// A path that groups by all keys, and the groups by sets of them.
    fn path_of_sets(&self, child: Ref<Path>, cost: f64, grouping: &Grouping) -> Ref<BatchPath<AggregatePlan>> {
        let groups =
            self.path(child, cost, grouping, Mode::Partial, partial_target(self.root, child, grouping)).header();
        self.path(groups, groups.total_cost, grouping, Mode::Final, self.target)
    }

    /// Adds a path that combines the partial aggregates of workers.
    fn add_parallel_path(&self, child: Ref<Path>, cost: f64, grouping: &Grouping) {
        let target = partial_target(self.root, child, grouping);
        let partial = self.path(child, cost, grouping, Mode::Partial, target).header();
        let rows = partial.rows * f64::from(partial.parallel_workers.max(1) + 1);
        let gather = self.root.gather(self.output, partial, target, Some(rows));
        let path = self.path(gather, gather.total_cost, grouping, Mode::Final, self.target);
        self.drop_row_aggregations(child);
        self.output.add_path(path.header());
    }

    /// Adds paths in which each process emits a share of the groups.
    fn add_parallel_aware_paths(&self, child: Ref<Path>, cost: f64, grouping: &Grouping) {
        let own = self.path(child, cost, grouping, Mode::Whole, self.target);
        let path = own.header();
        let all = child.rel().rows;
        let share = if all > 0.0 { (child.rows / all).min(1.0) } else { 1.0 };
        // Partitioned input needs no further exchange.
        let is_partitioned =
            Strategy::new(self.root, &grouping.calls).is_partitioned(self.group_count(child.rows), self.sets);
        let common = if is_partitioned { 0.0 } else { 1.0 - self.clustering(child) };
        let each = (GROUP_COST + common * EXCHANGE_COST) * costs::cpu_operator_cost();
        let exchange =
            BARRIER_COST * costs::cpu_tuple_cost() + self.group_count(child.rows).min(MAX_EXCHANGED_GROUPS) * each;
        let Path { rows, startup_cost, total_cost, .. } = *path;
        set!(
            path,
            rows = costs::clamp_rows(rows * share),
            parallel_aware = true,
            parallel_workers = child.parallel_workers,
            total_cost = startup_cost + exchange + (total_cost - startup_cost) * share,
            startup_cost = startup_cost + exchange
        );
        set!(own, batch_cost = own.batch_cost + exchange);
        // `add_partial_path` may free its argument, so Gather gets a path of its own.
        self.output.add_partial_path(own.duplicate().header());
        let gather = self.root.gather(self.output, path, self.target, Some(rows));
        self.drop_row_aggregations(child);
        self.output.add_path(gather);
    }

    /// How clustered the input is by group, from 0 to 1: the highest correlation of a key of the driving table.
    fn clustering(&self, child: Ref<Path>) -> f64 {
        let table = driving_rel(child);
        let columns = self
            .groups
            .iter()
            .filter(|group| group.as_var().is_some_and(|var| relids!(table.relids).contains(var.varno)));
        columns.map(|column| self.root.clustering(*column)).fold(0.0, f64::max)
    }
}

/// The target of a partial aggregation: the keys, and each aggregate's state as `bytea`.
fn partial_target(root: Planner, child: Ref<Path>, grouping: &Grouping) -> Ref<PathTarget> {
    let keys = grouping.keys.iter().filter_map(|key| output_of(child).get(*key));
    let states = grouping.calls.iter().map(|call| {
        let partial = call.shallow_copy();
        set!(
            partial,
            aggsplit = pg_sys::AggSplit::AGGSPLIT_INITIAL_SERIAL,
            aggtype = BuiltinType::Bytea.oid(),
            aggcollid = Oid::INVALID
        );
        partial.node()
    });
    root.target(keys.chain(states).map(|column| (column, 0)))
}

impl Payload for AggregatePlan {
    fn plan(self, scan: Ref<CustomScan>, PlanSource { root, path, .. }: PlanSource) {
        let Self { having, mode, keys_only, groups: group_count } = self;
        let (columns, targets) = (child_columns(scan, 0), nodes!(scan.scan.plan.targetlist));
        // Without targets, a projection above will supply them.
        let mut wanted =
            if targets.is_empty() { output_of(path.as_path()).to_vec() } else { targets.values().collect() };
        wanted.extend(having.iter());
        let below: Vec<NodeRef> = wanted.iter().map(|expression| as_below(root, *expression)).collect();
        // The output of a partial aggregation consists of its keys and states.
        let (groups, below) = match mode {
            _ if keys_only => (distinct_expressions(root), Vec::new()),
            Mode::Partial => (Vec::new(), below),
            _ => (group_expressions(root), below),
        };
        let unplanned = |reason| OrochiError::Internal(format!("could not create VectorAggregate plan: {reason}"));
        let mut grouping = Grouping::find(&columns, &groups, &below).map_err(unplanned).or_raise();
        let sets = match mode {
            Mode::Final | Mode::Whole if !keys_only => {
                Sets::find(root, &grouping, &columns, &groups).map_err(unplanned).or_raise()
            }
            _ => Sets::default(),
        };
        let inputs =
            Vec::from_iter(columns.iter().copied().chain(grouping.grouping_calls.iter().map(|call| call.node())));
        let mut names = names_above(root, &inputs, &wanted);
        grouping.grouping_calls = names.split_off(columns.len()).into_iter().filter_map(NodeRef::cast).collect();
        let (strategy, rows) =
            (Strategy::new(root, &grouping.calls), scan.child(0).map_or(0.0, |child| child.plan_rows));
        let shape = Shape {
            mode,
            batches: path.child(0).is_some_and(produces_batches),
            is_partitioned: strategy.is_partitioned(group_count, sets.sets.len()),
            partition_bits: partition_bits(rows),
            bitmap_counts: strategy.bitmap_counts(group_count, rows),
            first_elements: strategy.first_elements,
            sets: sets.sets,
            grouping_calls: sets.grouping_calls,
            ..Shape::default()
        };
        set!(scan, scan.plan.qual = having);
        fill(scan, &names, &grouping, shape);
        if let Some(arguments) = child!(scan.custom_exprs)
            && names.iter().zip(&columns).any(|(name, column)| !name.is(*column))
        {
            set!(scan, custom_exprs = renamed(arguments, &columns, &names).copy().as_list());
        }
    }
}

/// Sets the lists that describe the aggregation.
fn fill(scan: Ref<CustomScan>, columns: &[NodeRef], grouping: &Grouping, mut shape: Shape) {
    let calls =
        grouping.calls.iter().map(|call| call.node()).chain(grouping.grouping_calls.iter().map(|call| call.node()));
    set_scan_columns(scan, columns.iter().copied().chain(calls));
    let mut expressions: Vec<NodeRef> = Vec::new();
    for call in &grouping.calls {
        if shape.mode == Mode::Final {
            shape.calls.push([plan::state_column(columns, *call), None]);
            continue;
        }
        let mut append = |nodes: &[NodeRef]| {
            expressions.extend(nodes);
            (!nodes.is_empty()).then(|| expressions.len() - nodes.len())
        };
        let call = *call;
        shape.calls.push([
            append(
                &[counted_presence(scan, call).unwrap_or_else(|| arguments(call)), children!(call.aggdirectargs)]
                    .concat(),
            ),
            append(child!(call.aggfilter).as_slice()),
        ]);
    }

    (shape.columns, shape.keys) = (columns.len(), grouping.keys.clone());
    set!(scan, custom_exprs = NodeList::of(expressions).copy(), custom_private = shape.encode());
}

/// An argument for `count(column)` that leaves a heap's column TOASTed.
fn counted_presence(scan: Ref<CustomScan>, call: Ref<pg_sys::Aggref>) -> Option<Vec<NodeRef>> {
    scan.child(0).filter(|child| reads_rows(*child))?;
    let is_plain =
        call.aggfnoid.to_u32() == pg_sys::F_COUNT_ANY && call.aggdistinct.is_null() && call.aggorder.is_null();
    let value = arguments(call).first().copied().filter(|value| is_plain && !returned_columns(*value).is_empty())?;
    let type_oid = value.result_type();
    // Numerics are small.
    (types::TypeLayout::of(type_oid).len == -1 && !types::is_row(type_oid) && !BuiltinType::Numeric.is(type_oid))
        .then(|| vec![construct::or([construct::is_not_null(value), build::null(BuiltinType::Bool.oid())])])
}

/// The value behind an argument from [`counted_presence`].
pub(super) fn counted_value(argument: NodeRef) -> Option<NodeRef> {
    let either = argument.as_bool_expr().filter(|either| either.is_or())?;
    let [test, otherwise] = nodes!(either.args).pair()?;
    otherwise.as_const().filter(|constant| constant.constisnull)?;
    let test = test.cast::<pg_sys::NullTest>().filter(|test| !test.tests_for_null() && !test.argisrow)?;
    child!(test.arg)
}

/// Whether GROUP BY or DISTINCT compares all keys with their default equality.
fn uses_key_equality(root: Planner, clauses: NodeList) -> bool {
    let keys = nodes!(root.processed_tlist).values_for(clauses);
    clauses.items::<SortGroupClause>().zip(keys.iter()).all(|(clause, key)| is_key_equality(clause.eqop, key))
}

/// Whether a coordinator has asked for PostgreSQL's transition states, which it marks with empty column names.
fn returns_states(root: Planner) -> bool {
    items!(root.processed_tlist, TargetEntry)
        .any(|entry| c_string!(entry.resname) == Some(c"") && entry.value().without_relabeling().as_aggref().is_some())
}

/// The keys of SELECT DISTINCT. Its input may also have columns that only a window or GROUP BY needed.
fn distinct_expressions(root: Planner) -> Vec<NodeRef> {
    let query = root.query();
    nodes!(root.processed_tlist).values_for(nodes!(query.distinctClause)).to_vec()
}
