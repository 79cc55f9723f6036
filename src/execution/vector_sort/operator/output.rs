//! Returns an operator's results as projected batches or as rows.

use super::State;
use crate::execution::batch_node::{Batch, Columns};
use crate::execution::batch_path::can_project_plan;
use crate::execution::expression::{Compiler, Program, Root};
use crate::execution::slot_rows::SlotRows;
use crate::execution::{callbacks, custom_node};
use crate::pg::error::OrochiError;
use crate::pg::executor::CustomNode;
use crate::pg::node::{Ref, nodes};
use crate::pg::pg_sys::{Plan, ScanState, TupleTableSlot};

pub struct Projection {
    program: Program,
    filters: Vec<Root>,
    targets: Vec<Root>,
    /// Input rows whose results did not fit into the previous batch.
    overflow: Option<Batch>,
}

impl Projection {
    /// `None` if the plan's expressions must be evaluated row by row.
    pub fn new(plan: Ref<Plan>, mut compiler: Compiler) -> Result<Option<Self>, OrochiError> {
        if !can_project_plan(plan) {
            return Ok(None);
        }
        let (filters, targets) =
            (compiler.add_all(nodes!(plan.qual).iter())?, compiler.add_all(nodes!(plan.targetlist).values())?);
        Ok(Some(Self { program: compiler.finish(), filters, targets, overflow: None }))
    }

    pub fn restart(&mut self) {
        self.program.restart();
        self.overflow = None;
    }

    fn filter(&mut self, batch: &mut Batch) -> Result<(), OrochiError> {
        self.program.release_batch();
        let mut input = Columns(&batch.columns, batch.len);
        self.filters.iter().try_for_each(|filter| self.program.filter(*filter, &mut batch.rows, &mut input))
    }

    fn project(&mut self, batch: &mut Batch) -> Result<(), OrochiError> {
        let mut input = Columns(&batch.columns, batch.len);
        let (results, rows) = self.program.project(&self.targets, &mut batch.rows, &mut input)?;
        let columns = std::mem::replace(&mut batch.columns, results);
        self.overflow = (!rows.is_empty()).then_some(Batch { rows, len: batch.len, columns });
        Ok(())
    }
}

impl State {
    /// The next batch with rows that pass the filter. Rows are projected by `ExecScan` instead, only when they are fetched.
    pub(super) fn next_filtered(&mut self, forward: bool, projects: bool) -> Result<Option<Batch>, OrochiError> {
        loop {
            let overflow = self.projection.as_mut().and_then(|projection| projection.overflow.take());
            let Some(mut batch) = (if overflow.is_some() { overflow } else { self.step(forward)? }) else {
                return Ok(None);
            };
            let Some(projection) = &mut self.projection else { return Ok(Some(batch)) };
            self.contexts.in_batch(|| {
                let before = batch.rows.count();
                projection.filter(&mut batch)?;
                self.contexts.0.count_filtered(before - batch.rows.count());
                if projects && !batch.rows.is_empty() { projection.project(&mut batch) } else { Ok(()) }
            })?;
            if !batch.rows.is_empty() {
                return Ok(Some(batch));
            }
        }
    }

    /// Stores the next row in the scan direction, or leaves the slot empty.
    pub(super) fn store_next(&mut self, node: CustomNode) -> Result<(), OrochiError> {
        let forward = node.executor().is_forward();
        let row = loop {
            if let Some(row) = self.cursor.advance(forward) {
                break row;
            }
            self.cursor = RowCursor::default();
            node.scan_slot().clear();
            let Some(batch) = self.next_filtered(forward, false)? else { return Ok(()) };
            // Just outside the batch, so that the next step enters it.
            let index = if forward { usize::MAX } else { batch.rows.count() };
            self.cursor = RowCursor { rows: batch.rows.iter().collect(), columns: SlotRows::of_batch(batch), index };
        };
        // SAFETY: the scan slot is virtual and has the batch's columns, and the cursor lasts until the next call.
        unsafe { self.cursor.columns.store(row, node.scan_slot()) };
        Ok(())
    }
}

/// The batch whose rows are being returned.
#[derive(Default)]
pub struct RowCursor {
    columns: SlotRows,
    rows: Vec<usize>,
    index: usize,
}

impl RowCursor {
    /// Does not move at the end of the batch.
    #[inline]
    fn advance(&mut self, forward: bool) -> Option<usize> {
        let index = self.index.wrapping_add_signed(if forward { 1 } else { -1 });
        self.rows.get(index).copied().inspect(|_| self.index = index)
    }
}

/// The next row. Within a batch nothing can fail, so only the slow path has a guard.
///
/// # Safety
/// `scan` must have begun, with a [`State`] that is not borrowed.
pub unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: the scan slot is virtual and has the batch's columns. Its datums point into the cursor, which lasts until the next call.
    unsafe {
        let node = CustomNode::of(scan.cast());
        let slot = node.scan_slot();
        if !slot.owns_row()
            && let Some(State { cursor, .. }) = custom_node::try_state::<State>(node.raw())
            && let Some(row) = cursor.advance(node.executor().is_forward())
        {
            cursor.columns.store(row, slot);
            return slot.raw();
        }
        callbacks::guarded_next::<State>(scan)
    }
}
