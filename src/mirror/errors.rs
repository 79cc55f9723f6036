//! The errors of mirrors, and how a worker classifies them.

use crate::pg::error::OrochiError;
use crate::pg::error::report::Report;
use crate::pg::server::worker;
use pgrx::PgSqlErrorCode;

pub const RESYNC_HINT: &str = "Copy the table again with orochi.resync_mirror().";
const SCHEMA_CHANGED: &str = "the source's schema has changed";
const ABANDONED: &str = "the request to the mirror was abandoned";

pub fn not_ready(what: impl Into<String>, detail: impl Into<String>, hint: &'static str) -> OrochiError {
    let sqlstate = PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE;
    OrochiError::OperationFailed { what: what.into(), sqlstate, detail: detail.into(), hint: Some(hint) }
}

pub fn differs(what: String, detail: String) -> OrochiError {
    OrochiError::OperationFailed {
        what,
        sqlstate: PgSqlErrorCode::ERRCODE_DATA_EXCEPTION,
        detail,
        hint: Some(RESYNC_HINT),
    }
}

pub fn diverged(table: &str, detail: impl Into<String>) -> OrochiError {
    differs(format!("table {table} has diverged from its source"), detail.into())
}

/// Abandons the uncommitted work. The next session begins with a synchronization.
pub fn schema_changed() -> OrochiError {
    OrochiError::OperationFailed {
        what: SCHEMA_CHANGED.into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: "The mirror continues with a new snapshot.".into(),
        hint: None,
    }
}

/// Ends the session, which closes its connections to the source.
pub fn abandoned() -> OrochiError {
    OrochiError::OperationFailed {
        what: ABANDONED.into(),
        sqlstate: PgSqlErrorCode::ERRCODE_QUERY_CANCELED,
        detail: "The mirror keeps running.".into(),
        hint: None,
    }
}

pub fn is_abandoned(error: &Report) -> bool {
    error.message == ABANDONED
}

pub fn is_lock_conflict(error: &Report) -> bool {
    ["55P03", "40P01"].contains(&error.sqlstate.as_str())
}

/// Whether the source has ended a connection, as it does with one that blocks its statements.
pub fn is_source_disconnect(error: &Report) -> bool {
    ["08006", "57P01"].contains(&error.sqlstate.as_str()) && error.message.contains("the mirror's source")
}

pub fn protocol(detail: impl Into<String>) -> OrochiError {
    OrochiError::OperationFailed {
        what: "unexpected message from the mirror's source".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_PROTOCOL_VIOLATION,
        detail: detail.into(),
        hint: None,
    }
}

pub fn is_schema_change(error: &Report) -> bool {
    error.message == SCHEMA_CHANGED
}

/// Whether a retry may succeed without a repair: connections, shutdowns, conflicts and locks.
pub fn is_transient(error: &Report) -> bool {
    is_transient_code(&error.sqlstate)
}

pub fn is_transient_code(sqlstate: &str) -> bool {
    ["08", "40", "57", "53300", "55006", "55P03"].iter().any(|prefix| sqlstate.starts_with(prefix))
}

/// Like [`worker::attempt`], with the error as a report.
pub fn attempt<R>(body: impl FnOnce() -> R) -> Result<R, Box<Report>> {
    worker::attempt(body).map_err(|failure| Box::new(failure.into_report()))
}
