//! Computes whole-table `count`, `min` and `max` from stripe metadata.

use super::aggregates::Aggregates;
use super::functions::{Method, arguments};
use super::plan::Mode;
use super::planning::counted_value;
use super::shape::Shape;
use super::state::{State, aggregate_error};
use crate::columnar::stripe::columns;
use crate::execution::append_input;
use crate::execution::columnar_scan::lineage::column_of;
use crate::execution::columnar_scan::node::ColumnarScan;
use crate::execution::columnar_scan::summary::{self, Bound, ColumnSummary, Summary};
use crate::execution::columnar_scan::zone_filter::SharedFilter;
use crate::execution::custom_path::BatchPath;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecNode};
use crate::pg::node::{NodeRef, PathView, Planner, Ref, field, nodes};
use crate::pg::pg_sys::{self, Aggref, Path};
use crate::pg::{LockMode, OpenRel};
use orochi_encoding::{Order, Selection};
use orochi_kernels::aggregate::{self, Function, Members, Reader};
use orochi_kernels::batch::{Column, Decimals, Values};

/// With a larger scale, zones identify hardly any numeric.
const MAX_SCALE: i32 = 9;

/// The scans that summarize their stripes.
pub struct MetadataRequest(Vec<SharedFilter>);

/// What aggregates of a table's columns need from the metadata. `None` unless it suffices for all.
fn summaries(calls: impl Iterator<Item = (Function, Option<NodeRef>)>) -> Option<Vec<ColumnSummary>> {
    let summary = |(function, argument): (Function, Option<NodeRef>)| {
        let var = argument?.without_relabeling().as_var()?;
        let (column, stored) = (column_of(var.node())?, columns::order(var.vartype));
        let Function::Extreme { greatest, order } = function else {
            return (function == Function::Count).then(|| ColumnSummary::new(column, None));
        };
        let scale = match (order, stored) {
            _ if columns::order(argument?.result_type()) != stored => return None,
            (aggregate::Order::Words, Order::Signed)
            | (aggregate::Order::Float4, Order::Float4)
            | (aggregate::Order::Float8, Order::Float8) => 0,
            (aggregate::Order::Numeric, Order::Decimal) => declared_scale(var.vartypmod)?,
            _ => return None,
        };
        Some(ColumnSummary::new(column, Some(Bound { greatest, order: stored, scale })))
    };
    calls.filter(|(function, _)| *function != Function::Rows).map(summary).collect()
}

/// The low 11 bits of a numeric's modifier are its scale, in which negative ones appear large.
fn declared_scale(typmod: i32) -> Option<u8> {
    let scale = Some(typmod - pg_sys::VARHDRSZ as i32).filter(|bits| *bits >= 0)? & 0x7ff;
    (scale <= MAX_SCALE).then_some(scale as u8)
}

/// The share of a path's rows that an aggregation without groups has to read.
pub fn share_to_read(root: Planner, path: Ref<Path>, calls: &[Ref<Aggref>]) -> f64 {
    let covered = || {
        let scan = if let PathView::ProjectionPath(above) = path.view() { field!(above.subpath)? } else { path };
        let rel =
            BatchPath::of(scan).map(|_| scan.rel()).filter(|rel| rel.is_base() && rel.baserestrictinfo.is_null())?;
        let call = |call: &Ref<Aggref>| match Method::of(*call, false) {
            Method::Kernel(function) if call.aggfilter.is_null() && call.aggdistinct.is_null() => {
                Some((function, arguments(*call).first().copied()))
            }
            _ => None,
        };
        let columns = summaries(calls.iter().map(call).collect::<Option<Vec<_>>>()?.into_iter())?;
        let table = OpenRel::table(root.entry(rel).relation()?, LockMode::NoLock);
        Some(summary::covered_rows(table.rel(), columns).or_raise() / rel.tuples.max(1.0))
    };
    (1.0 - covered().unwrap_or(0.0)).max(0.001)
}

/// What an aggregation without groups needs, if metadata can provide all of it. `source` maps each argument to a column.
pub fn needs(
    node: CustomNode,
    state: &State,
    source: impl Fn(NodeRef) -> Option<NodeRef>,
) -> Option<Vec<ColumnSummary>> {
    let (aggregates, plan) = (&state.table.aggregates, node.plan());
    let is_ungrouped = state.keys.is_empty() && state.sets.is_empty();
    if state.mode == Mode::Final || !is_ungrouped || aggregates.len() == 0 || !aggregates.are_plain_kernels() {
        return None;
    }
    let Shape { calls, .. } = Shape::decode(nodes!(plan.custom_private))?;
    let column = |function: Function, position: Option<usize>| {
        let argument = nodes!(plan.custom_exprs).get(position?)?;
        source(counted_value(argument).filter(|_| function == Function::Count).unwrap_or(argument))
    };
    let functions = aggregates.kernels.iter().map(|kernel| kernel.function());
    summaries(functions.zip(&calls).map(|(function, [argument, _])| (function, column(function, *argument))))
}

/// Makes the scans below summarize stripes instead of reading them, where that suffices for all aggregates.
pub fn request(node: CustomNode, state: &State) -> Option<MetadataRequest> {
    let summarize = |child: ExecNode| {
        // SAFETY: the scan is a descendant of this node, and is not running.
        let (scan, below) = (unsafe { ColumnarScan::of(child)?.state() }, child.plan());
        if !scan.runtime_filters.is_empty() || !below.qual.is_null() {
            return None;
        }
        let columns = needs(node, state, |argument| nodes!(below.targetlist).values().nth(column_of(argument)?))?;
        scan.filter.0.borrow_mut().summarize(Some(Summary::new(node.executor().snapshot(), columns)));
        Some(scan.filter.clone())
    };
    Some(MetadataRequest(match append_input::append(state.child) {
        Some(append) => append.members().filter_map(summarize).collect(),
        None => vec![summarize(state.child)?],
    }))
}

impl MetadataRequest {
    /// Adds the summaries, after the remaining rows have been read.
    pub fn add_to(self, state: &mut State) -> Result<(), OrochiError> {
        let Aggregates { kernels, server, .. } = &mut state.table.aggregates;
        for summary in self.0.iter().filter_map(|filter| filter.0.borrow_mut().summarize(None)) {
            let mut columns = summary.columns.iter();
            for aggregate in kernels.iter_mut() {
                let known = (aggregate.function() != Function::Rows).then(|| columns.next()).flatten();
                let Some(bound) = known.and_then(|known| known.bound) else {
                    let count = known.map_or(summary.rows, |known| known.values).to_le_bytes();
                    aggregate.merge(0, &mut Reader(&count), server).map_err(aggregate_error)?;
                    continue;
                };
                let Some(word) = known.and_then(ColumnSummary::word) else { continue };
                let values = match bound.order {
                    Order::Decimal => Values::Decimals(Decimals::new(vec![word], bound.scale)),
                    _ => Values::Words(vec![word].into()),
                };
                let column = Column { values, nulls: Selection::none(), same: false };
                aggregate.add(Some(&column), &Selection::first(1), Members::One(0), server).map_err(aggregate_error)?;
            }
        }
        Ok(())
    }
}
