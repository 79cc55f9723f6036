//! Many rows travel in batches instead of as text, so that the vectorized nodes on both ends need no rows.
//!
//! ```text
//! Custom Scan (VectorAggregate)
//!   ->  Custom Scan (DecodeBatches)
//!         ->  Custom Scan (DistributedScan)
//!               Plan on Node 2: Custom Scan (EncodeBatches)
//!                 ->  Custom Scan (ColumnarScan) on orders_shard_1
//! ```
//!
//! The coordinator offers [`path`] beside its other paths. Nodes put EncodeBatches and DecodeBatches in the place of the SQL that
//! [`exchange::sql`] has written for them.

use super::estimate;
use super::path::{Chosen, Scan, ScanPath};
use super::relation::ShippedRel;
use crate::cluster::executor::exchange;
use crate::cluster::executor::exchange::decode::{DecodePath, Origin};
use crate::cluster::executor::exchange::encode::{self, Sink};
use crate::cluster::executor::remote_query::ColumnFormat;
use crate::cluster::metadata::map::{self, Version};
use crate::execution::batch_path::{any_source, batch_cost, have_kinds};
use crate::execution::planning::{has_scans, note_scans};
use crate::execution::settings::enable_vectorized_execution;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::node::{NodeList, NodeRef, Planner, PlannerRel, Ref, build, child, items, nodes};
use crate::pg::pg_sys::{self, Cost, Path, PathTarget};

/// Whether so many rows gain more than the larger plans cost. With the default costs, that takes 5,000.
fn are_many(rows: f64) -> bool {
    estimate::transfer_cost(rows) >= 5.0 * estimate::fan_out_cost()
}

/// What a DistributedScan would return.
pub struct Transfer<'a> {
    pub root: Planner,
    pub rel: PlannerRel,
    /// What nodes compute the rows from.
    pub input: &'a ShippedRel,
    pub target: Ref<PathTarget>,
    pub rows: f64,
    /// The rows that all nodes send, which are fewer if they remove duplicates.
    pub sent: f64,
    /// Of computing them on the nodes.
    pub cost: Cost,
}

impl Transfer<'_> {
    pub fn is_possible(&self) -> bool {
        let columns = self.target.expressions();
        are_many(self.sent)
            && has_scans()
            && enable_vectorized_execution()
            && map::cluster_version() >= Version::V4
            && self.root.only_reads()
            && !self.input.has_single_key()
            && columns.iter().any(|column| column.has_columns())
            && columns.len() <= pg_sys::MaxHeapAttributeNumber as usize
            && columns.iter().copied().all(exchange::is_supported)
            && have_kinds(NodeList::of(columns))
    }

    /// `None` unless the rows are many, and of types that batches can hold. `plan` is as for [`ScanPath::build`].
    pub fn path(self, plan: impl Fn(Chosen) -> Scan + 'static) -> Option<Ref<Path>> {
        if !self.is_possible() {
            return None;
        }
        let columns = self.target.expressions();
        let cost = self.cost + estimate::fan_out_cost() + estimate::batch_transfer_cost(self.sent, self.target.width);
        // The scan's output stands for no expression of the query. A constant would not be read from the scan.
        let text = build::null(BuiltinType::Text.oid());
        let encoded = build::coalesce([text, text]);
        let scan = ScanPath { target: self.root.target([(encoded, 0)]), ..ScanPath::new(self.rel, None) };
        let scan = ScanPath { rows: self.rows, ..scan }.with_blocking_cost(cost);
        let outputs = columns.clone();
        let child = scan.build_with_inputs(self.input.input_paths(), move |chosen| {
            let mut query = plan(Chosen { outputs: outputs.clone(), ..chosen }).query;
            query.batch_types = outputs.iter().map(|output| exchange::sql::batch_type(*output)).collect();
            query.columns = vec![(1, ColumnFormat::Value)];
            query.includes_coordinator = true;
            Scan { query, columns: Some(vec![encoded]), filter: Vec::new() }
        });
        let decode = DecodePath {
            rel: self.rel,
            origin: Origin::Child(child),
            columns,
            conditions: Vec::new(),
            target: self.target,
            rows: self.rows,
            startup_cost: cost,
            batch_cost: cost,
        };
        Some(decode.build())
    }
}

/// On a node: plans the aggregation of a query that only passes on its rows, for the coordinator or for an exchange.
pub fn encode_rows(root: Planner, input: PlannerRel, output: PlannerRel) {
    let Some((sink, columns)) = exchange::sql::recognize(root) else { return };
    let can_encode = have_kinds(NodeList::of(columns.clone()));
    // The function that adds a row to an exchange does without batches.
    if sink != Sink::Result && !(can_encode && has_scans() && enable_vectorized_execution()) {
        return;
    }
    let target = root.target(columns.into_iter().map(|column| (column, 0)));
    let encode = |paths: NodeList| {
        let cheapest = || paths.items::<Path>().find(|path| path.param_info.is_null());
        let rows = any_source(paths).map(|(path, _)| path).or_else(cheapest)?;
        let projected = root.projection(input, rows, target);
        let cost = batch_cost(projected) + estimate::operator_cost(rows.rows);
        Some(encode::path(output, projected, sink, cost))
    };
    let Some(serial) = encode(nodes!(input.pathlist)).filter(|_| can_encode) else {
        OrochiError::Internal("could not plan the encoding of a remote query's rows".into()).raise()
    };
    output.set_paths([serial], []);
    if let Some(partial) = encode(nodes!(input.partial_pathlist)).filter(|path| path.parallel_safe) {
        output.add_path(root.gather(output, partial, output.target(), Some(partial.rows)));
    }
}

/// On a node: lets a query read the rows of a large exchange in batches.
pub fn decode_exchange(root: Planner, rel: PlannerRel) {
    let entry = root.entry(rel);
    let Some(function) = items!(entry.functions, RangeTblFunction).next() else { return };
    let Some(id) = child!(function.funcexpr).and_then(|call| exchange::sql::exchange_of(call, "exchange_rows")) else {
        return;
    };
    let columns = exchange::sql::consumed_columns(function, rel.index());
    let is_column = |value: &NodeRef| value.as_var().is_some_and(|column| column.varattno > 0);
    let is_possible = are_many(rel.tuples)
        && enable_vectorized_execution()
        && root.only_reads()
        && root.query().rowMarks.is_null()
        && rel.lateral_relids.is_null()
        && rel.target().expressions().iter().all(is_column)
        && have_kinds(NodeList::of(columns.clone()));
    if !is_possible || rel.is_dummy() {
        return;
    }
    let restrictions = rel.restrictions().into_iter().filter(|restriction| !restriction.pseudoconstant);
    let decode = DecodePath {
        rel,
        origin: Origin::Exchange(id),
        columns,
        conditions: restrictions.map(Ref::condition).collect(),
        target: rel.target(),
        rows: rel.rows,
        startup_cost: 0.0,
        batch_cost: estimate::operator_cost(rel.tuples),
    };
    note_scans(true);
    rel.set_paths([decode.build()], []);
}
