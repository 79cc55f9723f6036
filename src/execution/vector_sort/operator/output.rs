//! Returns an operator's results as projected batches or as rows.

use super::State;
use crate::execution::batch_node::{Batch, Columns};
use crate::execution::batch_path::can_project;
use crate::execution::custom_node;
use crate::execution::expression::{Compiler, Datums, Program, Root};
use crate::pg::error::{OrRaise, OrochiError, error_fields};
use crate::pg::node::{NodeRef, Ref, children, items, list_of};
use crate::pg::pg_sys::{self, CustomScan, CustomScanState, ScanState, TupleTableSlot};
use orochi_kernels::batch::Column;
use pgrx::pg_guard;
use std::rc::Rc;

pub struct Projection {
    program: Program,
    filters: Vec<Root>,
    targets: Vec<Root>,
    /// Input rows whose results did not fit into the previous batch.
    overflow: Option<Batch>,
}

impl Projection {
    /// `None` if the plan's expressions must be evaluated row by row.
    ///
    /// # Safety
    /// The compiler must belong to the plan's node, which must be in its begin callback.
    pub unsafe fn new(plan: Ref<CustomScan>, mut compiler: Compiler) -> Result<Option<Self>, OrochiError> {
        let targets: Vec<NodeRef> = items!(plan.scan.plan.targetlist, TargetEntry).map(|entry| entry.value()).collect();
        // SAFETY: the expressions are those of the finished plan.
        unsafe {
            if !can_project(plan.scan.plan.qual) || !can_project(list_of(targets.iter().copied())) {
                return Ok(None);
            }
            let mut add =
                |list: Vec<NodeRef>| list.iter().map(|node| compiler.add(node.raw())).collect::<Result<Vec<_>, _>>();
            let (filters, targets) = (add(children!(plan.scan.plan.qual))?, add(targets)?);
            Ok(Some(Self { program: compiler.finish(), filters, targets, overflow: None }))
        }
    }

    pub fn restart(&mut self) {
        self.program.restart();
        self.overflow = None;
    }

    fn filter(&mut self, batch: &mut Batch) -> Result<(), OrochiError> {
        self.program.forget_batch();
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

/// The next batch with rows that pass the filter. Rows are projected by `ExecScan` instead, only when they are fetched.
///
/// # Safety
/// `node` must have begun, with a [`State`] that is not borrowed.
unsafe fn filtered(node: *mut CustomScanState, forward: bool, projects: bool) -> Result<Option<Batch>, OrochiError> {
    // SAFETY: a node that has begun has an expression context. Columns own their values, so its memory can be reset.
    unsafe {
        let (state, memory) =
            (custom_node::state::<State>(node), (*(*node).ss.ps.ps_ExprContext).ecxt_per_tuple_memory);
        loop {
            let overflow = state.projection.as_mut().and_then(|projection| projection.overflow.take());
            let Some(mut batch) = (if overflow.is_some() { overflow } else { state.step(forward)? }) else {
                return Ok(None);
            };
            let Some(projection) = &mut state.projection else { return Ok(Some(batch)) };
            let mut removed = batch.rows.count();
            pg_sys::MemoryContextReset(memory);
            let old = pg_sys::MemoryContextSwitchTo(memory);
            let result = projection.filter(&mut batch).and_then(|()| {
                removed -= batch.rows.count();
                if projects && !batch.rows.is_empty() { projection.project(&mut batch) } else { Ok(()) }
            });
            pg_sys::MemoryContextSwitchTo(old);
            result?;
            if let Some(instrument) = (*node).ss.ps.instrument.as_mut() {
                instrument.nfiltered1 += removed as f64;
            }
            if !batch.rows.is_empty() {
                return Ok(Some(batch));
            }
        }
    }
}

/// # Safety
/// `node` must have begun, with a [`State`] that gives batches.
pub unsafe fn next_batch(node: *mut CustomScanState, _: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
    // SAFETY: the parent is the only caller, so the state is not borrowed.
    unsafe { custom_node::instrumented(node.cast(), || filtered(node, true, true), |batch| batch.rows.count()) }
}

/// The batch whose rows are being returned.
#[derive(Default)]
pub struct RowCursor {
    columns: Vec<(Datums, Rc<Column>)>,
    rows: Vec<usize>,
    index: usize,
}

#[pg_guard]
unsafe extern "C-unwind" fn load_rows(node: *mut CustomScanState, forward: bool) {
    // SAFETY: `next` passes its node, and holds no reference to the state.
    error_fields::keep(|| unsafe {
        custom_node::state::<State>(node).cursor = RowCursor::default();
        let batch = filtered(node, forward, false).or_raise();
        pg_sys::ExecClearTuple((*node).ss.ss_ScanTupleSlot);
        if let Some(Batch { rows, len, columns }) = batch {
            let columns = columns.into_iter().map(|column| (Datums::new(&column, &rows, len), column)).collect();
            let index = if forward { 0 } else { rows.count() - 1 };
            custom_node::state::<State>(node).cursor = RowCursor { columns, rows: rows.iter().collect(), index };
        }
    });
}

#[pg_guard]
unsafe extern "C-unwind" fn clear_slot(slot: *mut TupleTableSlot) {
    // SAFETY: `next` passes its scan slot.
    unsafe { pg_sys::ExecClearTuple(slot) };
}

/// The next row. It needs no guard, because it owns nothing and only its guarded callees can fail.
///
/// # Safety
/// `scan` must have begun, with a [`State`].
pub unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: the scan slot is virtual and has the batch's columns. Its datums point into the cursor, which lasts until the next call.
    unsafe {
        let (node, slot) = (scan.cast::<CustomScanState>(), (*scan).ss_ScanTupleSlot);
        let forward = (*(*scan).ps.state).es_direction >= pg_sys::ScanDirection::NoMovementScanDirection;
        let has_row = custom_node::known_state::<State>(node).is_some_and(|State { cursor, .. }| {
            cursor.index = cursor.index.wrapping_add_signed(if forward { 1 } else { -1 });
            cursor.index < cursor.rows.len()
        });
        if !has_row {
            load_rows(node, forward);
        } else if u32::from((*slot).tts_flags) & pg_sys::TTS_FLAG_SHOULDFREE != 0 {
            clear_slot(slot);
        }
        if let Some(State { cursor, .. }) = custom_node::known_state::<State>(node)
            && let Some(row) = cursor.rows.get(cursor.index)
        {
            for (number, (values, column)) in cursor.columns.iter().enumerate() {
                *(*slot).tts_values.add(number) = values.get(*row);
                *(*slot).tts_isnull.add(number) = column.is_null(*row);
            }
            (*slot).tts_flags &= !(pg_sys::TTS_FLAG_EMPTY as u16);
            (*slot).tts_nvalid = cursor.columns.len() as i16;
        }
        slot
    }
}
