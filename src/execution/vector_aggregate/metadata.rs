//! Computes whole-table `count`, `min` and `max` from stripe metadata.

use super::aggregates::Aggregates;
use super::shape::Shape;
use super::state::{State, aggregate_error};
use crate::execution::columnar_scan::lineage::ScanColumn;
use crate::execution::columnar_scan::node::ColumnarScan;
use crate::execution::columnar_scan::summary::{ColumnSummary, Summary};
use crate::execution::columnar_scan::zone_filter::SharedFilter;
use crate::pg::error::OrochiError;
use crate::pg::executor::CustomNode;
use crate::pg::node::nodes;
use crate::pg::pg_sys;
use orochi_encoding::{Order, Selection};
use orochi_kernels::aggregate::{self, Function, Members, Reader};
use orochi_kernels::batch::{Column, Values};

/// A pending summary, with the column of each aggregate that has one.
pub struct MetadataRequest {
    filter: SharedFilter,
    columns: Vec<Option<usize>>,
}

/// Makes the scan below summarize stripes instead of reading them, if that suffices for all aggregates.
pub fn request(node: CustomNode, state: &State) -> Option<MetadataRequest> {
    let child = state.child;
    let (filter, has_runtime_filters) = {
        // SAFETY: the scan is this node's child, and is not running.
        let scan = unsafe { ColumnarScan::of(child)?.state() };
        (scan.filter.clone(), !scan.runtime_filters.is_empty())
    };
    if has_runtime_filters
        || !state.keys.is_empty()
        || !child.plan().qual.is_null()
        || state.table.aggregates.len() == 0
        || !state.table.aggregates.are_plain_kernels()
    {
        return None;
    }
    let plan = node.plan();
    let Shape { calls, .. } = Shape::decode(nodes!(plan.custom_private))?;
    let mut columns = Vec::new();
    for (call, [argument, _]) in state.table.aggregates.kernels.iter().zip(calls) {
        let bounds = matches!(call.function(), Function::Extreme { order: aggregate::Order::Words, .. });
        columns.push(match (call.function(), argument) {
            (Function::Rows, None) => None,
            (function, Some(argument)) if bounds || function == Function::Count => {
                let var =
                    nodes!(plan.custom_exprs).get(argument)?.as_var().filter(|var| var.varno == pg_sys::INDEX_VAR)?;
                let origin = ScanColumn::of(child, usize::try_from(var.varattno).ok()?.checked_sub(1)?).pop()?;
                Some(origin).filter(|origin| origin.order == Order::Signed).map(|origin| Some(origin.column))?
            }
            _ => return None,
        });
    }

    let known = columns.iter().flatten().map(|column| ColumnSummary::new(*column)).collect();
    let snapshot = node.executor().snapshot();
    filter.0.borrow_mut().summarize(Some(Summary::new(snapshot, known)));
    Some(MetadataRequest { filter, columns })
}

impl MetadataRequest {
    /// Adds the summary, after the remaining rows have been read.
    pub fn add_to(self, state: &mut State) -> Result<(), OrochiError> {
        let Some(summary) = self.filter.0.borrow_mut().summarize(None) else { return Ok(()) };
        let mut known = summary.columns.iter();
        let Aggregates { kernels, server, .. } = &mut state.table.aggregates;
        for (aggregate, column) in kernels.iter_mut().zip(self.columns) {
            let known = column.and_then(|_| known.next());
            if let Function::Extreme { .. } = aggregate.function() {
                let Some(bounds) = known.and_then(ColumnSummary::bounds) else { continue };
                let column =
                    Column { values: Values::Words(bounds.to_vec().into()), nulls: Selection::none(), same: false };
                aggregate.add(Some(&column), &Selection::first(2), Members::One(0), server).map_err(aggregate_error)?;
            } else {
                let count = known.map_or(summary.rows, |known| known.values).to_le_bytes();
                aggregate.merge(0, &mut Reader(&count), server).map_err(aggregate_error)?;
            }
        }
        Ok(())
    }
}
