//! Storage for candidate rows.

use crate::execution::batch_node::Batch;
use crate::execution::expression::Datums;
use crate::pg::compat;
use crate::pg::executor::Descriptor;
use crate::pg::memory::Context;
use crate::pg::pg_sys::{self, Datum, MinimalTuple};
use orochi_encoding::Selection;

/// Tuples in memory of their own.
pub struct Rows {
    context: Context,
    /// The context around it, which lives as long as the query.
    pub query: Context,
    pub desc: Descriptor<'static>,
}

impl Rows {
    pub fn new(parent: Context, desc: Descriptor<'static>) -> Self {
        let context = parent.child(c"Orochi first rows");
        Self { context, query: parent, desc }
    }

    /// # Safety
    /// No tuple may be used afterwards.
    pub unsafe fn clear(&mut self) {
        // SAFETY: the context holds nothing but the tuples.
        unsafe { self.context.reset() }
    }

    /// Bytes that they take.
    pub fn memory(&self) -> usize {
        self.context.allocated_bytes()
    }

    /// Copies rows of a batch into tuples, and passes each on with its row.
    ///
    /// # Safety
    /// The batch must have the columns of the descriptor.
    pub unsafe fn keep(&mut self, batch: &Batch, rows: &Selection, mut position: impl FnMut(usize, MinimalTuple)) {
        let columns: Vec<Datums> = batch.columns.iter().map(|column| Datums::new(column, rows, batch.len)).collect();
        let mut values = vec![Datum::from(0usize); columns.len()];
        let mut nulls = vec![false; columns.len()];
        for row in rows.iter() {
            for (number, (datums, column)) in columns.iter().zip(&batch.columns).enumerate() {
                values[number] = datums.get(row);
                nulls[number] = column.is_null(row);
            }
            // SAFETY: both arrays have a value of the right type for each column of the descriptor.
            let tuple = self.context.run(|| unsafe {
                compat::form_minimal_tuple(self.desc.raw(), values.as_mut_ptr(), nulls.as_mut_ptr())
            });
            position(row, tuple);
        }
    }
}

/// Frees a row.
///
/// # Safety
/// `tuple` must come from [`Rows::keep`] and not have been freed.
pub unsafe fn free_tuple(tuple: MinimalTuple) {
    // SAFETY: the tuple is a live palloc'd chunk, and this is its last use.
    unsafe { pg_sys::heap_free_minimal_tuple(tuple) }
}
