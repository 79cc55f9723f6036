//! Inserts columns of values into a heap a page at a time. No index, constraint or trigger is maintained.

use crate::executor::{Descriptor, Executor, Slot, SlotKind};
use crate::memory::ScratchContext;
use crate::pg_sys::{self, BulkInsertState, Datum};
use crate::transaction::ids::Cid;
use crate::{Rel, check_for_interrupts};
use std::ptr::null_mut;

/// The tuples of this many rows stay in the CPU cache until they are copied to their pages.
const CHUNK_ROWS: usize = 256;

/// The statement whose rows are inserted. Each has its own options in PostgreSQL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Statement {
    Insert,
    CreateTable,
    Refresh,
}

/// Lives no longer than its executor.
pub struct HeapBatch {
    slots: Vec<Slot>,
    options: u32,
    /// Null if no ring of buffers is used.
    bulk: BulkInsertState,
}

impl HeapBatch {
    /// `row` must be the descriptor of an executor node. A writer that `is_alone` may extend a new table ahead of its rows.
    pub fn new(executor: Executor, row: Descriptor, statement: Statement, is_alone: bool) -> Self {
        let options = match statement {
            Statement::Insert => 0,
            Statement::CreateTable => pg_sys::TABLE_INSERT_SKIP_FSM,
            Statement::Refresh => pg_sys::TABLE_INSERT_SKIP_FSM | pg_sys::TABLE_INSERT_FROZEN,
        };
        let mut bulk = null_mut();
        if is_alone && statement != Statement::Insert {
            // SAFETY: only allocates, in a context that lasts for the query.
            bulk = executor.context().run(|| unsafe { pg_sys::GetBulkInsertState() });
        }
        let slots = (0..CHUNK_ROWS).map(|_| executor.new_slot(row, SlotKind::Heap)).collect();
        Self { slots, options, bulk }
    }

    /// Inserts `count` rows, given the values of each column.
    ///
    /// # Safety
    /// The table must be a heap that is locked for writing, with the column types of the descriptor. Each iterator must return
    /// `count` values of its column.
    pub unsafe fn insert(
        &self,
        table: Rel,
        cid: Cid,
        count: usize,
        columns: &mut [impl Iterator<Item = Option<Datum>>],
    ) {
        for first in (0..count).step_by(CHUNK_ROWS) {
            check_for_interrupts();
            let slots = &self.slots[..CHUNK_ROWS.min(count - first)];
            for (number, values) in columns.iter_mut().enumerate() {
                for (slot, value) in slots.iter().zip(values) {
                    // SAFETY: the slot has this column, and is cleared before the value's batch is released.
                    unsafe { slot.set(number, value) };
                }
            }
            // SAFETY: each slot was empty, and now has all its columns.
            let mut rows = Vec::from_iter(slots.iter().map(|slot| unsafe { slot.mark_filled() }.raw()));
            let (len, options) = (rows.len() as i32, self.options.cast_signed());
            let _scratch = ScratchContext::enter();
            // SAFETY: the slots hold rows of the open table. Their tuples are formed in the slots' own context.
            unsafe { pg_sys::table_multi_insert(table.raw(), rows.as_mut_ptr(), len, cid.0, options, self.bulk) };
            for slot in slots {
                slot.clear();
            }
        }
    }

    /// Releases the last buffer. After an error, the transaction's abort does that.
    pub fn finish(self) {
        if !self.bulk.is_null() {
            // SAFETY: `new` has created the state, and this consumes the only pointer to it.
            unsafe { pg_sys::FreeBulkInsertState(self.bulk) };
        }
    }
}
