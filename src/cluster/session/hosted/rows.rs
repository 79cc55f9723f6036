//! Reads the jobs and pipelines of other nodes, as the current user. Rows are streamed, each as one text value.

use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::settings;
use crate::cluster::sys::client::libpq::QueryResult;
use crate::cluster::transport::{self, Reply, failover};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::server;
use pgrx::{PgLogLevel, PgSqlErrorCode};
use std::ffi::CString;

/// The first column of a remote result. An error after the first row is raised.
pub struct Rows {
    reply: Reply,
    answer: Option<QueryResult>,
    position: usize,
}

impl Rows {
    pub(super) fn new(reply: Reply) -> Result<Self, OrochiError> {
        Ok(Self { answer: reply.next()?, reply, position: 0 })
    }
}

impl Iterator for Rows {
    type Item = String;

    fn next(&mut self) -> Option<String> {
        while self.position == self.answer.as_ref()?.rows() {
            (self.answer, self.position) = (self.reply.next().or_raise(), 0);
        }
        self.position += 1;
        Some(self.answer.as_ref()?.value(self.position - 1, 0).unwrap_or_default().to_string_lossy().into_owned())
    }
}

/// Opens no remote transaction, so this one can commit after a failure.
pub fn read(node: NodeId, query: &str, parameters: &[&str]) -> Result<Rows, OrochiError> {
    let parameters = Vec::from_iter(parameters.iter().map(|value| CString::new(*value).ok()));
    Rows::new(transport::to_autocommit(node)?.query_reading(query, &parameters)?)
}

/// At REPEATABLE READ, a node that was unreachable at the first query is a serialization failure.
pub fn is_unreachable(error: &OrochiError) -> bool {
    failover::is_unavailable(error)
        || matches!(
            error,
            OrochiError::OperationFailed { sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE, .. }
        )
}

fn other_nodes() -> Vec<NodeId> {
    super::in_scope().iter().flat_map(|map| map.others()).map(|node| node.id).collect()
}

/// The remote rows of a view in schema `orochi`. Skips unreachable nodes with a warning.
pub fn of_view(view: &'static str, read: impl Fn(NodeId) -> Result<Rows, OrochiError>) -> impl Iterator<Item = String> {
    let read = move |node| match read(node) {
        Err(error) if is_unreachable(&error) => {
            let message = format!("orochi.{view} omits node {node}, which is unreachable");
            ErrorReport::new(PgSqlErrorCode::ERRCODE_WARNING, message, "orochi")
                .set_hint("Check orochi.health(), or SET orochi.job_scope = node.")
                .report(PgLogLevel::WARNING);
            None
        }
        rows => Some(rows.or_raise()),
    };
    other_nodes().into_iter().filter_map(read).flatten()
}

/// For a function whose argument names none of the views that it serves.
pub fn unknown_view(name: &str) -> OrochiError {
    OrochiError::InvalidOption {
        what: format!("unknown view \"{name}\""),
        hint: "Query the views in schema orochi.".into(),
    }
}

/// The other nodes that a dump includes. All of them must answer.
pub fn dumped_nodes() -> Vec<NodeId> {
    if settings::dump_own_shards() || server::binary_upgrade() { Vec::new() } else { other_nodes() }
}
