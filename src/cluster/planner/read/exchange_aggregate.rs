//! Repartitions the input of an aggregation, so that rows with the same value of a key are on one node.
//!
//! Producers aggregate their own rows if that leaves fewer, and otherwise evaluate the keys and the arguments. Consumers then aggregate as if the key were a distribution column.

use super::path::{Scan, ScanPath};
use super::relation::{Input, Sharding, ShippedRel, Source};
use super::select::{self, Select};
use super::two_stage::TwoStages;
use super::{deduplication, estimate, exchange_join, join_inputs};
use crate::cluster::executor::exchange;
use crate::cluster::executor::remote_query::{ColumnFormat, RemoteQuery};
use crate::pg::catalog;
use crate::pg::node::{
    Nil, NodeRef, Planner, PlannerRel, Ref, Relids, child, construct, copy_with, field, items, make,
};
use crate::pg::pg_sys::{NodeTag, Oid};
use std::rc::Rc;

/// Producers aggregate if their rows outnumber their groups by this factor.
const MIN_REDUCTION: f64 = 1.25;

/// An expression of GROUP BY or DISTINCT.
#[derive(Clone, Copy)]
pub struct Key {
    pub value: NodeRef,
    pub equality: Oid,
}

impl Key {
    pub fn equals(self, other: Self) -> bool {
        self.equality == other.equality && self.value.equals(other.value)
    }

    /// Whether equal values have equal hashes on all nodes.
    fn can_partition(self) -> bool {
        catalog::is_deterministic(self.value.collation())
            && exchange::hash_family(self.value.result_type())
                .is_some_and(|(family, _)| catalog::is_hash_equality(self.equality, family))
    }
}

pub struct Repartition {
    root: Planner,
    input: Rc<ShippedRel>,
    columns: Vec<NodeRef>,
    /// The rows that the coordinator would get otherwise, before nodes remove duplicates.
    fetched: f64,
    /// Set if producers send partial aggregates. Then the keys come first, and there are `fetched` rows.
    stages: Option<TwoStages>,
}

impl Repartition {
    /// For the calls of aggregates, grouped by `keys`.
    pub fn new(
        root: Planner,
        input: &Rc<ShippedRel>,
        keys: &[NodeRef],
        calls: &[NodeRef],
        fetched: f64,
        stages: Option<TwoStages>,
    ) -> Option<Self> {
        if estimate::transfer_cost(fetched) < estimate::exchange_cost(0.0, 0) {
            return None;
        }
        // A query that prunes shards must not depend on the other nodes.
        let reads_all_nodes = input.sharding.as_ref()?.key_filter.is_none() && input.node_count() > 1.0;
        let stages = stages.filter(|_| input.has_spurious_nulls || fetched * MIN_REDUCTION <= input.rel.rows);
        // Spurious rows add nothing to a partial aggregate.
        let has_spurious_rows = input.has_spurious_nulls && stages.is_none();
        if !reads_all_nodes || has_spurious_rows || !exchange_join::is_allowed(root) {
            return None;
        }
        let columns = match &stages {
            Some(stages) => [sent_columns(keys, &[]), stages.partials.clone()].concat(),
            None => sent_columns(keys, calls),
        };
        (columns.len() <= exchange::sql::MAX_COLUMNS && columns.iter().copied().all(exchange::is_supported))
            .then(|| Self { root, input: input.clone(), columns, fetched, stages })
    }

    /// The input, partitioned by the candidate with the most values. `None` unless that is cheaper than fetching the rows.
    pub fn by(&self, candidates: &[Key], output: PlannerRel) -> Option<Rc<ShippedRel>> {
        let (root, input, columns) = (self.root, &self.input, &self.columns);
        let (rel, nodes) = (input.rel, input.node_count());
        let usable = candidates.iter().filter(|key| key.can_partition()).filter_map(|key| {
            let position = columns.iter().position(|column| column.equals(key.value))?;
            Some((root.group_count(&[key.value], rel.rows), position))
        });
        let (values, position) = usable.max_by(|one, other| one.0.total_cmp(&other.0))?;
        let rows = match self.stages {
            Some(_) => self.fetched,
            None => {
                deduplication::distinct_rows(root, rel, columns).map_or(rel.rows, |rows| rel.rows.min(rows * nodes))
            }
        };
        let target = root.target(columns.iter().map(|column| (*column, 0)));
        // Of the busiest consumer. Few values are spread unevenly.
        let share = (1.0 + (nodes - 1.0) / values.sqrt()) / nodes;
        let delivery = estimate::repartition_cost(rows, share, target.width);
        if delivery >= estimate::transfer_cost(self.fetched.min(rows) * (1.0 - 1.0 / nodes)) {
            return None;
        }
        let grouping = if self.stages.is_some() { estimate::operator_cost(rel.rows / nodes) } else { 0.0 };
        let cost = input.local_batch_cost() + grouping + input.exchange_cost() + estimate::fan_out_cost();
        let (query, source) = (self.producer_query()?, input.clone());
        let path = ScanPath { target, rows, ..ScanPath::new(output, None) }.with_blocking_cost(cost);
        let path = path.build_with_inputs(input.input_paths(), move |chosen| {
            source.keep_privilege_checks();
            Scan { query: query.clone(), columns: Some(chosen.outputs), filter: Vec::new() }
        });
        let sent = Rc::new(Input {
            tables: input.tables,
            index: input.tables.iter().next()?,
            path,
            columns: columns.clone(),
            stages: self.stages.clone(),
            key: Some(position),
            cost: cost + delivery,
        });
        Some(Rc::new(ShippedRel {
            local: join_inputs::estimated(rel, rel.rows * share, 0.0),
            sharding: Some(Sharding { keys: Vec::new(), ..input.sharding.clone()? }),
            has_policies: false,
            has_spurious_nulls: false,
            visible: input.tables,
            source: Source::Exchange(sent.clone()),
            filters: Vec::new(),
            inputs: vec![sent],
            ..**input
        }))
    }

    fn producer_query(&self) -> Option<RemoteQuery> {
        let mut select = Select::new(self.root, &self.input);
        let outputs = select.deparser.deparse_outputs(&self.columns)?;
        let tail = match &self.stages {
            Some(stages) => select::group_by(1..=self.columns.len() - stages.partials.len()),
            None => deduplication::clause(self.root, self.input.rel, &self.columns).unwrap_or_default(),
        };
        let query = select.finish(outputs.into_iter().map(|output| (output, ColumnFormat::Value)).collect(), &tail)?;
        Some(RemoteQuery { includes_coordinator: true, ..query })
    }
}

/// The keys, and what else the aggregates need of each row.
fn sent_columns(keys: &[NodeRef], calls: &[NodeRef]) -> Vec<NodeRef> {
    let mut columns = Vec::new();
    keys.iter().filter(|key| key.has_columns()).for_each(|key| _ = key.intern(&mut columns));
    for call in calls.iter().filter_map(|call| call.as_aggref()) {
        let filter = child!(call.aggfilter);
        // An argument might raise an error for a row that FILTER removes.
        let arguments = items!(call.args, TargetEntry).map(|argument| (argument.value(), filter.is_none()));
        for (value, is_unconditional) in arguments.chain(filter.map(|filter| (filter, true))) {
            let mut needed = Vec::new();
            add_ungrouped_columns(value, keys, &mut needed);
            // An expression of the keys alone may also occur outside aggregates, where it has to refer to them.
            if !needed.is_empty() && is_unconditional && exchange::is_supported(value) {
                needed = vec![value];
            }
            needed.into_iter().for_each(|value| _ = value.intern(&mut columns));
        }
    }
    columns
}

fn add_ungrouped_columns(node: NodeRef, keys: &[NodeRef], found: &mut Vec<NodeRef>) {
    if !keys.iter().any(|key| key.equals(node)) {
        found.extend(node.as_var().map(Ref::node));
        node.for_each_child(|child| add_ungrouped_columns(child, keys, found));
    }
}

/// The repartitioned input of a subquery, as an input of the query around it. Its path must have no children.
///
/// Only a SubqueryScan can have a path of another query level below it. PostgreSQL removes this one, which passes on all columns.
pub fn lift(subquery: PlannerRel, input: &Input) -> Option<Input> {
    let (rows, targets) = (input.path, construct::target_list(input.columns.iter().copied()));
    let columns = input.columns.iter().zip(1..).map(|(column, number)| column.as_column(subquery.index(), number));
    let level = copy_with!(field!(subquery.subroot)?, processed_tlist = targets);
    let scan = make!(
        SubqueryScanPath,
        path.pathtype = NodeTag::T_SubqueryScan,
        path.parent = copy_with!(subquery, subroot = level, baserestrictinfo = Nil),
        path.pathtarget = copy_with!(rows.target(), exprs = Vec::from_iter(columns)),
        path.rows = rows.rows,
        path.startup_cost = rows.startup_cost,
        path.total_cost = rows.total_cost,
        subpath = rows
    );
    Some(Input { tables: Relids::default(), path: scan.node().cast()?, columns: Vec::new(), stages: None, ..*input })
}
