//! Storage for candidate rows.

use crate::execution::batch_node::Batch;
use crate::execution::expression::Datums;
use crate::pg::compat;
use crate::pg::memory::new_context;
use crate::pg::pg_sys::{self, Datum, MemoryContext, MinimalTuple, TupleDesc};
use orochi_encoding::Selection;

/// Tuples in memory of their own.
pub struct Rows {
    context: MemoryContext,
    /// The context around it, which lives as long as the query.
    pub query: MemoryContext,
    pub desc: TupleDesc,
}

impl Rows {
    /// Without rows.
    ///
    /// # Safety
    /// `parent` must be the query's memory context, and `desc` live as long as it.
    pub unsafe fn new(parent: MemoryContext, desc: TupleDesc) -> Self {
        // SAFETY: the caller's promise; the name is a constant.
        let context = unsafe { new_context(parent, c"Orochi first rows") };
        Self { context, query: parent, desc }
    }

    /// Forgets all rows.
    ///
    /// # Safety
    /// The query must be running, here and below.
    pub unsafe fn clear(&mut self) {
        // SAFETY: the context is ours.
        unsafe { pg_sys::MemoryContextReset(self.context) }
    }

    /// Bytes that they take.
    ///
    /// # Safety
    /// As for [`Self::clear`].
    pub unsafe fn memory(&self) -> usize {
        // SAFETY: as above.
        unsafe { pg_sys::MemoryContextMemAllocated(self.context, true) as usize }
    }

    /// Copies rows of a batch, and tells of each where it is.
    ///
    /// # Safety
    /// As for [`Self::clear`]; the batch must have the columns of the descriptor.
    pub unsafe fn keep(&mut self, batch: &Batch, rows: &Selection, mut place: impl FnMut(usize, MinimalTuple)) {
        let columns: Vec<Datums> = batch.columns.iter().map(|column| Datums::new(column, rows, batch.len)).collect();
        let mut values = vec![Datum::from(0usize); columns.len()];
        let mut nulls = vec![false; columns.len()];
        for row in rows.iter() {
            for (number, (datums, column)) in columns.iter().zip(&batch.columns).enumerate() {
                values[number] = datums.get(row);
                nulls[number] = column.is_null(row);
            }
            // SAFETY: the caller's promise; there is a value for each column.
            let tuple = unsafe {
                let old = pg_sys::MemoryContextSwitchTo(self.context);
                let tuple = compat::form_minimal_tuple(self.desc, values.as_mut_ptr(), nulls.as_mut_ptr());
                pg_sys::MemoryContextSwitchTo(old);
                tuple
            };
            place(row, tuple);
        }
    }
}

/// Frees a row.
///
/// # Safety
/// `tuple` must come from [`Rows::keep`] and not have been freed.
pub unsafe fn forget(tuple: MinimalTuple) {
    // SAFETY: the caller's promise.
    unsafe { pg_sys::heap_free_minimal_tuple(tuple) }
}
