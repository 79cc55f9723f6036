//! A queue of rows that spills to a temporary file beyond `work_mem`.

use crate::pg_sys::{self, TupleTableSlot};

/// First in, first out. Unless it is ended, it is freed with its memory context, and its file with the transaction.
pub struct RowQueue {
    store: *mut pg_sys::Tuplestorestate,
    slot: *mut TupleTableSlot,
    len: usize,
}

impl RowQueue {
    /// For rows like those of a slot.
    ///
    /// # Safety
    /// `like` must be valid, and `memory` live as long as the queue.
    pub unsafe fn new(like: *mut TupleTableSlot, memory: pg_sys::MemoryContext) -> Self {
        // SAFETY: `like` has a descriptor, which is copied, and `memory` outlives everything allocated here.
        unsafe {
            let before = pg_sys::MemoryContextSwitchTo(memory);
            let desc = pg_sys::CreateTupleDescCopy((*like).tts_tupleDescriptor);
            let slot = pg_sys::MakeSingleTupleTableSlot(desc, &raw const pg_sys::TTSOpsMinimalTuple);
            let store = pg_sys::tuplestore_begin_heap(false, false, pg_sys::work_mem);
            pg_sys::MemoryContextSwitchTo(before);
            Self { store, slot, len: 0 }
        }
    }

    /// Rows that wait. Raises nothing.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Adds a copy of a row; only while none has been taken since the queue was empty.
    ///
    /// # Safety
    /// `row` must hold a row of the queue's kind.
    pub unsafe fn push(&mut self, row: *mut TupleTableSlot) {
        // SAFETY: `row` holds a row of the queue's type, and the last popped row is valid only until this call.
        unsafe {
            if self.len == 0 {
                self.clear();
            }
            pg_sys::tuplestore_puttupleslot(self.store, row);
        }
        self.len += 1;
    }

    /// Takes the first row, which stays until the next call.
    pub fn pop(&mut self) -> Option<*mut TupleTableSlot> {
        self.len = self.len.checked_sub(1)?;
        // SAFETY: the store and the slot live until `end`. A row from a file is allocated in the slot's context, and freed by the slot.
        unsafe {
            let before = pg_sys::MemoryContextSwitchTo((*self.slot).tts_mcxt);
            let is_there = pg_sys::tuplestore_gettupleslot(self.store, true, false, self.slot);
            pg_sys::MemoryContextSwitchTo(before);
            is_there.then_some(self.slot)
        }
    }

    /// Removes all rows.
    pub fn clear(&mut self) {
        self.len = 0;
        // SAFETY: the store and the slot live until `end`, and the slot releases its row first.
        unsafe {
            pg_sys::ExecClearTuple(self.slot);
            pg_sys::tuplestore_clear(self.store);
        }
    }

    /// Frees it.
    pub fn end(self) {
        // SAFETY: both were created in `new`, and the queue is consumed.
        unsafe {
            pg_sys::ExecDropSingleTupleTableSlot(self.slot);
            pg_sys::tuplestore_end(self.store);
        }
    }
}
