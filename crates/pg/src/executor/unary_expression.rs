//! A compiled expression of one argument, which can be cached across transactions.

use super::{CompiledExpr, EvalContext};
use crate::memory::Context;
use crate::node::{NodeRef, make};
use crate::pg_sys::{self, Datum, Oid};
use std::ffi::CStr;

/// Invariant: `memory` belongs to this value and holds the rest, and `context` has one executor parameter.
pub struct UnaryExpression {
    memory: Context,
    expression: CompiledExpr,
    context: EvalContext,
}

impl UnaryExpression {
    /// Stands for the argument in the expression.
    pub fn argument(r#type: Oid) -> NodeRef {
        make!(Param, paramkind = pg_sys::ParamKind::PARAM_EXEC, paramtype = r#type, paramtypmod = -1).node()
    }

    /// `build` runs in a new memory context with this name, and must allocate the whole expression there.
    pub fn compile(name: &'static CStr, build: impl FnOnce() -> NodeRef) -> Self {
        let memory = Context::current().child(name);
        let (expression, context) =
            memory.run(|| (CompiledExpr::standalone(build().planned()), EvalContext::standalone()));
        // SAFETY: both contexts are new. The memory leaves its parent only once nothing can fail, and `drop` frees it.
        unsafe {
            (*context.raw()).ecxt_param_exec_vals = memory.alloc(pg_sys::ParamExecData::default());
            pg_sys::MemoryContextSetParent(memory.raw(), Context::top().raw());
        }
        Self { memory, expression, context }
    }

    /// The result is valid until the next call.
    ///
    /// # Safety
    /// `argument` must have the type of the [`Self::argument`], which must be the expression's only input.
    pub unsafe fn evaluate(&self, argument: Datum) -> Option<Datum> {
        // SAFETY: the row memory holds only the previous result, and the context has the one parameter.
        unsafe {
            self.context.row_memory().reset();
            (*self.context.ecxt_param_exec_vals).value = argument;
            self.expression.evaluate(self.context)
        }
    }
}

impl Drop for UnaryExpression {
    fn drop(&mut self) {
        // SAFETY: the context belongs to this value alone, and no abort frees it.
        unsafe { self.memory.delete() }
    }
}
