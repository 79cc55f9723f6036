//! Finished plan trees, and strings stored in them.

use crate::pg::compat::pointers;
use crate::pg::pg_sys::{self, Append, CustomScan, MergeAppend, Node, NodeTag, Plan, SubqueryScan};
use std::ffi::{CStr, CString};

/// The plans right below another one; some may be null.
///
/// # Safety
/// `plan` must be valid.
pub unsafe fn plans_below(plan: *mut Plan) -> Vec<*mut Plan> {
    // SAFETY: `plan` is a plan node, and its tag is checked before each cast.
    unsafe {
        let mut below = match (*plan).type_ {
            NodeTag::T_Append => pointers((*plan.cast::<Append>()).appendplans),
            NodeTag::T_MergeAppend => pointers((*plan.cast::<MergeAppend>()).mergeplans),
            NodeTag::T_SubqueryScan => vec![(*plan.cast::<SubqueryScan>()).subplan],
            NodeTag::T_CustomScan => pointers((*plan.cast::<CustomScan>()).custom_plans),
            _ => Vec::new(),
        };
        below.extend([(*plan).lefttree, (*plan).righttree]);
        below
    }
}

/// A text as a node, in the current memory context.
pub fn string(text: &str) -> *mut Node {
    let text = CString::new(text).unwrap_or_default();
    // SAFETY: both copy what they are given, or raise an ERROR.
    unsafe { pg_sys::makeString(pg_sys::pstrdup(text.as_ptr())).cast() }
}

/// The text of such a node.
///
/// # Safety
/// `node` must come from [`string`].
pub unsafe fn text(node: *mut Node) -> String {
    // SAFETY: `node` is a String node, whose value is terminated.
    unsafe { CStr::from_ptr((*node.cast::<pg_sys::String>()).sval).to_string_lossy().into_owned() }
}
