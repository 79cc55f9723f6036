//! Expressions and queries as the planner has them.

mod modify;

pub use modify::*;

use crate::pg_sys;
#[cfg(feature = "pg15")]
use crate::pg_sys::{expression_tree_mutator, query_tree_mutator};
#[cfg(not(feature = "pg15"))]
use crate::pg_sys::{
    expression_tree_mutator_impl as expression_tree_mutator, query_tree_mutator_impl as query_tree_mutator,
};
use std::ffi::c_void;

/// Makes a Var or a PlaceHolderVar stand above the same outer joins as another one. Does nothing to other nodes, nor before 16, where they do not say.
///
/// # Safety
/// Both must be nodes of the same type.
pub unsafe fn take_nulling_joins(node: *mut pg_sys::Node, from: *mut pg_sys::Node) {
    #[cfg(feature = "pg15")]
    let _ = (node, from);
    // SAFETY: `node` and `from` have the same type, which the tag identifies. The set is copied, not shared.
    #[cfg(not(feature = "pg15"))]
    unsafe {
        match (*node).type_ {
            pg_sys::NodeTag::T_Var => {
                let (node, from) = (node.cast::<pg_sys::Var>(), from.cast::<pg_sys::Var>());
                (*node).varnullingrels = pg_sys::bms_copy((*from).varnullingrels);
            }
            pg_sys::NodeTag::T_PlaceHolderVar => {
                let (node, from) = (node.cast::<pg_sys::PlaceHolderVar>(), from.cast::<pg_sys::PlaceHolderVar>());
                (*node).phnullingrels = pg_sys::bms_copy((*from).phnullingrels);
            }
            _ => {}
        }
    }
}

/// Notes that a column stands above an outer join that may have made it NULL. Before 16 columns do not say so.
///
/// # Safety
/// `column` must be valid, `join` the number of a join among the query's tables.
pub unsafe fn add_nulling_join(column: *mut pg_sys::Var, join: i32) {
    #[cfg(feature = "pg15")]
    let _ = (column, join);
    // SAFETY: `column` is a valid Var, whose set is null or palloc'd, and is replaced by the result.
    #[cfg(not(feature = "pg15"))]
    unsafe {
        (*column).varnullingrels = pg_sys::bms_add_member((*column).varnullingrels, join);
    }
}

/// Copies the privilege check of a table to another query. In 15 it is part of the range table entry.
///
/// # Safety
/// `entry` must be the only table of `to`, and a copy of one of `from`.
pub unsafe fn copy_permissions(from: *mut pg_sys::Query, entry: *mut pg_sys::RangeTblEntry, to: *mut pg_sys::Query) {
    #[cfg(feature = "pg15")]
    let _ = (from, entry, to);
    // SAFETY: both queries and `entry` are valid. `rteperminfos` holds `RTEPermissionInfo` nodes, and the index is checked.
    #[cfg(not(feature = "pg15"))]
    unsafe {
        let number = (*entry).perminfoindex.checked_sub(1).unwrap_or(u32::MAX) as usize;
        let Some(known) = super::pointers::<pg_sys::RTEPermissionInfo>((*from).rteperminfos).get(number).copied()
        else {
            return;
        };
        (*to).rteperminfos = super::list([pg_sys::copyObjectImpl(known.cast()).cast::<pg_sys::RTEPermissionInfo>()]);
        (*entry).perminfoindex = 1;
    }
}

/// The role whose privileges are checked: the owner of the view that names the table. Invalid for the current user.
///
/// # Safety
/// `entry` must be a table of the analysed query.
pub unsafe fn check_as_user(query: *const pg_sys::Query, entry: *const pg_sys::RangeTblEntry) -> pg_sys::Oid {
    // SAFETY: `entry` belongs to the valid `query`. `rteperminfos` holds `RTEPermissionInfo` nodes, and the index is checked.
    unsafe {
        #[cfg(feature = "pg15")]
        return if query.is_null() { pg_sys::InvalidOid } else { (*entry).checkAsUser };
        #[cfg(not(feature = "pg15"))]
        {
            let number = (*entry).perminfoindex.checked_sub(1).unwrap_or(u32::MAX) as usize;
            let known = super::pointers::<pg_sys::RTEPermissionInfo>((*query).rteperminfos).get(number).copied();
            known.map_or(pg_sys::InvalidOid, |known| (*known).checkAsUser)
        }
    }
}

/// The role whose privileges are checked: the owner of the view that names the table. Invalid for the current user.
///
/// # Safety
/// Both must belong to the same base relation, which is being planned.
pub unsafe fn reader(rel: *mut pg_sys::RelOptInfo, entry: *mut pg_sys::RangeTblEntry) -> pg_sys::Oid {
    // SAFETY: `rel` and `entry` describe a base relation, and live until planning ends.
    unsafe {
        #[cfg(feature = "pg15")]
        return if rel.is_null() { pg_sys::InvalidOid } else { (*entry).checkAsUser };
        #[cfg(not(feature = "pg15"))]
        return if entry.is_null() { pg_sys::InvalidOid } else { (*rel).userid };
    }
}

/// Called with each part of an expression or a query, and the context; returns what takes its place.
type Mutator = unsafe extern "C-unwind" fn(*mut pg_sys::Node, *mut c_void) -> *mut pg_sys::Node;

/// A mutator as PostgreSQL declares it: up to 15 without the arguments that it gets.
#[cfg(feature = "pg15")]
fn declared(change: Mutator) -> Option<unsafe extern "C-unwind" fn() -> *mut pg_sys::Node> {
    // SAFETY: a function's address, which PostgreSQL calls with both arguments.
    Some(unsafe { std::mem::transmute::<Mutator, unsafe extern "C-unwind" fn() -> *mut pg_sys::Node>(change) })
}
#[cfg(not(feature = "pg15"))]
fn declared(change: Mutator) -> Option<Mutator> {
    Some(change)
}

/// A copy of an expression whose parts have been through a function.
///
/// # Safety
/// `node` must be an expression.
pub(crate) unsafe fn mutate_expression(
    node: *mut pg_sys::Node,
    change: Mutator,
    context: *mut c_void,
) -> *mut pg_sys::Node {
    // SAFETY: `node` is an expression tree. PostgreSQL passes `context` to `change` without reading it.
    unsafe { expression_tree_mutator(node, declared(change), context) }
}

/// The same for a query, whose parts are changed in place as far as they are no expressions.
///
/// # Safety
/// `query` must be valid.
pub(crate) unsafe fn mutate_query(
    query: *mut pg_sys::Query,
    change: Mutator,
    context: *mut c_void,
) -> *mut pg_sys::Query {
    // SAFETY: `query` is a valid tree. PostgreSQL passes `context` to `change` without reading it.
    unsafe { query_tree_mutator(query, declared(change), context, 0) }
}

/// Has all joins keep columns of a relation, up to the result of the query.
///
/// # Safety
/// `columns` must be columns of a base relation, before it is joined.
pub unsafe fn need_at_top(root: *mut pg_sys::PlannerInfo, columns: *mut pg_sys::List) {
    // SAFETY: `columns` are Vars of a base relation of `root`, whose target list can grow until it is joined.
    unsafe {
        let top = pg_sys::bms_make_singleton(0);
        #[cfg(feature = "pg15")]
        pg_sys::add_vars_to_targetlist(root, columns, top, true);
        #[cfg(not(feature = "pg15"))]
        pg_sys::add_vars_to_targetlist(root, columns, top);
    }
}

/// Whether a column stands for what a row was before the statement. Until 17 there is no way to say so.
///
/// # Safety
/// `column` must be valid.
pub unsafe fn is_old_value(column: *const pg_sys::Var) -> bool {
    #[cfg(feature = "pg18")]
    // SAFETY: `column` points to a valid Var, which is only read.
    return unsafe { (*column).varreturningtype } == pg_sys::VarReturningType::VAR_RETURNING_OLD;
    #[cfg(not(feature = "pg18"))]
    return column.is_null();
}

/// Whether a column of RETURNING is qualified with OLD or NEW, which PostgreSQL 18 allows.
pub fn is_old_or_new(_column: crate::node::Ref<pg_sys::Var>) -> bool {
    #[cfg(feature = "pg18")]
    return _column.varreturningtype != pg_sys::VarReturningType::VAR_RETURNING_DEFAULT;
    #[cfg(not(feature = "pg18"))]
    false
}
