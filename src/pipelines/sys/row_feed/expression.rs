//! Scalar SQL expressions over named variables. The text is parsed on its own, and never spliced into a statement.

use crate::pg::catalog;
use crate::pg::catalog::columns::Type;
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Node, NodeTag};
use crate::pg::server::function_language;
use std::ffi::{CStr, CString};

/// A planned expression, in the memory context that was current when it was compiled.
pub struct Expression {
    pub(super) node: NodeRef,
    pub(super) result: pg_sys::Oid,
    /// The indexes of the variables that it reads.
    pub variables: Vec<usize>,
}

struct Scope<'a> {
    variables: &'a [(&'a str, Type)],
    used: Vec<usize>,
}

impl Expression {
    /// Compiles `text` with an assignment cast to `result`. The first variable of a name hides later ones.
    /// Subqueries, aggregates and set-returning functions are errors.
    pub fn compile(text: &str, variables: &[(&str, Type)], result: Type) -> Self {
        let text = CString::new(text).unwrap_or_default();
        let mut scope = Scope { variables, used: Vec::new() };
        // SAFETY: the steps of ALTER COLUMN ... USING. The text and the scope outlive the parse state.
        let node = unsafe {
            let state = pg_sys::make_parsestate(std::ptr::null_mut());
            (*state).p_sourcetext = text.as_ptr();
            (*state).p_pre_columnref_hook = Some(resolve);
            (*state).p_ref_hook_state = (&raw mut scope).cast();
            let node = pg_sys::transformExpr(state, parse(&text), pg_sys::ParseExprKind::EXPR_KIND_ALTER_COL_TRANSFORM);
            let node = result.assign(state, node);
            pg_sys::assign_expr_collations(state, node);
            pg_sys::free_parsestate(state);
            NodeRef::new(pg_sys::expression_planner(node.cast()))
        };
        scope.used.sort_unstable();
        scope.used.dedup();
        Self { node: node.unwrap_or_else(|| not_an_expression()), result: result.oid, variables: scope.used }
    }

    /// Whether it calls a volatile SQL or procedural function, whose writes a rollback would undo.
    pub fn may_write(&self) -> bool {
        let writes = |function| {
            catalog::volatility(function) == pg_sys::PROVOLATILE_VOLATILE && !function_language::is_compiled(function)
        };
        self.node.contains(&mut |node| node.functions().into_iter().any(writes))
    }
}

fn not_an_expression() -> ! {
    OrochiError::InvalidOption { what: "expected a single expression".into(), hint: "Omit all clauses.".into() }.raise()
}

fn parse(text: &CStr) -> *mut Node {
    // SAFETY: in this mode the parser returns one SelectStmt, whose target list holds ResTargets.
    unsafe {
        let parsed = pg_sys::raw_parser(text.as_ptr(), pg_sys::RawParseMode::RAW_PARSE_PLPGSQL_EXPR);
        let [statement] = pointers::<pg_sys::RawStmt>(parsed)[..] else { not_an_expression() };
        let select = &*(*statement).stmt.cast::<pg_sys::SelectStmt>();
        let bare = pg_sys::SelectStmt { type_: select.type_, targetList: select.targetList, ..Default::default() };
        let has_no_clauses = pg_sys::equal(std::ptr::from_ref(select).cast(), (&raw const bare).cast());
        match pointers::<pg_sys::ResTarget>(select.targetList)[..] {
            [target] if has_no_clauses && (*target).name.is_null() => (*target).val,
            _ => not_an_expression(),
        }
    }
}

/// Replaces the name of a variable with a parameter.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn resolve(state: *mut pg_sys::ParseState, reference: *mut pg_sys::ColumnRef) -> *mut Node {
    // SAFETY: `compile` has stored its scope in the parse state, and the tag proves the cast of the name.
    unsafe {
        let scope = &mut *(*state).p_ref_hook_state.cast::<Scope>();
        let name = match pointers::<Node>((*reference).fields)[..] {
            [name] if (*name).type_ == NodeTag::T_String => CStr::from_ptr((*name.cast::<pg_sys::String>()).sval),
            // A lone `*`, which transformExpr does not expect.
            [_] => not_an_expression(),
            _ => return std::ptr::null_mut(),
        };
        let Some(index) = scope.variables.iter().position(|variable| variable.0.as_bytes() == name.to_bytes()) else {
            return std::ptr::null_mut();
        };
        scope.used.push(index);
        let kind = scope.variables[index].1;
        let parameter = pg_sys::Param {
            xpr: pg_sys::Expr { type_: NodeTag::T_Param },
            paramkind: pg_sys::ParamKind::PARAM_EXTERN,
            paramid: index as i32 + 1,
            paramtype: kind.oid,
            paramtypmod: kind.typmod,
            paramcollid: kind.collation,
            location: (*reference).location,
        };
        NodeRef::alloc(parameter).raw()
    }
}
