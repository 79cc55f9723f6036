//! Errors of the object store as PostgreSQL errors.

use crate::pg::error::OrochiError;
pub use orochi_objects::fault::Fault;
use pgrx::PgSqlErrorCode;

pub trait FaultExt {
    /// The error for the user; `what` names the operation that failed.
    fn at(&self, what: String) -> OrochiError;
}

impl FaultExt for Fault {
    fn at(&self, what: String) -> OrochiError {
        OrochiError::OperationFailed { what, sqlstate: sqlstate(self), detail: self.detail(), hint: Some(self.hint()) }
    }
}

fn sqlstate(fault: &Fault) -> PgSqlErrorCode {
    use PgSqlErrorCode::*;
    match fault {
        Fault::NotSet | Fault::InMaintenance | Fault::Archived { .. } | Fault::ReadOnly { .. } => {
            ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE
        }
        Fault::Preempted => ERRCODE_OBJECT_IN_USE,
        Fault::Misconfigured { .. } => ERRCODE_CONFIG_FILE_ERROR,
        Fault::NoWorker | Fault::Unreachable { .. } => ERRCODE_CONNECTION_FAILURE,
        Fault::NoBucket { .. } => ERRCODE_UNDEFINED_OBJECT,
        Fault::WrongKey { .. } | Fault::ClockSkew { .. } | Fault::NoCredentials { .. } => {
            ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION
        }
        Fault::Denied { .. } => ERRCODE_INSUFFICIENT_PRIVILEGE,
        Fault::Gone { .. } => ERRCODE_UNDEFINED_FILE,
        Fault::ChecksumMismatch { .. } | Fault::Truncated { .. } => ERRCODE_DATA_CORRUPTED,
        Fault::Unavailable { .. } | Fault::Replaced { .. } | Fault::Other { .. } => ERRCODE_IO_ERROR,
    }
}
