//! The filter and the target list of a node that gets its scan columns in whole batches.

use super::batch_node::{Batch, Columns};
use super::batch_path::can_project_plan;
use super::contexts::Contexts;
use super::custom_path::{scan_columns, used_columns};
use super::expression::{Compiler, Program, Root, kinds_of};
use super::slot_rows::SlotRows;
use crate::pg::error::OrochiError;
use crate::pg::executor::CustomNode;
use crate::pg::node::nodes;
use orochi_encoding::Selection;

/// Returns the next batch of scan columns. Those that are not [`BatchOutput::used`] may be placeholders.
pub type ReadBatch<'a> = &'a mut dyn FnMut() -> Result<Option<Batch>, OrochiError>;

/// The expressions of a node, compiled for batches.
struct Compiled {
    program: Program,
    conditions: Vec<Root>,
    outputs: Vec<Root>,
}

/// Returns a node's result either in batches or in rows. Invariant: the node's state owns it.
pub struct BatchOutput {
    node: CustomNode,
    /// `None` if only PostgreSQL can evaluate the expressions.
    compiled: Option<Compiled>,
    used: Vec<usize>,
    /// Rows whose output did not fit into the last batch.
    overflow: Option<Batch>,
    /// Rows that are yet to be returned one by one, and their used columns.
    pending_rows: Selection,
    pending_columns: SlotRows,
}

impl BatchOutput {
    /// For a node that is being initialized.
    pub fn new(node: CustomNode) -> Result<Self, OrochiError> {
        let plan = node.base().plan();
        let mut compiled = None;
        if can_project_plan(plan) {
            let mut compiler = Compiler::for_node(node, kinds_of(&scan_columns(node.plan())));
            let conditions = compiler.add_all(nodes!(plan.qual).iter())?;
            let outputs = compiler.add_all(nodes!(plan.targetlist).values())?;
            compiled = Some(Compiled { program: compiler.finish(), conditions, outputs });
        }
        Ok(Self {
            node,
            compiled,
            used: used_columns(node.plan()),
            overflow: None,
            pending_rows: Selection::none(),
            pending_columns: SlotRows::default(),
        })
    }

    /// The scan columns that the filter or the target list reads.
    pub fn used(&self) -> &[usize] {
        &self.used
    }

    pub fn produces_batches(&self) -> bool {
        self.compiled.is_some()
    }

    pub fn restart(&mut self) {
        if let Some(compiled) = &mut self.compiled {
            compiled.program.restart();
        }
        self.overflow = None;
        self.pending_rows = Selection::none();
    }

    /// The next batch that has rows after the filter.
    pub fn next_batch(&mut self, read: ReadBatch) -> Result<Option<Batch>, OrochiError> {
        let Some(Compiled { program, conditions, outputs }) = &mut self.compiled else {
            return Err(OrochiError::Internal("the expressions of a node cannot be evaluated on batches".into()));
        };
        let base = self.node.base();
        loop {
            program.release_batch();
            let next = if self.overflow.is_some() { self.overflow.take() } else { read()? };
            let Some(batch) = next else { return Ok(None) };
            let mut rows = batch.rows;
            let mut input = Columns(&batch.columns, batch.len);
            let projected = Contexts(base).in_batch(|| -> Result<_, OrochiError> {
                for condition in conditions.iter() {
                    program.filter(*condition, &mut rows, &mut input)?;
                }
                base.count_filtered(batch.rows.count() - rows.count());
                if rows.is_empty() {
                    return Ok(None);
                }
                program.project(outputs, &mut rows, &mut input).map(Some)
            })?;
            if let Some((columns, rest)) = projected {
                let len = batch.len;
                self.overflow = (!rest.is_empty()).then_some(Batch { rows: rest, ..batch });
                return Ok(Some(Batch { rows, len, columns }));
            }
        }
    }

    /// Stores the next row in the scan slot, before the filter. Clears the slot at the end.
    pub fn store_next(&mut self, read: ReadBatch) -> Result<(), OrochiError> {
        let slot = self.node.scan_slot();
        if self.pending_rows.is_empty() {
            slot.clear();
            let Some(batch) = read()? else { return Ok(()) };
            let column = |number: usize| Ok(batch.columns[number].clone());
            self.pending_columns = SlotRows::of_columns(self.used.iter().copied(), &batch.rows, batch.len, column)?;
            self.pending_rows = batch.rows;
        }
        if let Some(row) = self.pending_rows.at_or_after(0) {
            self.pending_rows.remove(row);
            // SAFETY: the scan slot of a custom node is virtual and has the scan columns. `pending_columns` keeps the values
            // until the slot is cleared above.
            unsafe { self.pending_columns.store(row, slot) };
        }
        Ok(())
    }
}
