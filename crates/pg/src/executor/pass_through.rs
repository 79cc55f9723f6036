//! For custom nodes that return the rows of a child unchanged.

use super::{CustomNode, ExecNode, Slot};
use crate::ffi::unguarded;
use crate::node::set;
use crate::pg_sys::{self, AttrNumber};
use std::ffi::CStr;

/// Tells the parent that rows come in slots of any kind.
pub fn declare_any_slot(node: CustomNode) {
    set!(*node, ss.ps.resultopsset = true, ss.ps.resultopsfixed = false);
}

/// [`ExecNode::next_row`] without an error guard, so that the child's errors retain all their fields.
///
/// # Safety
/// No Rust frame between PostgreSQL and this call may own anything.
#[inline]
pub unsafe fn next_row(child: ExecNode) -> Option<Slot> {
    // SAFETY: these are the steps of `ExecProcNode` for an initialized node, and an error skips no destructor.
    unsafe {
        if child.has_changed_parameters() {
            unguarded::ExecReScan(child.raw());
        }
        Slot::new(child.ExecProcNode?(child.raw()))?.non_empty()
    }
}

/// The number of a junk column in the child's rows.
pub fn junk_column(child: ExecNode, name: &CStr) -> Option<AttrNumber> {
    // SAFETY: a plan's target list consists of target entries, and the name is a C string.
    Some(unsafe { pg_sys::ExecFindJunkAttributeInTlist(child.plan().targetlist, name.as_ptr()) })
        .filter(|number| *number != 0)
}
