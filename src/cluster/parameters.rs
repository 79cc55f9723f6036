//! Values as parameters of statements for other nodes.

use crate::pg::exact::ExactText;
use crate::pg::server;
use pgrx::pg_sys::*;
use std::ffi::{CStr, CString};

/// Whether a type's values are the same text everywhere: not those of users, of which another node may have another definition, not money,
/// which is written as the server's locale has it, and not rows.
pub fn is_portable(kind: Oid) -> bool {
    const MONEY: [u32; 2] = [790, 791];
    let number = kind.to_u32();
    number < FirstGenbkiObjectId && !MONEY.contains(&number) && ![RECORDOID, RECORDARRAYOID].contains(&kind)
}

/// The parameter with this number that stands for an expression, and says what type it is.
///
/// # Safety
/// `expression` must be valid.
pub unsafe fn parameter(number: i32, expression: *mut Node) -> *mut Node {
    // SAFETY: the caller's promise; nodes are zeroed and get their type.
    unsafe {
        let parameter = palloc0(size_of::<Param>()).cast::<Param>();
        (*parameter).xpr.type_ = NodeTag::T_Param;
        (*parameter).paramkind = ParamKind::PARAM_EXTERN;
        (*parameter).paramid = number;
        (*parameter).paramtype = exprType(expression);
        (*parameter).paramtypmod = -1;
        (*parameter).paramcollid = exprCollation(expression);
        let typed = palloc0(size_of::<RelabelType>()).cast::<RelabelType>();
        (*typed).xpr.type_ = NodeTag::T_RelabelType;
        (*typed).arg = parameter.cast();
        (*typed).resulttype = (*parameter).paramtype;
        (*typed).resulttypmod = -1;
        (*typed).resultcollid = (*parameter).paramcollid;
        (*typed).relabelformat = CoercionForm::COERCE_EXPLICIT_CAST;
        typed.cast()
    }
}

/// Types whose values are written in one way, whatever names the session sees.
const PLAIN: [Oid; 17] = [
    BOOLOID,
    INT2OID,
    INT4OID,
    INT8OID,
    FLOAT4OID,
    FLOAT8OID,
    NUMERICOID,
    TEXTOID,
    VARCHAROID,
    BPCHAROID,
    UUIDOID,
    DATEOID,
    TIMEOID,
    TIMETZOID,
    TIMESTAMPOID,
    TIMESTAMPTZOID,
    INTERVALOID,
];

/// The values of expressions, of which the types are given as well, as text that other nodes read in the same way.
///
/// # Safety
/// The expressions must belong to the node of this context.
pub unsafe fn written(expressions: &[(*mut ExprState, Oid)], context: *mut ExprContext) -> Vec<Option<CString>> {
    // They are computed as the session's settings say, and only written in another way.
    // SAFETY: the caller's promise.
    let values: Vec<_> =
        expressions.iter().map(|(value, kind)| (unsafe { evaluate(*value, context) }, *kind)).collect();
    // SAFETY: each value is of its expression's type.
    let write = || values.iter().map(|(value, kind)| value.map(|value| unsafe { text(value, *kind) })).collect();
    let _exact = ExactText::begin();
    match expressions.iter().all(|(_, kind)| PLAIN.contains(kind)) {
        true => write(),
        false => server::with_system_names(write),
    }
}

/// # Safety
/// As for [`written`].
unsafe fn evaluate(expression: *mut ExprState, context: *mut ExprContext) -> Option<Datum> {
    let mut null = false;
    // SAFETY: the caller's promise.
    let value = unsafe { ExecEvalExprSwitchContext(expression, context, &mut null) };
    (!null).then_some(value)
}

/// # Safety
/// The value must be one of the type.
unsafe fn text(value: Datum, kind: Oid) -> CString {
    // SAFETY: the caller's promise; an output function gives a terminated string.
    unsafe {
        let (mut function, mut varying) = (InvalidOid, false);
        getTypeOutputInfo(kind, &mut function, &mut varying);
        CStr::from_ptr(OidOutputFunctionCall(function, value)).to_owned()
    }
}
