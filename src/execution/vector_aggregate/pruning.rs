//! Tells scans the current results of an aggregation that has only `min` and `max`, and no groups.

use super::aggregates::Aggregates;
use super::metadata;
use super::state::State;
use crate::columnar::read::cursor::ReadOrder;
use crate::execution::columnar_scan::extremes::Extreme;
use crate::execution::columnar_scan::lineage::ScanColumn;
use crate::execution::expression::VARLENA;
use crate::pg::executor::CustomNode;
use orochi_encoding::{Order, Physical, Zone, order_keys};
use orochi_kernels::aggregate::Outcome;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The order and the current keys of each aggregate.
pub struct Pruning(Vec<(Order, Rc<Cell<Option<Zone>>>)>);

impl Pruning {
    /// Applies to each scan that is the source of all arguments. That depends only on the plan, so parallel processes read in the same order.
    pub fn request(node: CustomNode, state: &State) -> Option<Self> {
        let columns = metadata::needs(node, state, Some).filter(|_| state.batches)?;
        let (mut results, mut scans) = (Vec::new(), BTreeMap::new());
        for column in columns {
            let (bound, current) = (column.bound?, Rc::new(Cell::new(None)));
            for source in ScanColumn::of(state.child, column.column) {
                if source.field.is_none() && source.order == bound.order {
                    let (_, extremes) =
                        scans.entry(Rc::as_ptr(&source.filter.0)).or_insert((source.filter, Vec::new()));
                    extremes.push(Extreme { column: source.column, bound, current: current.clone() });
                }
            }
            results.push((bound.order, current));
        }
        scans.retain(|_, (_, extremes)| extremes.len() == state.table.aggregates.len());
        // The order of the rows decides between 0 and -0.
        let may_reorder = !results.iter().any(|(order, _)| matches!(order, Order::Float4 | Order::Float8));
        let pruning = (!scans.is_empty()).then_some(Self(results));
        for (filter, extremes) in scans.into_values() {
            let (mut filter, first) = (filter.0.borrow_mut(), &extremes[0]);
            filter.order = may_reorder.then_some(ReadOrder {
                column: first.column,
                descending: first.bound.greatest,
                both_ends: extremes.len() > 1,
            });
            filter.extremes = extremes;
        }
        pruning
    }

    /// Call after each batch.
    pub fn update(&self, state: &mut State) {
        let Aggregates { kernels, server, .. } = &mut state.table.aggregates;
        for ((order, current), kernel) in self.0.iter().zip(kernels) {
            let len = if *order == Order::Float4 { 4 } else { 8 };
            current.set(match kernel.outcome(0, server) {
                Outcome::Word(word) => order_keys(*order, Physical::Fixed { len }, &word.to_le_bytes()[..len.into()]),
                Outcome::Bytes(numeric) => order_keys(*order, VARLENA, &numeric),
                _ => None,
            });
        }
    }
}
