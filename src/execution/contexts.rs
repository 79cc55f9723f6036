//! The memory in which a vectorized node works.

use crate::pg::check_for_interrupts;
use crate::pg::executor::ExecNode;
use crate::pg::parallel::area::SharedArea;

/// Invariant: columns own their values, so nothing points into the node's per-tuple memory between two steps.
#[derive(Clone, Copy)]
pub struct Contexts(pub ExecNode);

impl Contexts {
    /// Frees what the previous step has left in the per-tuple memory.
    #[inline]
    pub fn reset_batch(self) {
        // SAFETY: by the type's invariant, nothing points into this memory.
        unsafe { self.0.eval_context().row_memory().reset() }
    }

    /// Checks for interrupts, and runs one step in the emptied per-tuple memory.
    #[inline]
    pub fn in_batch<T>(self, work: impl FnOnce() -> T) -> T {
        check_for_interrupts();
        self.reset_batch();
        self.0.eval_context().row_memory().run(work)
    }

    pub fn in_query<T>(self, work: impl FnOnce() -> T) -> T {
        self.0.executor().context().run(work)
    }

    /// `None` unless a parallel plan is running.
    pub fn area(self) -> Option<SharedArea> {
        self.0.executor().shared_area()
    }
}
