//! WITH in UPDATE and DELETE: its queries are put where their names stand, for the statement that nodes get has none.

use crate::pg::compat::{list, pointers};
use pgrx::pg_sys::{self, CmdType, CommonTableExpr, Node, NodeTag, Query, RangeTblEntry};
use std::ffi::{CStr, c_void};

/// A query of WITH, how deep below the statement its name is looked for, and how often it was found.
struct Named {
    name: *const std::ffi::c_char,
    query: *mut Query,
    level: i64,
    found: i32,
}

/// Whether a query may stand in several places, or has to.
unsafe fn may_move(expression: *mut CommonTableExpr) -> bool {
    // SAFETY: `expression` is valid.
    unsafe {
        let query = (*expression).ctequery.cast::<Query>();
        let varies = || pg_sys::contain_volatile_functions(query.cast()) || !(*query).limitCount.is_null();
        !(*expression).cterecursive && ((*expression).cterefcount <= 1 || !varies())
    }
}

/// Puts all queries of WITH in place, but for those that write, and those with which that would change what the statement does.
///
/// # Safety
/// `statement` must be analysed, and its parts not shared.
pub unsafe fn inline(statement: *mut Query) {
    // SAFETY: the caller's promise.
    unsafe {
        let mut kept = Vec::new();
        for expression in pointers::<CommonTableExpr>((*statement).cteList) {
            let query = (*expression).ctequery.cast::<Query>();
            if (*query).commandType != CmdType::CMD_SELECT || !may_move(expression) {
                kept.push(expression);
                continue;
            }
            let mut named = Named { name: (*expression).ctename, query, level: -1, found: 0 };
            visit(statement.cast(), (&raw mut named).cast());
        }
        (*statement).cteList = list(kept);
    }
}

/// Puts queries of a statement's WITH into another one of them, which writes; false if that would change what the statement does.
///
/// # Safety
/// As for [`inline`]; `inner` must be one of the queries.
pub unsafe fn inline_into(statement: *mut Query, inner: *mut Query) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        // The last ones first, for they may name others.
        for expression in pointers::<CommonTableExpr>((*statement).cteList).into_iter().rev() {
            let query = (*expression).ctequery.cast::<Query>();
            if (*query).commandType != CmdType::CMD_SELECT {
                continue;
            }
            let mut named = Named { name: (*expression).ctename, query, level: 0, found: 0 };
            let can_move = may_move(expression);
            visit(inner.cast(), (&raw mut named).cast());
            if named.found > 0 && !can_move {
                return false;
            }
            (*expression).cterefcount -= named.found;
        }
        true
    }
}

/// Puts a query where the name of one of WITH stands.
///
/// # Safety
/// As for [`inline`]; `query` must be analysed, with the same columns.
pub unsafe fn put(statement: *mut Query, name: *const std::ffi::c_char, query: *mut Query) {
    let mut named = Named { name, query, level: -1, found: 0 };
    // SAFETY: the caller's promise.
    unsafe { visit(statement.cast(), (&raw mut named).cast()) };
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn visit(node: *mut Node, context: *mut c_void) -> bool {
    if node.is_null() {
        return false;
    }
    // SAFETY: the walkers pass valid nodes, and what is looked for.
    unsafe {
        let named = &mut *context.cast::<Named>();
        match (*node).type_ {
            NodeTag::T_Query => {
                named.level += 1;
                pg_sys::query_tree_walker(node.cast(), Some(visit), context, pg_sys::QTW_EXAMINE_RTES_AFTER as i32);
                (*context.cast::<Named>()).level -= 1;
                false
            }
            NodeTag::T_RangeTblEntry => {
                let entry = node.cast::<RangeTblEntry>();
                if (*entry).rtekind == pg_sys::RTEKind::RTE_CTE
                    && i64::from((*entry).ctelevelsup) == named.level
                    && CStr::from_ptr((*entry).ctename) == CStr::from_ptr(named.name)
                {
                    named.found += 1;
                    let query = pg_sys::copyObjectImpl(named.query.cast()).cast::<Query>();
                    pg_sys::IncrementVarSublevelsUp(query.cast(), named.level as i32, 1);
                    (*entry).rtekind = pg_sys::RTEKind::RTE_SUBQUERY;
                    (*entry).subquery = query;
                    (*entry).ctename = std::ptr::null_mut();
                    (*entry).ctelevelsup = 0;
                    (*entry).coltypes = std::ptr::null_mut();
                    (*entry).coltypmods = std::ptr::null_mut();
                    (*entry).colcollations = std::ptr::null_mut();
                }
                false
            }
            _ => pg_sys::expression_tree_walker(node, Some(visit), context),
        }
    }
}
