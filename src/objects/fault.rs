//! What can be wrong with a bucket or an object.

use crate::pg::error::OrochiError;
use pgrx::PgSqlErrorCode;
use serde::{Deserialize, Serialize};

/// Why a request was not served.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Fault {
    /// There is no bucket in the settings.
    #[error("there is no object store")]
    NotSet,
    /// The worker that talks to the object store did not answer.
    #[error("the worker for objects does not answer")]
    NoWorker,
    #[error("bucket \"{bucket}\" does not exist")]
    NoBucket { bucket: String },
    /// Access key or secret key are wrong.
    #[error("the object store does not accept the keys")]
    WrongKey { code: String },
    /// The keys are right, but may not do this.
    #[error("the object store has refused access")]
    Denied { code: String },
    #[error("the object store could not be reached")]
    Unreachable { why: String },
    #[error("object \"{key}\" does not exist")]
    Gone { key: String },
    #[error("checksum mismatch in object \"{key}\"")]
    ChecksumMismatch { key: String },
    /// Anything else that the object store says.
    #[error("the object store has reported an error")]
    Other { why: String },
}

impl Fault {
    fn sqlstate(&self) -> PgSqlErrorCode {
        use PgSqlErrorCode::*;
        match self {
            Self::NotSet => ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            Self::NoWorker | Self::Unreachable { .. } => ERRCODE_CONNECTION_FAILURE,
            Self::NoBucket { .. } => ERRCODE_UNDEFINED_OBJECT,
            Self::WrongKey { .. } => ERRCODE_INVALID_AUTHORIZATION_SPECIFICATION,
            Self::Denied { .. } => ERRCODE_INSUFFICIENT_PRIVILEGE,
            Self::Gone { .. } => ERRCODE_UNDEFINED_FILE,
            Self::ChecksumMismatch { .. } => ERRCODE_DATA_CORRUPTED,
            Self::Other { .. } => ERRCODE_IO_ERROR,
        }
    }

    /// What is wrong, as a sentence.
    pub fn detail(&self) -> String {
        let text = self.to_string();
        let mut chars = text.chars();
        let sentence: String = chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).collect();
        match self {
            Self::WrongKey { code } | Self::Denied { code } => format!("{sentence}: {code}."),
            Self::Unreachable { why } | Self::Other { why } => format!("{sentence}: {}.", why.trim_end_matches('.')),
            _ => format!("{sentence}."),
        }
    }

    /// What to do about it.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::NotSet => {
                "Set orochi.s3_bucket, orochi.s3_access_key and orochi.s3_secret_key in postgresql.conf, and reload it."
            }
            Self::NoWorker => "Look at orochi.workers() and at the server log.",
            Self::NoBucket { .. } => "Make the bucket, or correct orochi.s3_bucket.",
            Self::WrongKey { .. } => "Correct orochi.s3_access_key and orochi.s3_secret_key.",
            Self::Denied { .. } => "Let the access key list the bucket, and read, write and delete its objects.",
            Self::Unreachable { .. } => {
                "Look whether the object store runs, and at orochi.s3_endpoint and orochi.s3_region."
            }
            Self::Gone { .. } => "Somebody has deleted it. Restore it in the bucket, if the bucket keeps versions.",
            Self::ChecksumMismatch { .. } => {
                "Retry. If the error persists, restore the object from an earlier version or a backup."
            }
            Self::Other { .. } => "Try again, and look at the log of the object store if it happens again.",
        }
    }

    /// The error for the user; `what` says what could not be done.
    pub fn at(&self, what: String) -> OrochiError {
        OrochiError::NotDone { what, sqlstate: self.sqlstate(), detail: self.detail(), hint: Some(self.hint()) }
    }
}
