//! Computes whole-table `count`, `min` and `max` from stripe metadata.

use super::aggregates::Aggregates;
use super::shape::Shape;
use super::state::{State, aggregate_error};
use crate::execution::columnar_scan::lineage::ScanColumn;
use crate::execution::columnar_scan::node;
use crate::execution::columnar_scan::summary::{ColumnSummary, Summary};
use crate::execution::columnar_scan::zone_filter::SharedFilter;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, CustomScanState, PlanState, Var};
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::{Order, Selection};
use orochi_kernels::aggregate::{self, Function, Members, Reader};
use orochi_kernels::batch::{Column, Values};

/// What was asked of the stripes: for each aggregate the column, if it has one.
pub struct MetadataRequest {
    filter: SharedFilter,
    columns: Vec<Option<usize>>,
}

/// Asks the scan below to sum stripes up instead of reading them, if that says all that the aggregates need.
///
/// # Safety
/// `node` must have begun, with this child, of which nothing has been read, and `state` be its state.
pub unsafe fn ask(node: *mut CustomScanState, child: *mut PlanState, state: &State) -> Option<MetadataRequest> {
    // SAFETY: the caller's promise.
    unsafe {
        let scan = node::batch_giver(child)?;
        if !node::state(scan).runtime_filters.is_empty()
            || !state.keys.is_empty()
            || !(*(*child).plan).qual.is_null()
            || state.table.aggregates.len() == 0
            || !state.table.aggregates.are_plain_kernels()
        {
            return None;
        }
        let own = (*node).ss.ps.plan.cast::<pg_sys::CustomScan>();
        let expressions = pointers::<pg_sys::Node>((*own).custom_exprs);
        let Shape { calls, .. } = Shape::decode((*own).custom_private)?;
        let mut columns = Vec::new();
        for (call, [argument, _]) in state.table.aggregates.kernels.iter().zip(calls) {
            let bounds = matches!(call.function(), Function::Extreme { order: aggregate::Order::Words, .. });
            columns.push(match (call.function(), argument) {
                (Function::Rows, None) => None,
                (function, Some(argument)) if bounds || function == Function::Count => {
                    let var = expressions.get(argument)?.cast::<Var>();
                    if (*var).xpr.type_ != pg_sys::NodeTag::T_Var || (*var).varno != pg_sys::INDEX_VAR {
                        return None;
                    }
                    let origin = ScanColumn::of(child, usize::try_from((*var).varattno).ok()?.checked_sub(1)?)?;
                    Some(origin).filter(|origin| origin.order == Order::Signed).map(|origin| Some(origin.column))?
                }
                _ => return None,
            });
        }
        let filter = node::state(scan).filter.clone();
        let known = columns.iter().flatten().map(|column| ColumnSummary::new(*column)).collect();
        let snapshot = Snap::new((*(*node).ss.ps.state).es_snapshot);
        filter.0.borrow_mut().summarize(Some(Summary::new(snapshot, known)));
        Some(MetadataRequest { filter, columns })
    }
}

impl MetadataRequest {
    /// Adds what the stripes say, after the others have been read.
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
