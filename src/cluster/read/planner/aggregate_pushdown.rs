//! Aggregate pushdown. Groups by the distribution column are complete on their nodes. For other groups each node computes partial
//! aggregates and the coordinator combines them, as a parallel query's leader does.

use super::path::{self, Scan, ScanPath};
use super::relation::{Annotation, KeyGrouping, ShippedRel};
use super::select::{self, Select};
use super::{estimate, partial_aggregates};
use crate::cluster::read::remote_query::{ColumnFormat, RemoteQuery};
use crate::execution::batch_path::batch_cost;
use crate::execution::vector_aggregate::all_depend;
use crate::pg::OidExt;
use crate::pg::node::{NodeRef, Planner, PlannerRel, Ref, children, field, list_of};
use crate::pg::pg_sys::{self, AggSplit, Cost, NodeTag, Path, PathTarget};
use std::rc::Rc;

/// Below this cost, planning a query takes a node longer than executing it.
const CACHED_BELOW: Cost = 1000.0;

struct Aggregation {
    root: Planner,
    input: Rc<ShippedRel>,
    output: PlannerRel,
    keys: Vec<NodeRef>,
    having: Vec<NodeRef>,
    /// On one node.
    cost: Cost,
    /// Of the input rows on one node.
    fraction: f64,
}

/// What expressions over groups need besides the keys.
#[derive(Default)]
struct AggregateInputs {
    /// Columns that depend on the keys.
    columns: Vec<NodeRef>,
    calls: Vec<NodeRef>,
}

pub fn add_path(root: Planner, input: PlannerRel, output: PlannerRel) {
    let Some(input) = ShippedRel::of(input).filter(|input| !input.is_replicated()) else { return };
    let query = root.query();
    let keys: Vec<_> = root.group_keys().into_iter().map(|(_, key)| key).collect();
    if !query.groupingSets.is_null()
        || query.hasTargetSRFs
        || query.groupClause.is_null() != keys.is_empty()
        || input.rel.is_dummy()
    {
        return;
    }
    let costs = input.local.paths().into_iter().chain(input.local.partial_paths()).map(|path| {
        // SAFETY: the path is in the relation's path lists, and `batch_cost` only reads it.
        unsafe { batch_cost(path.raw()) }
    });
    let fraction = if input.is_empty_locally() { 1.0 } else { input.local_fraction() };
    let cost = costs.min_by(f64::total_cmp).unwrap_or(0.0) + estimate::operator_cost(input.rel.rows * fraction);
    let aggregation = Aggregation { root, input, output, keys, having: children!(query.havingQual), cost, fraction };
    if let Some(path) = aggregation.complete_groups().or_else(|| aggregation.partial_groups()) {
        // SAFETY: a new path of this relation, whose handle is not used again.
        unsafe { pg_sys::add_path(output.raw(), path.raw()) };
    }
}

impl Aggregation {
    fn complete_groups(&self) -> Option<Ref<Path>> {
        let Self { root, output, cost, .. } = *self;
        let distribution_column = *self.input.sharding.as_ref()?.keys.iter().find(|column| {
            root.group_keys()
                .into_iter()
                .any(|(clause, key)| column.is(key) && column.key.is_equality(clause.eqop, key.collation()))
        })?;
        let (all, returned) = (self.ingredients(&self.having)?, self.ingredients(&[])?);
        // SAFETY: the columns belong to this query's aggregation.
        if !unsafe { all_depend(root.raw(), &all.columns.iter().map(|column| column.raw()).collect::<Vec<_>>()) } {
            return None;
        }
        let keys = [self.keys.clone(), all.columns].concat();
        let outputs = [keys.clone(), returned.calls].concat();
        let grouping = KeyGrouping {
            root,
            input: self.input.clone(),
            keys,
            having: self.having.clone(),
            distribution_column,
            cost,
        };
        let query = select::of_groups(&grouping, &outputs, Vec::new())?;
        // The plan of an outer query cannot have paths of this one as its children.
        if self.input.inputs.is_empty() {
            Annotation::Grouped(Rc::new(grouping)).attach(output);
        }
        let rows = root.group_count(&self.keys, self.input.rel.rows) * root.selectivity(self.having.clone());
        let groups = self.scan(root.target(outputs.into_iter().map(|output| (output, 0))), rows, query);
        // SAFETY: the scan returns every ingredient of the target.
        Some(unsafe {
            Ref::of(pg_sys::create_projection_path(root.raw(), output.raw(), groups.raw(), output.reltarget).cast())
        })
    }

    fn partial_groups(&self) -> Option<Ref<Path>> {
        let Self { root, output, fraction, .. } = *self;
        if root.hasNonPartialAggs
            || root.hasNonSerialAggs
            || !root.group_keys().iter().all(|(clause, _)| clause.hashable)
        {
            return None;
        }
        let AggregateInputs { columns, calls } = self.ingredients(&self.having)?;
        let calls: Vec<_> = calls.into_iter().filter_map(NodeRef::cast).collect();
        let mut select = Select::new(root, &self.input);
        let keys = select.deparser.deparse_outputs(&[&self.keys[..], &columns].concat())?;
        let (states, marker) = partial_aggregates::deparse(&calls, &mut select.deparser)?;
        let tail = select::group_by(1..=keys.len()) + &marker;
        let query =
            select.finish(keys.into_iter().map(|key| (key, ColumnFormat::Value)).chain(states).collect(), &tail)?;

        let keys = root.group_keys().into_iter().map(|(clause, key)| (key, clause.tleSortGroupRef));
        let others =
            columns.into_iter().chain(calls.into_iter().map(partial_aggregates::state_of)).map(|column| (column, 0));
        let input_rows = self.input.rel.rows;
        let rows = (root.group_count(&self.keys, input_rows * fraction) / fraction.max(1e-3)).min(input_rows);
        let states = self.scan(root.target(keys.chain(others)), rows, query);
        let (having, groups) = (list_of(self.having.clone()), root.group_count(&self.keys, input_rows));
        // SAFETY: the scan returns the keys with their references, and the state of every aggregate in the target and in HAVING.
        Some(unsafe {
            partial_aggregates::hash_path(root, output, states, AggSplit::AGGSPLIT_FINAL_DESERIAL, having, groups)
        })
    }

    /// Those of the output and of `more`. `None` if nodes cannot provide them.
    fn ingredients(&self, more: &[NodeRef]) -> Option<AggregateInputs> {
        let mut found = AggregateInputs::default();
        let is_complete = self
            .output
            .target()
            .expressions()
            .iter()
            .chain(more)
            .all(|expression| self.collect(*expression, &mut found));
        // SAFETY: type cache entries live as long as the process.
        let is_hashable = |column: &NodeRef| unsafe {
            (*pg_sys::lookup_type_cache(column.result_type(), pg_sys::TYPECACHE_HASH_PROC as i32)).hash_proc.is_valid()
        };
        (is_complete && found.columns.iter().all(is_hashable)).then_some(found)
    }

    fn collect(&self, node: NodeRef, found: &mut AggregateInputs) -> bool {
        match node.tag() {
            _ if self.keys.iter().any(|key| key.equals(node)) => {}
            NodeTag::T_Var => _ = node.intern(&mut found.columns),
            NodeTag::T_Aggref => _ = node.intern(&mut found.calls),
            NodeTag::T_GroupingFunc | NodeTag::T_PlaceHolderVar => return false,
            _ => return !node.any_child(&mut |child| !self.collect(child, found)),
        }
        true
    }

    fn scan(&self, target: Ref<PathTarget>, rows: f64, mut query: RemoteQuery) -> Ref<Path> {
        let (input, rel, rows) = (self.input.clone(), self.input.rel, rows.round().max(1.0));
        query.includes_coordinator = true;
        query.is_cached |= self.cost < CACHED_BELOW;
        let round_trip = if query.has_single_key() { estimate::lookup_cost() } else { estimate::fan_out_cost() };
        let mut cost = self.cost
            + input.exchange_cost()
            + round_trip
            + estimate::transfer_cost(rows * (1.0 - self.fraction).max(0.5));
        // Fetching groups is never slower than fetching their rows.
        let is_pushed_down = match input.inputs.is_empty() {
            true => rel.paths().into_iter().any(path::is_distributed),
            false => field!(rel.cheapest_total_path).is_some_and(path::is_distributed),
        };
        if is_pushed_down || input.has_spurious_nulls && rows * 2.0 < rel.rows {
            cost = field!(rel.cheapest_total_path).map_or(cost, |all_rows| cost.min(all_rows.total_cost * 0.95));
        }
        let path = ScanPath { target, rows, ..ScanPath::new(self.output, None) }.with_blocking_cost(cost);
        path.build_with_inputs(input.input_paths(), move |chosen| {
            input.keep_privilege_checks();
            Scan { query: query.clone(), columns: Some(chosen.outputs), filter: Vec::new() }
        })
    }
}
