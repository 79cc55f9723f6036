//! Sequences and transaction IDs in the column defaults of COPY FROM, which PostgreSQL evaluates without the planner.

use super::rewrite;
use crate::cluster::sequences::{home, values};
use crate::cluster::session::{self, backend_state, redirect};
use crate::pg::Rel;
use crate::pg::copy::{self, Statement};
use crate::pg::node::{NodeRef, children};
use crate::pg::pg_sys::{self, NextValueExpr, Oid};
use pgrx::pg_guard;

/// Once, in `_PG_init`.
pub fn register() {
    copy::REWRITE_DEFAULT.get_or_init(|| {
        |default, table| {
            let is_redirected =
                redirect::is_member() && (draws(default, |_| true) || backend_state::is_used_by(default));
            is_redirected
                .then(|| rewrite::expression(default))
                .inspect(|copy| backend_state::redirect_default(*copy, table.oid()))
        }
    });
}

/// Whether an expression draws from a sequence that passes a test, or that is only known at run time.
fn draws(expression: NodeRef, test: fn(Oid) -> bool) -> bool {
    expression.contains(&mut |node| match node.as_func() {
        Some(call) if call.funcid == pg_sys::F_NEXTVAL.into() => children!(call.args)
            .iter()
            .any(|sequence| sequence.as_const().is_none_or(|it| test((it.constvalue.value() as u32).into()))),
        _ => node.cast::<NextValueExpr>().is_some_and(|identity| test(identity.seqid)),
    })
}

fn defaults_draw(statement: &Statement, table: Rel, test: fn(Oid) -> bool) -> bool {
    statement
        .defaults(table)
        .into_iter()
        .any(|default| draws(default, test) || backend_state::is_remote_default(default, table.oid()))
}

/// Whether a COPY needs the link to another node for its defaults.
pub fn draws_remotely(statement: &Statement, table: Rel) -> bool {
    defaults_draw(statement, table, |sequence| home::remote_node_of(sequence).is_some())
}

/// Executes a COPY for which PostgreSQL's own would use a parked copy, or leave `currval` stale. Returns the number of rows, or else -1.
#[pg_guard]
pub extern "C-unwind" fn execute(statement: Statement) -> i64 {
    let needs_redirection: fn(Oid) -> bool = |sequence| home::node_of(sequence).is_some() || values::is_used();
    if session::multi_node_map().is_none() || !statement.reads_into_table() {
        return -1;
    }
    let Some(table) = statement.open().filter(|table| defaults_draw(&statement, table.rel(), needs_redirection)) else {
        return -1;
    };
    statement.execute_with_rewritten_defaults(table.rel()).map_or(-1, u64::cast_signed)
}
