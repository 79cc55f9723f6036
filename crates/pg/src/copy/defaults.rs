//! Lets a higher layer rewrite the column defaults of COPY FROM.

use super::{ParseState, Statement};
use crate::compat::copy::CopyState;
use crate::executor::values::attributes;
use crate::node::NodeRef;
use crate::{Rel, pg_sys, server};
use std::ptr::null_mut;
use std::sync::OnceLock;

/// Returns the replacement for a planned default, if it needs one.
pub static REWRITE_DEFAULT: OnceLock<fn(NodeRef, Rel) -> Option<NodeRef>> = OnceLock::new();

/// # Safety
/// `default` must be a planned expression.
pub(super) unsafe fn rewritten(default: *mut pg_sys::Expr, table: Rel) -> Option<*mut pg_sys::Expr> {
    // SAFETY: a planned expression is well-formed.
    REWRITE_DEFAULT.get()?(unsafe { NodeRef::new(default) }?, table).map(NodeRef::raw)
}

impl Statement {
    /// The defaults that it may evaluate.
    pub fn defaults(&self, table: Rel) -> Vec<NodeRef> {
        let given = if self.has_default_marker() { Vec::new() } else { self.columns(table) };
        // SAFETY: the table is open and has these columns.
        unsafe {
            let columns = attributes(table.desc()).iter().filter(|it| !it.attisdropped && it.attgenerated == 0);
            let omitted: Vec<_> = columns.map(|it| it.attnum).filter(|number| !given.contains(number)).collect();
            omitted
                .into_iter()
                .filter_map(|it| NodeRef::new(pg_sys::build_column_default(table.raw(), it.into())))
                .collect()
        }
    }

    // PRIVATE: [executor] Replaces the compiled column defaults of a COPY, which Orochi begins in place of `DoCopy`.
    // Check: `BeginCopyFrom`; the checks in `DoCopy`.
    /// `BeginCopyFrom` with rewritten defaults.
    ///
    /// # Safety
    /// `parse` must be the statement's parse state for the table, and `condition` its condition or null. The current memory context must outlive the COPY.
    pub unsafe fn begin(&self, table: Rel, parse: &ParseState, condition: *mut pg_sys::List) -> pg_sys::CopyFromState {
        // SAFETY: the arguments are those that DoCopy passes, and each new default has the type of the old one.
        unsafe {
            let pg_sys::CopyStmt { filename, is_program, attlist, options, .. } = *self.raw();
            let state = pg_sys::BeginCopyFrom(
                parse.raw(),
                table.raw(),
                condition.cast(),
                filename,
                is_program,
                self.source,
                attlist,
                options,
            );
            for default in (*state.cast::<CopyState>()).default_states(table) {
                if let Some(expression) = rewritten((**default).expr, table) {
                    *default = pg_sys::ExecInitExpr(expression, null_mut());
                }
            }
            state
        }
    }

    /// Whether it passes the checks of PostgreSQL's `DoCopy`.
    ///
    /// # Safety
    /// `condition` must be the statement's analyzed condition, or null.
    pub(super) unsafe fn is_accepted(&self, table: Rel, parse: &ParseState, condition: *mut pg_sys::List) -> bool {
        // SAFETY: the table is open, and the condition refers only to its columns.
        unsafe {
            let has_row_security = pg_sys::check_enable_rls(table.oid(), pg_sys::InvalidOid, false)
                == pg_sys::CheckEnableRlsResult::RLS_ENABLED as i32;
            let is_generated = |number| {
                attributes(table.desc()).iter().any(|it| it.attgenerated != 0 && [0, it.attnum].contains(&number))
            };
            let reads_generated = NodeRef::new(condition).is_some_and(|condition| {
                condition.contains(&mut |node| node.cast::<pg_sys::Var>().is_some_and(|it| is_generated(it.varattno)))
            });
            self.may_read() && parse.is_permitted() && !has_row_security && !reads_generated
        }
    }

    /// PostgreSQL's COPY FROM into the statement's open table. `None` if PostgreSQL would refuse it.
    pub fn execute_with_rewritten_defaults(&self, table: Rel) -> Option<u64> {
        let parse = self.parse_state(table, &self.columns(table));
        let condition = parse.condition(self);
        // SAFETY: the checks and calls of DoCopy, in its order.
        unsafe {
            if !self.is_accepted(table, &parse, condition) {
                return None;
            }
            if !table.is_temporary() {
                server::forbid_if_read_only(c"COPY FROM");
            }
            let state = self.begin(table, &parse, condition);
            let rows = pg_sys::CopyFrom(state);
            pg_sys::EndCopyFrom(state);
            Some(rows)
        }
    }
}
