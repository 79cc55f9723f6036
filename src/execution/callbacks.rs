//! Turns the executor's callbacks into methods of a node's state.
//!
//! A plan is a tree that one thread runs, so no callback of a node starts while another one has borrowed its state.

use super::custom_node::{self, NO_METHODS, Next};
use crate::pg::executor::{CustomNode, NodeExplain};
use crate::pg::pg_sys::{CustomExecMethods, CustomScanState, ExplainState, List, ScanState, TupleTableSlot};
use pgrx::pg_guard;

/// The state of a custom scan. Each method gets the node that owns it.
pub trait Callbacks: Sized {
    /// A node can put an unguarded fast path in front of [`guarded_next`].
    const NEXT: Next = guarded_next::<Self>;

    /// Stores the next row in the scan slot, before filter and projection. Clears the slot at the end.
    fn next_row(&mut self, node: CustomNode);

    fn rescan(&mut self, node: CustomNode);

    /// Releases files and scans before the children end. It is not called after an error.
    fn close(&mut self);

    fn explain(&self, node: CustomNode, out: NodeExplain);
}

/// The callbacks that all nodes with a state of type `T` have.
pub const fn methods<T: Callbacks>() -> CustomExecMethods {
    CustomExecMethods {
        ExecCustomScan: Some(execute::<T>),
        ReScanCustomScan: Some(rescan::<T>),
        EndCustomScan: Some(end::<T>),
        ExplainCustomScan: Some(explain::<T>),
        ..NO_METHODS
    }
}

/// Declares a node that computes its rows from its children. `$methods` is [`methods`] or an extension of it, and `$begin` builds the state.
macro_rules! computing_node {
    ($name:literal, $state:ty, $($methods:ident)::+, $begin:path $(, $batches:expr)?) => {
        $crate::execution::custom_node::named_node!($name, $state $(, $batches)?);

        static EXEC_METHODS: $crate::execution::custom_node::Methods<pgrx::pg_sys::CustomExecMethods> =
            $crate::execution::custom_node::Methods(pgrx::pg_sys::CustomExecMethods {
                CustomName: NAME.as_ptr(),
                BeginCustomScan: Some(begin_node),
                ..$($methods)::+::<$state>()
            });

        #[pgrx::pg_guard]
        unsafe extern "C-unwind" fn create(plan: *mut pgrx::pg_sys::CustomScan) -> *mut pgrx::pg_sys::Node {
            // SAFETY: the executor passes a finished plan, and creates nodes in the query's memory context.
            unsafe {
                $crate::pg::compat::windows::make_explainable(plan);
                $crate::execution::custom_node::create::<$state>(&raw const EXEC_METHODS.0, None).cast()
            }
        }

        #[pgrx::pg_guard]
        unsafe extern "C-unwind" fn begin_node(
            node: *mut pgrx::pg_sys::CustomScanState,
            _executor: *mut pgrx::pg_sys::EState,
            flags: i32,
        ) {
            use $crate::pg::error::OrRaise;
            use $crate::pg::executor::{CustomNode, ExecFlags};
            // SAFETY: `node` comes from `create`, and the executor has initialized its slots and contexts.
            unsafe {
                let state = $begin(CustomNode::of(node), ExecFlags(flags)).or_raise();
                $crate::execution::custom_node::set_state::<$state>(node, state);
            }
        }
    };
}
pub(crate) use computing_node;

/// # Safety
/// `node` must have begun with a state of type `T`, which is not borrowed.
#[inline]
unsafe fn parts<'a, T>(node: *mut CustomScanState) -> (&'a mut T, CustomNode) {
    // SAFETY: the node is initialized, and this is the only reference to its state.
    unsafe { (custom_node::state(node), CustomNode::of(node)) }
}

/// Unguarded and owns nothing, so that errors of the filter and the projection keep all their fields.
unsafe extern "C-unwind" fn execute<T: Callbacks>(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: only a running node with a state of type `T` has this callback.
    unsafe { custom_node::computed_row(node, T::NEXT) }
}

/// # Safety
/// As for [`parts`].
#[pg_guard]
pub unsafe extern "C-unwind" fn guarded_next<T: Callbacks>(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: ExecScan passes the custom scan that it runs, whose state has this type.
    let (state, node) = unsafe { parts::<T>(scan.cast()) };
    state.next_row(node);
    node.scan_slot().raw()
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan<T: Callbacks>(node: *mut CustomScanState) {
    // SAFETY: only a node with a state of type `T` has this callback, and it is rescanned between its calls.
    let (state, node) = unsafe { parts::<T>(node) };
    state.rescan(node);
    node.reset_scan();
}

#[pg_guard]
unsafe extern "C-unwind" fn end<T: Callbacks>(node: *mut CustomScanState) {
    // SAFETY: only a node with a state of type `T` has this callback, and the executor ends it once.
    unsafe { custom_node::end(node, T::close) }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain<T: Callbacks>(
    node: *mut CustomScanState,
    ancestors: *mut List,
    out: *mut ExplainState,
) {
    // SAFETY: EXPLAIN is printing this node, which has a state of type `T` and is not running.
    let ((state, node), out) =
        unsafe { (parts::<T>(node), NodeExplain::new(CustomNode::of(node).base(), ancestors, out)) };
    state.explain(node, out);
}
