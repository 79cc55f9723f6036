//! Aggregate pushdown. Groups by the distribution column are complete on their nodes. For other groups each node computes partial
//! aggregates and the coordinator combines them, as a parallel query's leader does. If that leaves the coordinator many rows, nodes
//! repartition them first. SELECT DISTINCT is a grouping without aggregates.

use super::batch_transfer::Transfer;
use super::exchange_aggregate::{Key, Repartition};
use super::path::{self, Chosen, Scan, ScanPath};
use super::predicate_pushdown::Deparser;
use super::relation::{Annotation, KeyColumn, KeyGrouping, ShippedRel};
use super::select::{self, Select};
use super::two_stage::TwoStages;
use super::{estimate, join_inputs, limit_pushdown, partial_aggregates};
use crate::cluster::executor::read::combine_aggregates;
use crate::cluster::executor::remote_query::{ColumnFormat, RemoteQuery};
use crate::execution::vector_aggregate::all_depend;
use crate::execution::vector_aggregate::planning::custom_aggregation;
use crate::pg::OidExt;
use crate::pg::catalog::{statistic, types};
use crate::pg::node::{Nil, NodeList, NodeRef, Planner, PlannerRel, Ref, View, children, copy_with, field, nodes};
use crate::pg::pg_sys::{AggSplit, Cost, Path, PathTarget, SortGroupClause, UpperRelationKind};
use std::rc::Rc;

/// Below this cost, planning a query takes a node longer than executing it.
const CACHED_BELOW: Cost = 1000.0;

#[derive(Clone)]
struct Aggregation {
    root: Planner,
    input: Rc<ShippedRel>,
    output: PlannerRel,
    target: Ref<PathTarget>,
    keys: Vec<Key>,
    having: Vec<NodeRef>,
    is_repartitioned: bool,
}

/// What expressions over groups need besides the keys.
#[derive(Default)]
struct AggregateInputs {
    /// Columns that depend on the keys.
    columns: Vec<NodeRef>,
    calls: Vec<NodeRef>,
}

pub fn add_group_paths(root: Planner, input: PlannerRel, output: PlannerRel) {
    let Some(input) = sharded_input(root, input) else { return };
    let (query, keys) = (root.query(), keys_of(root.group_clauses(), nodes!(root.processed_tlist)));
    if query.groupingSets.is_null() && query.groupClause.is_null() == keys.is_empty() {
        Aggregation {
            root,
            input,
            output,
            target: output.target(),
            keys,
            having: children!(query.havingQual),
            is_repartitioned: false,
        }
        .add_paths();
    }
}

pub fn add_distinct_paths(root: Planner, input: PlannerRel, output: PlannerRel) {
    let query = root.query();
    if !query.hasDistinctOn
        && let Some(input) = sharded_input(root, input)
        && let Some(target) = root.upper_target(UpperRelationKind::UPPERREL_DISTINCT)
    {
        let keys = keys_of(nodes!(query.distinctClause), nodes!(root.processed_tlist));
        Aggregation { root, input, output, target, keys, having: Vec::new(), is_repartitioned: false }.add_paths();
    }
}

fn sharded_input(root: Planner, rel: PlannerRel) -> Option<Rc<ShippedRel>> {
    join_inputs::aggregated(root, rel)
        .filter(|input| !input.is_replicated() && !root.query().hasTargetSRFs && !input.rel.is_dummy())
}

fn keys_of(clauses: NodeList, targets: NodeList) -> Vec<Key> {
    let keys = clauses.items::<SortGroupClause>().zip(targets.values_for(clauses).iter());
    keys.map(|(clause, value)| Key { value, equality: clause.eqop }).collect()
}

/// The arguments that all calls with DISTINCT have in common.
fn common_distinct_keys(calls: &[NodeRef]) -> Vec<Key> {
    let calls = calls.iter().filter_map(|call| call.as_aggref()).filter(|call| !call.aggdistinct.is_null());
    let intersect = |common: Vec<Key>, own: Vec<Key>| {
        common.into_iter().filter(|key| own.iter().any(|other| key.equals(*other))).collect()
    };
    calls.map(|call| keys_of(nodes!(call.aggdistinct), nodes!(call.args))).reduce(intersect).unwrap_or_default()
}

impl Aggregation {
    fn add_paths(&self) {
        // `ORDER BY ... USING` can select another equality, which the remote GROUP BY would not have.
        let is_default = |key: &Key| key.equality == types::equality_operator(key.value.result_type());
        let Some(inputs) = self.required_inputs(&self.having).filter(|_| self.keys.iter().all(is_default)) else {
            return;
        };
        if let Some(column) = self.distribution_column(&self.keys)
            && let Some(path) = self.complete_groups(&inputs, Some(column), self.input.inputs.is_empty())
        {
            return self.output.add_path(path);
        }
        let distinct_keys = common_distinct_keys(&inputs.calls);
        let is_disjoint = self.distribution_column(&distinct_keys).is_some();
        let partial = self.partial_groups(&inputs, is_disjoint);
        let stages = self.two_stages(&inputs).filter(|_| partial.is_some());
        let batched = stages.as_ref().and_then(|stages| self.batched_groups(&inputs, stages));
        let repartitioned = match partial {
            // PostgreSQL assumes as many days as there are timestamps, unless the expression has statistics.
            Some(_) => {
                let mut known = self.key_values();
                known.retain(|key| statistic::exist_for(self.root, *key));
                self.repartitioned_paths(&inputs, &[], self.partial_rows(&known), stages)
            }
            None => self.repartitioned_paths(&inputs, &distinct_keys, self.input.rel.rows, None),
        };
        batched.or(partial).into_iter().chain(repartitioned).for_each(|path| self.output.add_path(path));
    }

    /// By a key of the groups, and by one of `distinct_keys`. Without them, the coordinator gets `fetched` rows.
    /// With `stages`, these are partial groups, and nodes may send each other those instead of their rows.
    fn repartitioned_paths(
        &self,
        inputs: &AggregateInputs,
        distinct_keys: &[Key],
        fetched: f64,
        stages: Option<TwoStages>,
    ) -> Vec<Ref<Path>> {
        let keys = [self.key_values(), inputs.columns.clone()].concat();
        let Some(repartition) = Repartition::new(self.root, &self.input, &keys, &inputs.calls, fetched, stages) else {
            return Vec::new();
        };
        let by = |keys: &[Key]| {
            Some(Self { input: repartition.by(keys, self.output)?, is_repartitioned: true, ..self.clone() })
        };
        let complete = by(&self.keys).and_then(|it| it.complete_groups(inputs, None, self.input.inputs.is_empty()));
        complete.into_iter().chain(by(distinct_keys).and_then(|it| it.partial_groups(inputs, true))).collect()
    }

    fn distribution_column(&self, keys: &[Key]) -> Option<KeyColumn> {
        self.input.sharding.as_ref()?.keys.iter().copied().find(|column| {
            keys.iter().any(|key| column.is(key.value) && column.key.is_equality(key.equality, key.value.collation()))
        })
    }

    fn key_values(&self) -> Vec<NodeRef> {
        self.keys.iter().map(|key| key.value).collect()
    }

    /// Of the input rows on one node.
    fn fraction(&self) -> f64 {
        if self.input.is_empty_locally() { 1.0 } else { self.input.local_fraction() }
    }

    /// On one node.
    fn cost(&self) -> Cost {
        self.input.local_batch_cost() + estimate::operator_cost(self.input.rel.rows * self.fraction())
    }

    /// The groups of all nodes together.
    fn partial_rows(&self, keys: &[NodeRef]) -> f64 {
        let (rows, fraction) = (self.input.rel.rows, self.fraction());
        (self.root.group_count(keys, rows * fraction) / fraction.max(1e-3)).min(rows)
    }

    /// `is_embeddable` says that an outer query may make the grouping a part of its own remote statement. Its plan cannot have the
    /// inputs of joins in this query as its children.
    fn complete_groups(
        &self,
        inputs: &AggregateInputs,
        distribution_column: Option<KeyColumn>,
        is_embeddable: bool,
    ) -> Option<Ref<Path>> {
        let Self { root, output, target, .. } = *self;
        if !all_depend(root, &inputs.columns) {
            return None;
        }
        let keys = [self.key_values(), inputs.columns.clone()].concat();
        let outputs = [keys.clone(), self.required_inputs(&[])?.calls].concat();
        let (input, having) = (self.input.clone(), self.having.clone());
        let grouping = KeyGrouping { root, input, keys, having, distribution_column, cost: self.cost() };
        let query = select::of_groups(&grouping, &outputs, Vec::new())?;
        if is_embeddable {
            Annotation::Grouped(Rc::new(grouping)).attach(output);
        }
        let rows = root.group_count(&self.key_values(), self.input.rel.rows) * root.selectivity(self.having.clone());
        let is_limited = || limit_pushdown::of_groups(root, &mut Deparser::of(root, &self.input)).is_some();
        let fetched = match root.tuple_fraction {
            count if count >= 1.0 && is_limited() => rows.min(count * self.input.node_count()),
            fraction if fraction > 0.0 && is_limited() => rows * fraction,
            _ => rows,
        };
        let columns = root.target(outputs.into_iter().map(|output| (output, 0)));
        let batched = self.transfer(columns, rows, fetched).path(self.planner_of(query.clone()));
        let groups = batched.unwrap_or_else(|| self.scan(columns, rows, fetched, query));
        Some(root.projection(output, groups, target))
    }

    /// `is_disjoint` says that there are aggregates with DISTINCT, and that each of their values is on only one node.
    fn partial_groups(&self, inputs: &AggregateInputs, is_disjoint: bool) -> Option<Ref<Path>> {
        let Self { root, output, .. } = *self;
        let calls: Vec<_> = inputs.calls.iter().filter_map(|call| call.as_aggref()).collect();
        let can_split = match is_disjoint {
            true => calls.iter().copied().all(partial_aggregates::is_combinable),
            false => {
                (root.query().is_grouped() || root.hasHavingQual) && !root.hasNonPartialAggs && !root.hasNonSerialAggs
            }
        };
        if !can_split || !root.group_keys().iter().all(|(clause, _)| clause.hashable) {
            return None;
        }
        let (values, columns) = (self.key_values(), inputs.columns.clone());
        let mut select = Select::new(root, &self.input);
        let keys = select.deparser.deparse_outputs(&[&values[..], &columns].concat())?;
        let (states, marker) = partial_aggregates::deparse(&calls, &mut select.deparser)?;
        let tail = select::group_by(1..=keys.len()) + &marker;
        let query =
            select.finish(keys.into_iter().map(|key| (key, ColumnFormat::Value)).chain(states).collect(), &tail)?;

        let keys = root.group_keys().into_iter().map(|(clause, key)| (key, clause.tleSortGroupRef));
        let calls = inputs.calls.iter().filter_map(|call| without_distinct(*call).as_aggref());
        let others = columns.iter().copied().chain(calls.map(partial_aggregates::state_of)).map(|column| (column, 0));
        let rows = self.partial_rows(&values);
        let states = self.scan(root.target(keys.chain(others)), rows, rows, query);
        let having = NodeList::of(self.having.iter().copied().map(without_distinct));
        let groups = root.group_count(&values, self.input.rel.rows);
        let finalize = |rel| root.hash_aggregation(rel, states, AggSplit::AGGSPLIT_FINAL_DESERIAL, having, groups);
        if !is_disjoint {
            return Some(finalize(output));
        }
        let outputs = [values, columns, self.required_inputs(&[])?.calls].concat();
        let combined = root.target(outputs.iter().map(|output| (without_distinct(*output), 0)));
        let declared = root.target(outputs.into_iter().map(|output| (output, 0)));
        let path = combine_aggregates::path(output, finalize(copy_with!(output, reltarget = combined)), declared);
        Some(root.projection(output, path, self.target))
    }

    /// `None` for SELECT DISTINCT, and unless the calls have two stages.
    fn two_stages(&self, inputs: &AggregateInputs) -> Option<TwoStages> {
        let has_keys = self.keys.iter().any(|key| key.value.has_columns());
        let is_grouping = self.output.is_upper() && self.target == self.output.target();
        (has_keys && is_grouping && all_depend(self.root, &inputs.columns)).then(|| TwoStages::of(&inputs.calls))?
    }

    /// Like [`Self::partial_groups`], but the groups arrive in batches, and VectorAggregate combines them.
    fn batched_groups(&self, inputs: &AggregateInputs, stages: &TwoStages) -> Option<Ref<Path>> {
        let Self { root, output, .. } = *self;
        let keys = [self.key_values(), inputs.columns.clone()].concat();
        let sent = [keys.clone(), stages.partials.clone()].concat();
        let rows = self.partial_rows(&self.key_values());
        let transfer = self.transfer(root.target(sent.iter().map(|column| (*column, 0))), rows, rows);
        if !transfer.is_possible() {
            return None;
        }
        let mut select = Select::new(root, &self.input);
        let items = select.deparser.deparse_outputs(&sent)?;
        let items = items.into_iter().map(|item| (item, ColumnFormat::Value)).collect();
        let query = select.finish(items, &select::group_by(1..=keys.len()))?;
        let partial = transfer.path(self.planner_of(query))?;

        let outputs = [keys, self.required_inputs(&[])?.calls].concat();
        let combined = root.target(outputs.iter().map(|output| (stages.combine(*output), 0)));
        let having = NodeList::of(self.having.iter().map(|condition| stages.combine(*condition)));
        let groups = custom_aggregation(root, output, partial, combined, having)?;
        let declared = root.target(outputs.into_iter().map(|output| (output, 0)));
        Some(root.projection(output, combine_aggregates::path(output, groups, declared), self.target))
    }

    fn transfer(&self, target: Ref<PathTarget>, rows: f64, sent: f64) -> Transfer<'_> {
        let cost = self.cost() + self.input.exchange_cost();
        Transfer {
            root: self.root,
            rel: self.output,
            input: &self.input,
            target,
            rows: rows.round().max(1.0),
            sent,
            cost,
        }
    }

    /// Completes the plan of a scan that sends `query`.
    fn planner_of(&self, query: RemoteQuery) -> impl Fn(Chosen) -> Scan + 'static {
        let input = self.input.clone();
        move |chosen| {
            input.keep_privilege_checks();
            Scan { query: query.clone(), columns: Some(chosen.outputs), filter: Vec::new() }
        }
    }

    /// Those of the output and of `more`. `None` if nodes cannot provide them.
    fn required_inputs(&self, more: &[NodeRef]) -> Option<AggregateInputs> {
        let mut found = AggregateInputs::default();
        let is_complete =
            self.target.expressions().iter().chain(more).all(|expression| self.collect(*expression, &mut found));
        let is_hashable = |column: &NodeRef| types::hash_function(column.result_type()).is_valid();
        (is_complete && found.columns.iter().all(is_hashable)).then_some(found)
    }

    fn collect(&self, node: NodeRef, found: &mut AggregateInputs) -> bool {
        match node.view() {
            _ if self.keys.iter().any(|key| key.value.equals(node)) => {}
            View::Var(_) => _ = node.intern(&mut found.columns),
            View::Aggref(_) => _ = node.intern(&mut found.calls),
            View::GroupingFunc(_) | View::PlaceHolderVar(_) => return false,
            _ => return !node.any_child(&mut |child| !self.collect(child, found)),
        }
        true
    }

    /// A limit may leave fewer rows to be `fetched`.
    fn scan(&self, target: Ref<PathTarget>, rows: f64, fetched: f64, mut query: RemoteQuery) -> Ref<Path> {
        let (input, rel, rows) = (self.input.clone(), self.input.rel, rows.round().max(1.0));
        query.includes_coordinator = true;
        query.is_cached |= self.cost() < CACHED_BELOW;
        let round_trip = if query.has_single_key() { estimate::lookup_cost() } else { estimate::fan_out_cost() };
        let mut cost = self.cost()
            + input.exchange_cost()
            + round_trip
            + estimate::transfer_cost(fetched.max(1.0) * (1.0 - self.fraction()).max(0.5));
        // Fetching groups is never slower than fetching their rows.
        let is_pushed_down = match input.inputs.is_empty() {
            _ if self.is_repartitioned => false,
            true => rel.paths().into_iter().any(path::is_distributed),
            false => field!(rel.cheapest_total_path).is_some_and(path::is_distributed),
        };
        if is_pushed_down || input.has_spurious_nulls && rows * 2.0 < rel.rows {
            cost = field!(rel.cheapest_total_path).map_or(cost, |all_rows| cost.min(all_rows.total_cost * 0.95));
        }
        let path = ScanPath { target, rows, ..ScanPath::new(self.output, None) }.with_blocking_cost(cost);
        path.build_with_inputs(input.input_paths(), self.planner_of(query))
    }
}

/// A copy for PostgreSQL's Finalize Aggregate, which accepts no DISTINCT. The states of `count(DISTINCT x)` combine like those of
/// `count(x)` if each value of `x` is on only one node. The calls keep their numbers, so they differ from the query's other calls.
fn without_distinct(expression: NodeRef) -> NodeRef {
    match expression.as_aggref() {
        Some(call) => copy_with!(call, aggdistinct = Nil).node(),
        None => expression.map_children(&mut without_distinct),
    }
}
