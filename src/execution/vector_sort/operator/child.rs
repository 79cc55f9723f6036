//! Safe access to the input of an operator.

use crate::execution::batch_node::Batch;
use crate::execution::batch_source::Source;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::ExecNode;
use crate::pg::parallel::area::SharedArea;
use orochi_kernels::batch::Kind;

/// Invariant: the node is initialized, outlives this value, and has no other reader.
pub struct Child {
    source: Source,
    pub kinds: Vec<Kind>,
    has_ended: bool,
}

impl Child {
    pub fn new(node: ExecNode, kinds: &[Kind]) -> Self {
        let source = Source::of_child(node, kinds.iter().copied().map(Some).collect());
        Self { source, kinds: kinds.to_vec(), has_ended: false }
    }

    /// The next batch, with at least the wanted columns.
    pub fn next(&mut self, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        check_for_interrupts();
        let batch = if self.has_ended { None } else { self.source.next_of(wanted)? };
        self.has_ended = batch.is_none();
        Ok(batch)
    }

    /// Adds the other columns to the selected rows of the last batch.
    pub fn complete(&mut self, batch: &mut Batch, is_present: &dyn Fn(usize) -> bool) -> Result<(), OrochiError> {
        let rows = batch.rows;
        self.source.complete(batch, &rows, is_present)
    }

    pub fn allow_toasted(&mut self, is_allowed: impl Fn(usize) -> bool) {
        self.source.allow_toasted(is_allowed);
    }

    pub fn restart(&mut self) {
        self.source.restart();
        self.has_ended = false;
    }

    /// The query's shared memory; null outside of a parallel plan.
    pub fn shared_memory(&self) -> Option<SharedArea> {
        self.source.node.executor().shared_area()
    }
}
