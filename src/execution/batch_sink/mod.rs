//! Passes a statement's batches to their destination whole, instead of through a slot for each row.
//!
//! The vectorized node at the top still returns the rows of its first batch, and those that the sink declines. PostgreSQL handles these as
//! usual, and reports the errors.
//!
//! - [`insert`]: into a table. [`client`]: to the client, with the help of [`printing`].

pub mod client;
pub mod insert;
mod printing;

use super::append_input;
use super::batch_node::{Batch, VectorNode};
use super::batch_path::can_project_plan;
use super::expression::Datums;
use super::node_map::NodeMap;
use crate::pg::check_for_interrupts;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{ExecNode, Slot, SlotKind, interception};
use crate::pg::memory::reserve;
use crate::pg::pg_sys::{Datum, PlanState, TupleTableSlot};
use orochi_encoding::Selection;
use pgrx::pg_guard;
use std::cell::OnceCell;

thread_local! {
    static FEEDERS: NodeMap<Feeder> = const { NodeMap::new() };
}

trait Sink {
    /// Consumes the first of a batch's remaining rows, and returns how many. `returned` holds the last row that PostgreSQL has consumed.
    fn write(&mut self, node: ExecNode, pending: &Pending, returned: Slot) -> usize;

    /// After the last batch.
    fn finish(&mut self) {}
}

/// Whether a node, or its members if it is an Append, may produce batches. Raises nothing.
#[inline]
fn may_produce_batches(node: ExecNode) -> bool {
    node.as_custom().is_some() || append_input::append(node).is_some()
}

/// The nodes whose rows a node returns unchanged: the members of an Append, or else itself.
fn producers(node: ExecNode) -> Vec<ExecNode> {
    append_input::append(node).map_or_else(|| vec![node], |append| append.members().collect())
}

// PRIVATE: [executor] Takes the place of a vectorized node, and adds the rows of its sink to `es_processed`.
// Check: `ExecutePlan`, `ExecAppend`.
/// Sends the batches of a node to a sink. `None` if it produces only rows.
///
/// # Safety
/// The node must not have run, and its parent must not project.
unsafe fn connect(node: ExecNode, sink: impl Sink + 'static) -> Option<VectorNode> {
    let source = VectorNode::producing(node).filter(|_| can_project_plan(node.plan()))?;
    let feeder = Feeder {
        node,
        source,
        sink: Box::new(sink),
        slot: node.executor().new_slot(node.result_descriptor(), SlotKind::Virtual),
        pending: Pending::new(Batch { rows: Selection::none(), len: 0, columns: Vec::new() }),
        tries_batch: false,
    };
    NodeMap::insert(&FEEDERS, node, feeder);
    // SAFETY: the node is Orochi's own and has not run. A parent that does not project accepts any type of slot.
    unsafe { interception::wrap(node, execute) };
    Some(source)
}

#[pg_guard]
unsafe extern "C-unwind" fn execute(node: *mut PlanState) -> *mut TupleTableSlot {
    let feeder =
        NodeMap::get(&FEEDERS, node).ok_or_else(|| OrochiError::Internal("node has no sink".into())).or_raise();
    let row = feeder.borrow_mut().next_row().or_raise();
    row.map_or(std::ptr::null_mut(), Slot::raw)
}

/// A batch whose rows are those that have not been consumed.
struct Pending {
    batch: Batch,
    datums: Vec<OnceCell<Datums>>,
}

impl Pending {
    fn new(batch: Batch) -> Self {
        let datums = batch.columns.iter().map(|_| OnceCell::new()).collect();
        Self { batch, datums }
    }

    /// A column's values in the remaining rows. Those of NULLs are unspecified.
    #[inline]
    fn datums(&self, column: usize) -> &Datums {
        let Batch { rows, len, columns } = &self.batch;
        self.datums[column].get_or_init(|| Datums::new(&columns[column], rows, *len))
    }

    #[inline]
    fn value(&self, column: usize, row: usize) -> Option<Datum> {
        (!self.batch.columns[column].is_null(row)).then(|| self.datums(column).get(row))
    }
}

/// Reads a node's batches, and divides their rows between a sink and PostgreSQL.
struct Feeder {
    node: ExecNode,
    source: VectorNode,
    sink: Box<dyn Sink>,
    /// Holds the row that was returned last.
    slot: Slot,
    pending: Pending,
    /// False once the sink has declined this batch.
    tries_batch: bool,
}

impl Feeder {
    fn next_row(&mut self) -> Result<Option<Slot>, OrochiError> {
        loop {
            let Some(row) = self.pending.batch.rows.iter().next() else {
                check_for_interrupts();
                reserve::check()?;
                self.pending.batch.columns.clear();
                let Some(batch) = self.source.produce(&|_| true)? else {
                    self.sink.finish();
                    return Ok(None);
                };
                self.pending = Pending::new(batch);
                self.tries_batch = !self.slot.is_empty();
                continue;
            };
            self.tries_batch = self.tries_batch && self.write() > 0;
            if !self.tries_batch {
                let values = (0..self.pending.datums.len()).map(|column| self.pending.value(column, row));
                // SAFETY: the slot has the node's columns, and the batch is kept until the next call.
                let slot = unsafe { self.slot.store(values) };
                self.pending.batch.rows.remove(row);
                return Ok(Some(slot));
            }
        }
    }

    fn write(&mut self) -> usize {
        let count = self.sink.write(self.node, &self.pending, self.slot);
        let rows = &mut self.pending.batch.rows;
        let first_remaining = rows.iter().nth(count);
        *rows = first_remaining.map_or_else(Selection::none, |first| rows.and_not(&Selection::first(first)));
        self.node.executor().add_processed(count as u64);
        self.node.count_returned(count);
        count
    }
}
