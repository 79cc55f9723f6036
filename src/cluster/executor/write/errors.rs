//! Errors of distributed writes.

use super::target;
use crate::pg::error::OrochiError;
use pgrx::{PgSqlErrorCode, pg_sys::Oid};

/// `cannot <operation> table "<name>"`, with SQLSTATE 0A000. The table must be locked.
pub fn unsupported(operation: &str, table: Oid, detail: impl Into<String>, hint: &'static str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("cannot {operation} table \"{}\"", target::open(table).rel().name()),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: detail.into(),
        hint: Some(hint),
    }
}

pub fn concurrent_update(table: Oid, detail: impl Into<String>) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("could not modify table \"{}\" due to a concurrent update", target::open(table).rel().name()),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: detail.into(),
        hint: Some("Retry the transaction."),
    }
}
