//! Parse analysis of queries and expressions without parameters.

use crate::node::{NodeList, NodeRef, Ref};
use crate::pg_sys::{self, Query};
use crate::{LockMode, Rel, compat};
use std::ffi::CStr;
use std::ptr::{null, null_mut};

/// The first statement of a text.
pub fn analyze(text: &CStr) -> Option<Ref<Query>> {
    let raw = super::parse(text).items::<pg_sys::RawStmt>().next()?;
    // SAFETY: `raw` has just been parsed from `text`, and the environment is optional.
    unsafe { Ref::new(pg_sys::parse_analyze_fixedparams(raw.raw(), text.as_ptr(), null(), 0, null_mut())) }
}

/// The first query that the rewriter returns for it.
pub fn analyze_and_rewrite(text: &CStr) -> Option<Ref<Query>> {
    let raw = super::parse(text).items::<pg_sys::RawStmt>().next()?;
    // SAFETY: `raw` has just been parsed from `text`, and the result is a new list of queries.
    let queries = unsafe {
        NodeList::new(pg_sys::pg_analyze_and_rewrite_fixedparams(raw.raw(), text.as_ptr(), null(), 0, null_mut()))
    };
    queries.items().next()
}

/// Analyzes a copy of the expression in ALTER COLUMN ... TYPE ... USING.
pub fn analyze_using_clause(table: Rel, expression: NodeRef) -> Option<NodeRef> {
    let kind = pg_sys::ParseExprKind::EXPR_KIND_ALTER_COL_TRANSFORM;
    // SAFETY: the table is open, the source text and the environment are optional, and an unknown node raises an error.
    unsafe {
        let state = compat::copy::parse_state(table, &[], LockMode::AccessShare, null(), null_mut());
        NodeRef::new(pg_sys::transformExpr(state, expression.copy().raw(), kind))
    }
}

/// Analyzes a copy of an argument of EXECUTE.
pub fn analyze_execute_argument(expression: NodeRef) -> Option<NodeRef> {
    let kind = pg_sys::ParseExprKind::EXPR_KIND_EXECUTE_PARAMETER;
    // SAFETY: the parse state is new, and an unknown node raises an error.
    unsafe { NodeRef::new(pg_sys::transformExpr(pg_sys::make_parsestate(null_mut()), expression.copy().raw(), kind)) }
}
