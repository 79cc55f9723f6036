//! Calls a set-returning function with the protocol of ProjectSet.

use super::{Descriptor, EvalContext, Executor, Slot, SlotKind};
use crate::node::{NodeList, Ref, nodes, set};
use crate::pg_sys::{self, Datum, ExprDoneCond, FuncExpr, SetExprState};

/// Lives as long as its executor state.
pub struct SetCall {
    state: Ref<SetExprState>,
    arguments: Slot,
    /// Reset for each result.
    context: EvalContext,
    /// Reset for each call.
    call_context: EvalContext,
}

impl SetCall {
    /// Checks the EXECUTE privilege. Must run in the query's memory context.
    pub fn new(call: Ref<FuncExpr>, executor: Executor) -> Self {
        let columns = NodeList::of(
            nodes!(call.args).iter().zip(1..).map(|(value, number)| value.as_column(pg_sys::INDEX_VAR, number)),
        );
        let (context, call_context) = (executor.new_eval_context(), executor.new_eval_context());
        let arguments = executor.new_slot(Descriptor::of_expressions(columns.iter()), SlotKind::Virtual).store_nulls();
        context.set_scan_row(arguments);
        let call = call.shallow_copy();
        set!(call, args = columns);
        // SAFETY: the arguments are columns of the context's scan row. Without a parent, they assume nothing about its slot.
        let state = unsafe {
            Ref::of(pg_sys::ExecInitFunctionResultSet(call.raw().cast(), context.raw(), std::ptr::null_mut()))
        };
        Self { state, arguments, context, call_context }
    }

    pub fn is_strict(&self) -> bool {
        self.state.func.fn_strict
    }

    /// Abandons the current call.
    pub fn restart(&mut self) {
        // SAFETY: the context belongs to this call, and holds only its last result.
        unsafe { pg_sys::ReScanExprContext(self.context.raw()) };
    }

    /// # Safety
    /// The previous call must have ended. The values must match the arguments, and stay valid until this one ends.
    #[inline]
    pub unsafe fn start(&mut self, values: impl Iterator<Item = Option<Datum>>) {
        // SAFETY: the memory holds only the previous call's arguments, and the slot has a column for each value.
        unsafe {
            self.call_context.row_memory().reset();
            values.enumerate().for_each(|(index, value)| self.arguments.set(index, value));
        }
    }

    /// Passes the next result to `receive` in short-lived memory, and says whether it is known to be the last. `None` at the end.
    #[inline]
    pub fn next<R>(&mut self, receive: impl FnOnce(Option<Datum>) -> R) -> Option<(R, bool)> {
        let (memory, mut is_null, mut status) = (self.context.row_memory(), false, ExprDoneCond::ExprEndResult);
        // SAFETY: the previous result was only lent to its receiver.
        unsafe { memory.reset() };
        memory.run(|| {
            let (state, context, arguments) =
                (self.state.raw(), self.context.raw(), self.call_context.row_memory().raw());
            // SAFETY: the scan row holds the arguments, whose copies stay in their context until the next `start`.
            let value =
                unsafe { pg_sys::ExecMakeFunctionResultSet(state, context, arguments, &mut is_null, &mut status) };
            (status != ExprDoneCond::ExprEndResult)
                .then(|| (receive((!is_null).then_some(value)), status == ExprDoneCond::ExprSingleResult))
        })
    }
}
