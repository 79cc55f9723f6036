//! Values as parameters of statements for other nodes.

use super::codec::Encoder;
use crate::pg::executor::{CompiledExpr, EvalContext};
use crate::pg::node::{NodeRef, make};
use crate::pg::pg_sys::{CoercionForm, Datum, ExprContext, ExprState, Oid, ParamKind};
use std::ffi::CString;

/// `$number::type`, which stands for an expression.
pub fn placeholder(number: i32, value: NodeRef) -> NodeRef {
    let (kind, collation) = (value.result_type(), value.collation());
    let parameter = make!(
        Param,
        paramkind = ParamKind::PARAM_EXTERN,
        paramid = number,
        paramtype = kind,
        paramtypmod = -1,
        paramcollid = collation,
        location = -1
    );
    make!(
        RelabelType,
        arg = parameter.node(),
        resulttype = kind,
        resulttypmod = -1,
        resultcollid = collation,
        relabelformat = CoercionForm::COERCE_EXPLICIT_CAST,
        location = -1
    )
    .node()
}

/// Evaluates expressions of the given types, and encodes their values for other nodes.
///
/// # Safety
/// The expressions must belong to the plan node of this context.
pub unsafe fn encode_all(expressions: &[(*mut ExprState, Oid)], context: *mut ExprContext) -> Vec<Option<CString>> {
    // SAFETY: each value has the type of its expression, and its text is copied at once.
    let text = |(value, kind): &(*mut ExprState, Oid)| unsafe {
        Some(Encoder::new(*kind).encode(evaluate(*value, context)?).to_owned())
    };
    expressions.iter().map(text).collect()
}

/// # Safety
/// The expression must belong to the plan node of this context. The value is allocated in its per-tuple memory.
pub unsafe fn evaluate(expression: *mut ExprState, context: *mut ExprContext) -> Option<Datum> {
    // SAFETY: the context provides the parameters that the expression was initialised for.
    unsafe { CompiledExpr::of(expression).evaluate(EvalContext::of(context)) }
}
