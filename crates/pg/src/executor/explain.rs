//! Adds properties to the output of EXPLAIN.

use super::ExecNode;
use super::handle::handle;
use crate::compat;
use crate::node::NodeRef;
use crate::pg_sys::{self, List};
use std::ffi::{CStr, CString};

handle! {
    /// Invariant: the state of an EXPLAIN that is printing a plan.
    Explain(pg_sys::ExplainState)
}

impl Explain {
    pub fn text(self, label: &CStr, value: &CStr) {
        // SAFETY: both strings are terminated, and are copied to the output.
        unsafe { pg_sys::ExplainPropertyText(label.as_ptr(), value.as_ptr(), self.raw()) }
    }

    pub fn integer(self, label: &CStr, value: i64) {
        // SAFETY: the label is terminated, and the unit is optional.
        unsafe { pg_sys::ExplainPropertyInteger(label.as_ptr(), std::ptr::null(), value, self.raw()) }
    }

    /// Shown in kilobytes, rounded up.
    pub fn size(self, label: &CStr, bytes: usize) {
        // SAFETY: both strings are terminated.
        unsafe {
            pg_sys::ExplainPropertyInteger(label.as_ptr(), c"kB".as_ptr(), bytes.div_ceil(1024) as i64, self.raw())
        }
    }

    pub fn list(self, label: &CStr, values: &[CString]) {
        let values = values.iter().map(|value| value.as_ptr().cast_mut());
        // SAFETY: the list holds terminated strings, which are only read during the call.
        unsafe { pg_sys::ExplainPropertyList(label.as_ptr(), compat::list(values), self.raw()) }
    }

    /// Whether PostgreSQL qualifies the column names of upper nodes in this plan.
    pub fn qualifies_columns(self) -> bool {
        // SAFETY: the range table is set while a plan is printed.
        unsafe { compat::explains_tables(self.raw()) }
    }
}

/// The arguments of a node's EXPLAIN callback.
#[derive(Clone, Copy)]
pub struct NodeExplain {
    out: Explain,
    node: ExecNode,
    ancestors: *mut List,
}

impl NodeExplain {
    /// # Safety
    /// `out` must be printing `node`, whose ancestors are given.
    pub unsafe fn new(node: ExecNode, ancestors: *mut List, out: *mut pg_sys::ExplainState) -> Self {
        // SAFETY: `out` is printing a plan.
        Self { out: unsafe { Explain::of(out) }, node, ancestors }
    }

    /// The SQL text of an expression of the node's plan.
    pub fn deparse(self, expression: NodeRef, is_qualified: bool) -> CString {
        self.print(expression, is_qualified, false)
    }

    /// The same with its implicit casts.
    pub fn deparse_with_casts(self, expression: NodeRef, is_qualified: bool) -> CString {
        self.print(expression, is_qualified, true)
    }

    /// From the parent upward. These are plans, or the `SubPlan`s between them.
    pub fn ancestors(self) -> Vec<NodeRef> {
        // SAFETY: EXPLAIN's list holds nodes of the plan that it prints.
        unsafe { NodeRef::members(self.ancestors) }
    }

    fn print(self, expression: NodeRef, is_qualified: bool, shows_casts: bool) -> CString {
        // SAFETY: the context is that of the node's plan, and a column that it lacks raises an error. The result is terminated.
        unsafe {
            let context = pg_sys::set_deparse_context_plan(self.out.deparse_cxt, self.node.plan, self.ancestors);
            CStr::from_ptr(pg_sys::deparse_expression(expression.raw(), context, is_qualified, shows_casts)).to_owned()
        }
    }
}

impl std::ops::Deref for NodeExplain {
    type Target = Explain;

    fn deref(&self) -> &Explain {
        &self.out
    }
}
