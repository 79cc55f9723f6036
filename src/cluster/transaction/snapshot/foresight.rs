//! Checks at run time that the functions of a query read only the nodes that its snapshot covers.
//!
//! A node that joined later would show later commits. So if the analysis of a function has missed a table, or the function has been
//! replaced since the query started, the result is an error and never half of a commit.

use super::{Reads, is_consistent, is_shareable, running};
use crate::cluster::planner::function_effects::Effects;
use crate::pg::error::OrochiError;
use crate::pg::node::Command;
use crate::pg::node::plan_notes::{self, Note};
use crate::pg::server::{self, backend};
use crate::pg::statement::query_desc::StartingQuery;
use pgrx::PgSqlErrorCode;

/// Whether every query that will share the snapshot of a starting one comes from a function that has been analyzed.
pub(super) fn is_complete(query: StartingQuery, is_distributed: bool) -> bool {
    let plan = query.plan();
    let has = |note| plan_notes::values(plan, note).next().is_some();
    // A write also runs constraints, which its plan does not list.
    if !has(Note::Call) || plan.command() != Command::Select || plan.hasModifyingCTE || has(Note::AggregateRead) {
        return false;
    }
    // Without a distributed snapshot, the reads of policies were left to the one node that runs the query.
    if has(Note::PolicyCall) && !is_distributed {
        return false;
    }
    // The body of a FOR loop shares the snapshot of the loop's cursor.
    let is_in_loop = backend::active_portal().is_some_and(|portal| portal.is_from_function);
    if is_in_loop || !query.has_private_snapshot() || !query.has_replaceable_snapshot() {
        return false;
    }
    if !is_consistent() || !is_shareable() || server::in_recovery() || server::process::is_parallel_worker() {
        return false;
    }
    let functions = [Note::Call, Note::PolicyCall].into_iter().flat_map(|note| plan_notes::values(plan, note));
    // A VOLATILE function leaves its caller's snapshot active for the IMMUTABLE functions that it calls.
    functions.map(|function| Effects::of(function.into())).all(|effects| !effects.may_write && !effects.calls_orochi)
}

/// For a query that shares the snapshot of such a statement.
pub(super) fn check(query: StartingQuery, reads: &Reads) -> Result<(), OrochiError> {
    let snapshot = running::point(query.snapshot);
    let is_covered = |node| snapshot.as_ref().is_some_and(|snapshot| snapshot.was_offered_to(node));
    // A query whose functions may read further nodes would take a later snapshot for them. Orochi's own need no common one.
    let calls_orochi = plan_notes::values(query.plan(), Note::Call).any(|it| Effects::of(it.into()).calls_orochi);
    let mut needed = reads.nodes.iter().chain(reads.possible.iter().filter(|_| !calls_orochi));
    let Some(node) = needed.find(|node| !is_covered(**node)) else { return Ok(()) };
    Err(OrochiError::OperationFailed {
        what: format!("could not extend the statement's snapshot to node {node}"),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "A function reads a table that it was not known to read when the statement began.".into(),
        hint: Some("Retry the transaction. If the error persists, use REPEATABLE READ."),
    })
}
