//! CombineDistinct returns the rows of a Finalize Aggregate unchanged. It exists for the planner, to which it declares that the child's
//! `count(x)` is the query's `count(DISTINCT x)`.

use crate::execution::custom_node::{self};
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode, Slot, pass_through};
use crate::pg::pg_sys::{self, CustomScanState, TupleTableSlot};
use pgrx::pg_guard;

custom_node::row_node!(lazy c"CombineDistinct", State, ReScanCustomScan: rescan);

pub struct State {
    child: ExecNode,
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, _estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: core has initialized the node, which `create` has allocated for this state type.
    unsafe {
        let node = CustomNode::of(node);
        pass_through::declare_any_slot(node);
        custom_node::set_state(node.raw(), State { child: node.init_children(ExecFlags(flags))[0] });
    }
}

/// Not guarded: errors of the child pass through this frame, which owns nothing.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and its child does not use its state.
    let row = unsafe { custom_node::try_state::<State>(node).and_then(|state| pass_through::next_row(state.child)) };
    row.map_or(std::ptr::null_mut(), Slot::raw)
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: the node has begun and is not running, so nothing else borrows its state.
    unsafe { custom_node::rescan_child(node, state(node).child.raw()) };
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core ends a node once, after it has begun.
    unsafe { custom_node::end::<State>(node, |_| ()) };
}
