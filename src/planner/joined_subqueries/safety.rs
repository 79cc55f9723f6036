//! Decides which expressions can never raise an error, and so are safe to evaluate for extra rows and groups.

use crate::pg::node::Ref;
use crate::pg::pg_sys::{self, Aggref, Node, NodeTag, Oid, OpExpr, ScalarArrayOpExpr};
use crate::planner::infallible::{compares, is_exact, name_of};
use pgrx::pg_guard;
use std::ffi::c_void;

/// Whether conditions and columns can be evaluated for any row: columns, comparisons, logic and constants.
///
/// # Safety
/// `expression` must be null, an expression, a list of such, or a part of a query's FROM.
pub unsafe fn cannot_fail(expression: *mut Node) -> bool {
    // SAFETY: the caller's promise.
    unsafe { !may_fail(expression, std::ptr::null_mut()) }
}

/// Whether an aggregate can be computed for any group.
///
/// Sums are those that are kept wider than their arguments; a sum of floats may overflow.
///
/// # Safety
/// `call` must be an aggregate of a query that is not planned yet.
pub unsafe fn cannot_fail_in_groups(call: *mut Aggref) -> bool {
    // SAFETY: the arguments and the filter of a well-formed aggregate are null or expressions.
    unsafe { is_exact(Ref::of(call)) && cannot_fail((*call).args.cast()) && cannot_fail((*call).aggfilter.cast()) }
}

/// Whether an aggregate is the count, which is 0 of no rows where others are NULL.
pub fn is_count(call: &Aggref) -> bool {
    name_of(call.aggfnoid) == b"count"
}

#[pg_guard]
unsafe extern "C-unwind" fn may_fail(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called with the nodes of an expression, each of which has the type that its tag says.
    unsafe {
        if node.is_null() {
            return false;
        }
        let known = match (*node).type_ {
            NodeTag::T_Var
            | NodeTag::T_Const
            | NodeTag::T_Param
            | NodeTag::T_RelabelType
            | NodeTag::T_BoolExpr
            | NodeTag::T_NullTest
            | NodeTag::T_BooleanTest
            | NodeTag::T_ArrayExpr
            | NodeTag::T_List
            | NodeTag::T_TargetEntry
            | NodeTag::T_FromExpr
            | NodeTag::T_JoinExpr
            | NodeTag::T_RangeTblRef => true,
            NodeTag::T_OpExpr | NodeTag::T_DistinctExpr => compares((*node.cast::<OpExpr>()).opno),
            NodeTag::T_ScalarArrayOpExpr => compares((*node.cast::<ScalarArrayOpExpr>()).opno),
            _ => false,
        };
        if known {
            return pg_sys::expression_tree_walker(node, Some(may_fail), context);
        }
        // What depends on no row is computed when the query is planned, where an error does no harm. What depends on a parameter may wait for its value.
        pg_sys::contain_subplans(node)
            || pg_sys::contain_var_clause(node)
            || pg_sys::contain_volatile_functions(node)
            || (has_parameter(node, context) && fails_for_some(node, context))
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn has_parameter(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called with the nodes of an expression.
    unsafe {
        !node.is_null()
            && ((*node).type_ == NodeTag::T_Param || pg_sys::expression_tree_walker(node, Some(has_parameter), context))
    }
}

/// Whether an expression calls anything but arithmetic of times, which fails for none that a table has.
#[pg_guard]
unsafe extern "C-unwind" fn fails_for_some(node: *mut Node, context: *mut c_void) -> bool {
    // SAFETY: called with the nodes of an expression, each of which has the type that its tag says.
    unsafe {
        if node.is_null() {
            return false;
        }
        let harmless = match (*node).type_ {
            NodeTag::T_Const | NodeTag::T_Param | NodeTag::T_RelabelType | NodeTag::T_List => true,
            NodeTag::T_SQLValueFunction => true,
            NodeTag::T_OpExpr => moves_time(pg_sys::get_opcode((*node.cast::<OpExpr>()).opno)),
            NodeTag::T_FuncExpr => moves_time((*node.cast::<pg_sys::FuncExpr>()).funcid),
            _ => false,
        };
        !harmless || pg_sys::expression_tree_walker(node, Some(fails_for_some), context)
    }
}

/// Whether a function gives a time, or makes another one of a time.
fn moves_time(function: Oid) -> bool {
    matches!(
        function.to_u32(),
        pg_sys::F_NOW
            | pg_sys::F_DATE_PLI
            | pg_sys::F_DATE_MII
            | pg_sys::F_DATE_PL_INTERVAL
            | pg_sys::F_DATE_MI_INTERVAL
            | pg_sys::F_TIMESTAMP_PL_INTERVAL
            | pg_sys::F_TIMESTAMP_MI_INTERVAL
            | pg_sys::F_TIMESTAMPTZ_PL_INTERVAL
            | pg_sys::F_TIMESTAMPTZ_MI_INTERVAL
            | pg_sys::F_TIMESTAMP_DATE
            | pg_sys::F_TIMESTAMPTZ_DATE
            | pg_sys::F_TIMESTAMP_TIMESTAMPTZ
            | pg_sys::F_TIMESTAMPTZ_TIMESTAMP
            | pg_sys::F_DATE_TIMESTAMP
            | pg_sys::F_DATE_TIMESTAMPTZ
    )
}
