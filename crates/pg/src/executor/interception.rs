//! Replaces the method through which a plan node returns its rows.

use super::ExecNode;
use crate::pg_sys::{PlanState, TupleTableSlot};

pub type NextRow = unsafe extern "C-unwind" fn(*mut PlanState) -> *mut TupleTableSlot;

// PRIVATE: [executor] Replaces a node's `ExecProcNodeReal`.
// Check: `ExecProcNodeFirst`, `ExecProcNodeInstr`.
/// Replaces a node's method within its instrumentation, so that EXPLAIN counts the rows of `wrapper`. Returns the previous method.
///
/// # Safety
/// The node must not have run yet, and `wrapper` must return null or a slot that its parent accepts.
pub unsafe fn wrap(node: ExecNode, wrapper: NextRow) -> Option<NextRow> {
    // SAFETY: the node is initialized, and reads this field at its first call.
    unsafe { (*node.raw()).ExecProcNodeReal.replace(wrapper) }
}

/// Answers the calls of a node's parent in its place. EXPLAIN counts only what the node itself returns.
pub struct Interception {
    node: ExecNode,
    own: Option<NextRow>,
    replacement: NextRow,
}

// PRIVATE: [executor] Replaces a node's `ExecProcNode`, and restores it for each of the node's own calls.
// Check: `ExecProcNodeFirst`.
impl Interception {
    /// # Safety
    /// The node must not be running, and must outlive all calls of [`Self::bypass`]. `replacement` must return null or a slot that the
    /// parent accepts.
    pub unsafe fn begin(node: ExecNode, replacement: NextRow) -> Self {
        // SAFETY: the node is initialized, and nothing is calling through this field.
        let own = unsafe { (*node.raw()).ExecProcNode.replace(replacement) };
        Self { node, own, replacement }
    }

    /// Runs `body`, in which the node returns its own rows.
    pub fn bypass<R>(&mut self, body: impl FnOnce() -> R) -> R {
        // SAFETY: the node is alive, and gets back a method that it had.
        unsafe { (*self.node.raw()).ExecProcNode = self.own };
        let result = body();
        // SAFETY: the node is no longer running. Its first call has replaced its method, which is therefore saved again.
        self.own = unsafe { (*self.node.raw()).ExecProcNode.replace(self.replacement) };
        result
    }
}
