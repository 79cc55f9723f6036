//! Values that only this session knows: parameters, and what functions say that are the same throughout a statement, such as `now()` or
//! `current_user`, and of subqueries that do not depend on the row. They are computed here, once, and stand in the statement that nodes get.

use super::subquery;
use crate::pg::compat;
use pgrx::pg_sys::{self, Node, NodeTag, ParamListInfo, PlannerGlobal, PlannerInfo, Query};
use std::ffi::c_void;

/// A copy of a statement in which such values are constants.
///
/// # Safety
/// `query` must be analysed and not planned, `parameters` those of its execution, or null.
pub unsafe fn filled_in(query: *mut Query, parameters: ParamListInfo) -> *mut Query {
    // SAFETY: the caller's promise; of a planner only the parameters are looked at.
    unsafe {
        let global = pg_sys::palloc0(size_of::<PlannerGlobal>()).cast::<PlannerGlobal>();
        (*global).type_ = NodeTag::T_PlannerGlobal;
        (*global).boundParams = parameters;
        let root = pg_sys::palloc0(size_of::<PlannerInfo>()).cast::<PlannerInfo>();
        (*root).type_ = NodeTag::T_PlannerInfo;
        (*root).glob = global;
        fill_in(pg_sys::copyObjectImpl(query.cast()).cast::<Node>(), root.cast()).cast()
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn fill_in(node: *mut Node, root: *mut c_void) -> *mut Node {
    if node.is_null() {
        return node;
    }
    // SAFETY: the mutators pass valid nodes, and the context that they were given.
    unsafe {
        let tag = (*node).type_;
        if tag == NodeTag::T_Query {
            return compat::mutate_query(node.cast(), fill_in, root).cast();
        }
        if tag == NodeTag::T_SubLink && subquery::is_independent(node.cast()) {
            let parameters = (*(*root.cast::<PlannerInfo>()).glob).boundParams;
            let computed = subquery::computed(node.cast(), parameters);
            return if (*computed).type_ == NodeTag::T_Const { computed } else { fill_in(computed, root) };
        }
        if may_be_constant(tag) {
            let value = pg_sys::estimate_expression_value(root.cast(), node);
            if (*value).type_ == NodeTag::T_Const {
                return value;
            }
        }
        compat::mutate_expression(node, fill_in, root)
    }
}

/// Whether nodes of this kind compute something. Others are constants, or say where things are.
pub fn may_be_constant(tag: NodeTag) -> bool {
    use NodeTag::*;
    matches!(
        tag,
        T_Param
            | T_FuncExpr
            | T_OpExpr
            | T_DistinctExpr
            | T_NullIfExpr
            | T_ScalarArrayOpExpr
            | T_BoolExpr
            | T_RelabelType
            | T_CoerceViaIO
            | T_ArrayCoerceExpr
            | T_CaseExpr
            | T_ArrayExpr
            | T_CoalesceExpr
            | T_MinMaxExpr
            | T_SQLValueFunction
            | T_NullTest
            | T_BooleanTest
            | T_CoerceToDomain
    )
}
