//! The environment in which aggregate support functions run outside an Agg node.

use super::{EvalContext, Executor};
use crate::fmgr::call_frame::CallFrame;
use crate::memory::Context;
use crate::node::{NodeList, Ref, make};
use crate::pg_sys::{self, AggState, Aggref, NodeTag, Oid, ParamKind};

/// A stand-in `AggState` with the fields that `AggCheckCallContext`, `AggGetAggref`, `AggGetTempMemoryContext`, `AggStateIsShared`
/// and `AggRegisterCallback` read. It lives as long as its executor state.
pub struct AggregateContext {
    node: Ref<AggState>,
    collation: Oid,
    states: EvalContext,
    pub temporary: EvalContext,
}

impl AggregateContext {
    // PRIVATE: [executor] Passes aggregate support functions a stand-in `AggState`.
    // Check: The fields that `AggCheckCallContext`, `AggGetAggref`, `AggGetTempMemoryContext`, `AggStateIsShared` and
    // `AggRegisterCallback` read.
    /// Must run in the query's memory context.
    pub fn new(call: Ref<Aggref>, executor: Executor) -> Self {
        let (states, temporary) = (executor.new_eval_context(), executor.new_eval_context());
        let mut node = AggState { curaggcontext: states.raw(), tmpcontext: temporary.raw(), ..Default::default() };
        node.curpertrans =
            Context::current().alloc(pg_sys::AggStatePerTransData { aggref: call.raw(), ..Default::default() });
        (node.ss.ps.type_, node.ss.ps.state, node.ss.ps.ps_ExprContext) =
            (NodeTag::T_AggState, executor.raw(), temporary.raw());
        // SAFETY: the tag is set, and every pointer is null or belongs to the query.
        Self { node: unsafe { Ref::alloc(node) }, collation: call.inputcollid, states, temporary }
    }

    #[inline]
    pub fn state_memory(&self) -> Context {
        self.states.row_memory()
    }

    /// A frame for a support function, with an expression from which it can resolve polymorphic types.
    pub fn frame(&self, function: Oid, types: &[Oid], result: Oid, is_variadic: bool) -> CallFrame {
        let collation = self.collation;
        let arguments = NodeList::of(types.iter().map(|&kind| {
            make!(
                Param,
                paramkind = ParamKind::PARAM_EXEC,
                paramid = -1,
                paramtype = kind,
                paramtypmod = -1,
                paramcollid = collation,
                location = -1
            )
        }));
        let call = make!(
            FuncExpr,
            funcid = function,
            funcresulttype = result,
            funcvariadic = is_variadic,
            inputcollid = collation,
            args = arguments,
            location = -1
        );
        CallFrame::new(function, call.node(), types.len(), Some(self.node))
    }

    /// Runs the callbacks that the functions have registered, and frees all states.
    ///
    /// # Safety
    /// No earlier state may be used afterwards.
    pub unsafe fn free_states(&self) {
        // SAFETY: the context is live, and holds only dead states.
        unsafe { pg_sys::ReScanExprContext(self.states.raw()) };
    }
}
