//! Safe access to the input of an operator.

use crate::execution::batch_node::Batch;
use crate::execution::batch_source::Source;
use crate::pg::error::OrochiError;
use crate::pg::{check_for_interrupts, pg_sys};
use orochi_kernels::batch::Kind;

/// Invariant: the node is initialized, outlives this value, and has no other reader.
pub struct Child {
    source: Source,
    pub kinds: Vec<Kind>,
    has_ended: bool,
}

impl Child {
    /// # Safety
    /// `node` must meet the type's invariant, and have columns of these kinds.
    pub unsafe fn new(node: *mut pg_sys::PlanState, kinds: &[Kind]) -> Self {
        // SAFETY: the node is initialized.
        let source = unsafe { Source::of_child(node, kinds.iter().copied().map(Some).collect()) };
        Self { source, kinds: kinds.to_vec(), has_ended: false }
    }

    /// The next batch, with at least the wanted columns.
    pub fn next(&mut self, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        check_for_interrupts();
        // SAFETY: this is the only reader of an initialized node.
        let batch = if self.has_ended { None } else { unsafe { self.source.next_of(wanted)? } };
        self.has_ended = batch.is_none();
        Ok(batch)
    }

    /// Adds the other columns to the selected rows of the last batch.
    pub fn complete(&mut self, batch: &mut Batch, made: &dyn Fn(usize) -> bool) -> Result<(), OrochiError> {
        let rows = batch.rows;
        // SAFETY: this is the only reader of an initialized node.
        unsafe { self.source.complete(batch, &rows, made) }
    }

    pub fn restart(&mut self) {
        self.source.restart();
        self.has_ended = false;
    }

    /// The query's shared memory; null outside of a parallel plan.
    pub fn shared_memory(&self) -> *mut pg_sys::dsa_area {
        // SAFETY: an initialized node has an executor state.
        unsafe { (*(*self.source.node).state).es_query_dsa }
    }
}
