//! Compiled expressions (`ExprState`) and the contexts in which they are evaluated (`ExprContext`).

use super::Slot;
use super::handle::handle;
use crate::memory::Context;
use crate::node::{NodeRef, list_of};
use crate::pg_sys::{self, Datum};
use std::ptr::null_mut;

handle! {
    /// Invariant: an expression context that outlives the handle.
    EvalContext(pg_sys::ExprContext)
}

impl EvalContext {
    /// Belongs to no query, and is freed with the current memory context.
    pub fn standalone() -> Self {
        // SAFETY: only allocates.
        unsafe { Self::of(pg_sys::CreateStandaloneExprContext()) }
    }

    /// Holds the results of evaluations.
    #[inline]
    pub fn row_memory(self) -> Context {
        // SAFETY: the expression context owns this memory context.
        unsafe { Context::of(self.ecxt_per_tuple_memory) }
    }

    #[inline]
    pub fn query_memory(self) -> Context {
        // SAFETY: the expression context itself is allocated there.
        unsafe { Context::of(self.ecxt_per_query_memory) }
    }

    #[inline]
    pub fn set_scan_row(self, slot: Slot) {
        // SAFETY: stores a live slot in a live context.
        unsafe { (*self.raw()).ecxt_scantuple = slot.raw() };
    }

    #[inline]
    pub fn set_outer_row(self, slot: Slot) {
        // SAFETY: stores a live slot in a live context.
        unsafe { (*self.raw()).ecxt_outertuple = slot.raw() };
    }

    /// Whether evaluating an expression may run an InitPlan, because it reads a parameter that has not been computed yet.
    ///
    /// # Safety
    /// The expression's executor parameters must be those of the context's plan.
    pub unsafe fn awaits_subquery(self, expression: NodeRef) -> bool {
        expression.contains(&mut |node| {
            let Some(parameter) = node.as_param().filter(|parameter| parameter.is_exec()) else { return false };
            // SAFETY: the array has an element for each executor parameter of the plan.
            unsafe { !(*self.ecxt_param_exec_vals.add(parameter.paramid as usize)).execPlan.is_null() }
        })
    }

    /// Runs the shutdown callbacks and frees the context.
    ///
    /// # Safety
    /// Neither the context nor a result in its memory may be used afterwards.
    pub unsafe fn free(self) {
        // SAFETY: the context is live, and this is its last use.
        unsafe { pg_sys::FreeExprContext(self.raw(), true) }
    }
}

handle! {
    /// Invariant: a compiled expression whose memory context outlives the handle.
    CompiledExpr(pg_sys::ExprState)
}

impl CompiledExpr {
    /// Compiles a planned expression that belongs to no plan node, in the current memory context.
    pub fn standalone(expression: NodeRef) -> Self {
        // SAFETY: the node is well-formed; one that needs a parent raises an error.
        unsafe { Self::of(pg_sys::ExecInitExpr(expression.raw(), null_mut())) }
    }

    /// The same for the conjunction of conditions. `None` if there are none.
    pub fn standalone_qual(conditions: impl IntoIterator<Item = NodeRef>) -> Option<Self> {
        // SAFETY: the list holds well-formed nodes; one that needs a parent raises an error.
        unsafe { Self::new(pg_sys::ExecInitQual(list_of(conditions), null_mut())) }
    }

    /// `None` for NULL. The result is allocated in the context's row memory.
    ///
    /// # Safety
    /// The context must supply the rows and executor parameters that the expression reads.
    #[inline]
    pub unsafe fn evaluate(self, context: EvalContext) -> Option<Datum> {
        let mut is_null = false;
        // SAFETY: both handles are live, and the context has the expression's inputs.
        let value = unsafe { pg_sys::ExecEvalExprSwitchContext(self.raw(), context.raw(), &mut is_null) };
        (!is_null).then_some(value)
    }

    /// NULL counts as false.
    ///
    /// # Safety
    /// As for [`Self::evaluate`].
    #[inline]
    pub unsafe fn is_true(self, context: EvalContext) -> bool {
        // SAFETY: both functions have the same requirements.
        unsafe { self.evaluate(context) }.is_some_and(|value| value.value() != 0)
    }
}
