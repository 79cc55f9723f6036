//! Recognizes expressions that may be evaluated for additional rows, because no row makes them raise an error.
//!
//! Overflow is disregarded for numerics (131,072 digits), and for times that are cast or shifted by a constant (the year 294276).

use super::joined_subqueries::{compares, is_exact};
use crate::pg::node::{NodeRef, children, items};
use crate::pg::pg_sys::{NodeTag::*, *};

/// Of a whole expression or query. It is also deterministic.
pub fn is_infallible(node: NodeRef) -> bool {
    if can_fail(node) { is_folded(node) } else { !node.any_child(&mut |child| !is_infallible(child)) }
}

/// The planner evaluates such an expression, whichever rows there are.
fn is_folded(node: NodeRef) -> bool {
    // SAFETY: the handle is a well-formed expression.
    !node.contains(&mut |part| {
        !matches!(part.tag(), T_Const | T_List | T_OpExpr | T_FuncExpr | T_RelabelType | T_CoerceViaIO)
    }) && !unsafe { contain_mutable_functions(node.raw()) || expression_returns_set(node.raw()) }
}

/// Of the node itself, without its arguments.
pub fn can_fail(node: NodeRef) -> bool {
    if let Some(call) = node.cast::<OpExpr>() {
        return !compares(call.opno)
            && !node.functions().iter().all(|function| is_total(*function, &children!(call.args)));
    }
    if let Some(query) = node.cast::<Query>() {
        let is_irregular = items!(query.rtable, RangeTblEntry)
            .any(|entry| entry.self_reference || entry.relkind as u8 == RELKIND_FOREIGN_TABLE);
        return is_irregular || query.has_limit() || query.hasDistinctOn || !query.rowMarks.is_null();
    }
    !(node.cast::<FuncExpr>().is_some_and(|call| is_total(call.funcid, &children!(call.args)))
        || node.cast::<ScalarArrayOpExpr>().is_some_and(|call| compares(call.opno))
        || node.cast::<Aggref>().is_some_and(is_exact)
        || node.cast::<ArrayExpr>().is_some_and(|array| !array.multidims)
        || node
            .cast::<SubLink>()
            .is_some_and(|link| matches!(link.subLinkType, SubLinkType::EXISTS_SUBLINK | SubLinkType::ANY_SUBLINK))
        || matches!(
            node.tag(),
            T_Var
                | T_Const
                | T_Param
                | T_List
                | T_FromExpr
                | T_JoinExpr
                | T_RangeTblRef
                | T_TargetEntry
                | T_SortGroupClause
                | T_SetOperationStmt
                | T_BoolExpr
                | T_NullTest
                | T_BooleanTest
                | T_RelabelType
                | T_CollateExpr
                | T_CoalesceExpr
                | T_CaseExpr
                | T_CaseTestExpr
                | T_MinMaxExpr
                | T_SQLValueFunction
        ))
}

fn is_total(function: Oid, arguments: &[NodeRef]) -> bool {
    let is_constant = |number: usize| arguments.get(number).is_some_and(|argument| is_folded(*argument));
    let second = || arguments.get(1).map(|argument| argument.without_implicit_casts());
    match function.to_u32() {
        F_NOW
        | F_LOWER_TEXT
        | F_UPPER_TEXT
        | F_BTRIM_TEXT
        | F_LENGTH_TEXT
        | F_TEXT_BPCHAR
        | F_NUMERIC_ADD
        | F_NUMERIC_SUB
        | F_NUMERIC_MUL
        | F_JSONB_OBJECT_FIELD
        | F_JSONB_OBJECT_FIELD_TEXT
        | F_JSONB_EXTRACT_PATH
        | F_JSONB_EXTRACT_PATH_TEXT
        | F_JSONB_CONTAINS
        | F_STRING_TO_ARRAY_TEXT_TEXT
        | F_DATE_TIMESTAMP
        | F_DATE_TIMESTAMPTZ
        | F_TIMESTAMP_DATE
        | F_TIMESTAMPTZ_DATE
        | F_TIMESTAMP_TIMESTAMPTZ
        | F_TIMESTAMPTZ_TIMESTAMP => true,
        F_DATE_PLI
        | F_DATE_MII
        | F_DATE_PL_INTERVAL
        | F_DATE_MI_INTERVAL
        | F_TIMESTAMP_PL_INTERVAL
        | F_TIMESTAMP_MI_INTERVAL
        | F_TIMESTAMPTZ_PL_INTERVAL
        | F_TIMESTAMPTZ_MI_INTERVAL => is_constant(1),
        F_DATE_TRUNC_TEXT_TIMESTAMP
        | F_DATE_TRUNC_TEXT_TIMESTAMPTZ
        | F_EXTRACT_TEXT_DATE
        | F_EXTRACT_TEXT_TIMESTAMP
        | F_EXTRACT_TEXT_TIMESTAMPTZ => is_constant(0),
        F_INT4DIV | F_INT4MOD | F_INT84DIV | F_INT8MOD | F_NUMERIC_DIV => {
            second().and_then(NodeRef::constant_value::<i32>).is_some_and(|divisor| divisor > 0)
        }
        F_TEXTLIKE | F_TEXTNLIKE | F_TEXTICLIKE | F_TEXTICNLIKE => {
            second().and_then(NodeRef::cast::<Const>).is_some_and(|pattern| {
                // SAFETY: the constant is a string that is not null.
                !pattern.constisnull
                    && !unsafe { std::ffi::CStr::from_ptr(text_to_cstring(pattern.constvalue.cast_mut_ptr())) }
                        .to_bytes()
                        .ends_with(b"\\")
            })
        }
        number => {
            number < FirstNormalObjectId
                // SAFETY: the function exists, since an expression calls it.
                && unsafe { get_func_leakproof(function) && func_volatile(function) as u8 != PROVOLATILE_VOLATILE }
        }
    }
}
