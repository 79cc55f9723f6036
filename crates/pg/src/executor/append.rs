//! The children of a running Append, subquery scan or CTE scan.

use super::{ExecNode, Tuplestore};
use crate::node::Ref;
use crate::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg_sys::{AppendState, CteScanState, SubqueryScanState};

impl Ref<AppendState> {
    /// The children that initial pruning has left.
    pub fn members(self) -> impl Iterator<Item = ExecNode> {
        (0..self.as_nplans).map(move |index| self.member(index))
    }

    fn member(self, index: i32) -> ExecNode {
        assert!((0..self.as_nplans).contains(&index));
        // SAFETY: the array holds `as_nplans` initialized nodes.
        unsafe { ExecNode::of(*self.appendplans.add(index as usize)) }
    }

    // PRIVATE: [executor] Advances an Append node through its `choose_next_subplan`, and sets `as_begun`.
    // Check: `ExecAppend`.
    /// Advances to the next child as `ExecAppend` does, with run-time pruning and parallel assignment.
    pub fn choose_next(self) -> Option<ExecNode> {
        assert!(self.as_nasyncplans == 0);
        let choose = self.choose_next_subplan.filter(|_| self.as_nplans > 0)?;
        // SAFETY: this is the node's own callback, which needs only synchronous children.
        unsafe {
            pg_guard_ffi_boundary(|| choose(self.raw())).then_some(())?;
            (*self.raw()).as_begun = true;
        }
        Some(self.member(self.as_whichplan))
    }
}

impl Ref<CteScanState> {
    pub fn producer(self) -> ExecNode {
        // SAFETY: subplans are initialized before the plans that read them.
        unsafe { ExecNode::of(self.cteplanstate) }
    }

    // PRIVATE: [executor] Reads the tuplestore and the end flag of a CTE's leading scan.
    // Check: `CteScanNext`.
    /// Whether any scan of this CTE has fetched from the producer.
    pub fn has_started(self) -> bool {
        // SAFETY: every scan points to the first one of its CTE, which owns the tuplestore.
        unsafe { (*self.leader).eof_cte || Tuplestore::of((*self.leader).cte_table).len() > 0 }
    }
}

impl ExecNode {
    /// The input of a subquery scan.
    pub fn subquery_input(self) -> Option<Self> {
        // SAFETY: the subplan is initialized and ended with its scan.
        unsafe { Self::new(self.downcast::<SubqueryScanState>()?.subplan) }
    }
}
