//! Converts between SQL text and analyzed trees.

use super::{NodeList, NodeRef, Ref, child, field, items, make};
use crate::compat;
use crate::ffi::externs::guarded;
use crate::pg_sys::{self, Oid, Query, RangeTblEntry, RawStmt};
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::ptr::{null, null_mut};

guarded! {
    /// Adds the items of FROM to a parse state (parser/parse_clause.h).
    fn transformFromClause(state: *mut pg_sys::ParseState, items: *mut pg_sys::List);
    /// Lets the parser infer the types of parameters (parser/parse_param.h).
    fn setup_parse_variable_parameters(state: *mut pg_sys::ParseState, types: *mut *mut Oid, count: *mut i32);
}

/// `None` unless the text is exactly one statement.
pub fn parse(text: &CStr) -> Option<Ref<RawStmt>> {
    // SAFETY: the parser returns a new list of nodes, which do not point into the text.
    unsafe { NodeList::new(pg_sys::pg_parse_query(text.as_ptr())) }.only()?.cast()
}

/// Parses and analyzes one statement without parameters.
pub fn analyze(text: &CStr) -> Option<Ref<Query>> {
    // SAFETY: the raw statement comes from this text, and the result is a new query.
    unsafe { Ref::new(pg_sys::parse_analyze_fixedparams(parse(text)?.raw(), text.as_ptr(), null(), 0, null_mut())) }
}

/// What [`analyze_with_parameters`] returns.
#[derive(Clone, Copy)]
pub enum Parsed {
    Statement,
    /// Of a SELECT, without checking its grouping.
    FirstOutput,
}

/// Parses and analyzes one statement, without calling hooks. The types of parameters that are not `known` are inferred.
pub fn analyze_with_parameters(text: &CStr, known: &BTreeMap<i32, Oid>, part: Parsed) -> Option<NodeRef> {
    let (raw, mut count) = (parse(text)?, known.keys().last().copied().unwrap_or(0));
    // SAFETY: the array has an element for each parameter, and it, `count` and the text outlive the parse state.
    unsafe {
        let mut types = pg_sys::palloc0(size_of::<Oid>() * count as usize).cast::<Oid>();
        known.range(1..).for_each(|(number, kind)| types.add(*number as usize - 1).write(*kind));
        let state = pg_sys::make_parsestate(null_mut());
        (*state).p_sourcetext = text.as_ptr();
        setup_parse_variable_parameters(state, &raw mut types, &raw mut count);
        let parsed = match part {
            Parsed::Statement => pg_sys::transformTopLevelStmt(state, raw.raw()).cast(),
            Parsed::FirstOutput => {
                let select = child!(raw.stmt)?.cast::<pg_sys::SelectStmt>()?;
                let output = items!(select.targetList, ResTarget).next()?;
                transformFromClause(state, select.fromClause);
                let parsed = pg_sys::transformExpr(state, output.val, pg_sys::ParseExprKind::EXPR_KIND_SELECT_TARGET);
                pg_sys::assign_expr_collations(state, parsed);
                parsed
            }
        };
        pg_sys::free_parsestate(state);
        NodeRef::new(parsed)
    }
}

impl Ref<Query> {
    /// The SQL of an unplanned query. The deparser locks its tables, and may modify it.
    pub fn definition(self) -> String {
        // SAFETY: takes a handle's query, and returns a terminated string.
        unsafe { CStr::from_ptr(pg_sys::pg_get_querydef(self.raw(), false)) }.to_string_lossy().into_owned()
    }
}

impl NodeRef {
    /// The SQL of an expression over a range table, with all casts. Columns are qualified if there are several entries.
    pub fn deparse_over(self, entries: &[Ref<RangeTblEntry>]) -> String {
        let statement = make!(PlannedStmt, rtable = NodeList::of(entries.iter().copied()));
        let names = entries.iter().map(|&entry| field!(entry.eref).map_or(null_mut(), |names| names.aliasname));
        // SAFETY: there is a name for each entry, and the deparser raises an error for a column outside the range table.
        let text = unsafe {
            let context = pg_sys::deparse_context_for_plan_tree(statement.raw(), compat::list(names));
            CStr::from_ptr(pg_sys::deparse_expression(self.raw(), context, entries.len() > 1, true))
        };
        text.to_string_lossy().into_owned()
    }
}
