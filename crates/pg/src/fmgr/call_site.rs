//! Where a function is called: the calling expression, and the FROM clause that expects its rows.

use super::frame::Frame;
use crate::executor::{Descriptor, EvalContext, Tuplestore};
use crate::node::{NodeRef, Ref, field, set};
use crate::pg_sys::{self, FuncExpr, SetFunctionReturnMode};

/// `None` unless the executor evaluates a plain function call.
#[inline]
pub fn expression(frame: Frame) -> Option<Ref<FuncExpr>> {
    // SAFETY: the frame is live. Its lookup data and their expression are null, or outlive the call.
    unsafe { NodeRef::new((*frame.raw()).flinfo.as_ref()?.fn_expr) }?.as_func()
}

/// Makes a function in FROM return a tuplestore, which the executor frees. Returns it with the expected row type.
pub fn materialize(frame: Frame) -> Option<(Tuplestore, Descriptor<'static>)> {
    // SAFETY: `resultinfo` is null or a node that outlives the call, and its tag proves the cast.
    let result = unsafe {
        let node =
            NodeRef::new((*frame.raw()).resultinfo).filter(|node| node.tag() == pg_sys::NodeTag::T_ReturnSetInfo)?;
        Ref::<pg_sys::ReturnSetInfo>::of(node.raw())
    };
    let (context, descriptor) = (EvalContext::from(field!(result.econtext)?), field!(result.expectedDesc)?.into());
    let is_scrollable = result.allowedModes & SetFunctionReturnMode::SFRM_Materialize_Random as i32 != 0;
    let rows = context.query_memory().run(|| Tuplestore::begin(is_scrollable));
    set!(result, returnMode = SetFunctionReturnMode::SFRM_Materialize, setResult = *rows);
    Some((rows, descriptor))
}
