//! Propagates SET CONSTRAINTS to all participants, including those that join the transaction later.

use crate::cluster::metadata::definition::Distribution;
use crate::cluster::participant::backend;
use crate::cluster::transport::link::Link;
use crate::cluster::transport::{acquire, nesting, pool};
use crate::pg::catalog::constraints;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{Ref, c_string, nodes};
use crate::pg::server::backend::with_client_statement;
use crate::pg::{pg_sys, qualified_name};

const COMMAND: &str = "SET CONSTRAINTS";

/// Propagates a statement that has succeeded on this node.
///
/// # Safety
/// `statement` must be valid, and have been executed.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn after(statement: *const pg_sys::ConstraintsSetStmt) {
    // SAFETY: the parse tree lives until ProcessUtility returns.
    let statement = unsafe { Ref::of(statement.cast_mut()) };
    let named = nodes!(statement.constraints);
    let shared = named.items::<pg_sys::RangeVar>().filter_map(|name| {
        // SAFETY: `name` is a node of that parse tree.
        let (schema, tables) = unsafe { constraints::find(name.raw()) }?;
        let is_shared = tables.into_iter().any(|table| Distribution::of(table).is_some());
        is_shared.then(|| qualified_name(schema, c_string!(name.relname).unwrap_or_default()))
    });
    let names = if named.is_empty() { "ALL".to_owned() } else { shared.collect::<Vec<_>>().join(", ") };
    if names.is_empty() {
        return;
    }
    let mode = if statement.deferred { "DEFERRED" } else { "IMMEDIATE" };
    propagate(format!("{COMMAND} {names} {mode}")).or_raise();
}

fn propagate(statement: String) -> Result<(), OrochiError> {
    if let Some([coordinator, _]) = backend::nodes().filter(|_| backend::is_upstream() && !is_received()) {
        return acquire::to(coordinator)?.start_for_client(&statement);
    }
    let check = |link: &Link, is_pending: bool| {
        let link = acquire::to(link.node().id)?;
        if link.route.is_some() {
            return link.start_for_client(&statement);
        }
        link.unsent.borrow_mut().extend((!is_pending).then(|| statement.clone()));
        link.run_pending(None)
    };
    let links = || if backend::is_upstream() { Vec::new() } else { pool::in_transaction() };
    // User triggers fire first. Once the statement is pending, it would accompany their nested statements.
    links().iter().filter(|link| link.may_have_deferred.get()).try_for_each(|link| check(link, false))?;
    nesting::record_constraints(statement.clone());

    links().iter().filter(|link| link.may_have_written.get()).try_for_each(|link| check(link, true))
}

/// Whether the statement comes from the coordinator, rather than from a function.
fn is_received() -> bool {
    with_client_statement(|text| text.to_bytes().starts_with(COMMAND.as_bytes())) == Some(true)
}
