//! Errors of the object store.

use serde::{Deserialize, Serialize};
use std::error::Error;
use std::time::Duration;

/// Why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Fault {
    #[error("no object store is configured")]
    NotSet,
    #[error("the S3 configuration is invalid: {why}")]
    Misconfigured { why: String },
    #[error("the object store worker is not responding")]
    NoWorker,
    #[error("the maintenance worker does not access the object store")]
    InMaintenance,
    #[error("the request was canceled, because a command needs exclusive access to the database")]
    Preempted,
    #[error("bucket \"{bucket}\" does not exist")]
    NoBucket { bucket: String },
    #[error("could not obtain S3 credentials: {why}")]
    NoCredentials { why: String, is_transient: bool },
    #[error("S3 authentication failed for bucket \"{bucket}\": {code}")]
    WrongKey { bucket: String, code: String },
    #[error("permission denied for bucket \"{bucket}\": {why}")]
    Denied { bucket: String, why: String },
    #[error("the object store rejected the time of the request: {why}")]
    ClockSkew { why: String },
    #[error("the object store could not be reached: {why}")]
    Unreachable { why: String },
    /// Throttling, or a server error.
    #[error("the object store is temporarily unavailable: {why}")]
    Unavailable { why: String },
    #[error("object \"{key}\" does not exist")]
    Gone { key: String },
    #[error("object \"{key}\" is in an archive storage class")]
    Archived { key: String },
    #[error("object \"{key}\" was replaced while it was read")]
    Replaced { key: String },
    #[error("object \"{key}\" is shorter than expected")]
    Truncated { key: String },
    #[error("checksum mismatch in object \"{key}\"")]
    ChecksumMismatch { key: String },
    #[error("the object store reported an error: {why}")]
    Other { why: String },
    #[error("bucket \"{bucket}\" is read-only for this server, because orochi.s3_read_only is on")]
    ReadOnly { bucket: String },
}

impl Fault {
    pub fn timeout(limit: Duration) -> Self {
        Self::Unreachable { why: format!("timed out after {limit:?}") }
    }

    /// Whether the same request may succeed later without intervention.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::NoWorker
                | Self::Preempted
                | Self::Unreachable { .. }
                | Self::Unavailable { .. }
                | Self::NoCredentials { is_transient: true, .. }
        )
    }

    /// The error as a sentence.
    pub fn detail(&self) -> String {
        let text = self.to_string();
        let mut chars = text.trim_end_matches('.').chars();
        chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).chain(['.']).collect()
    }

    pub fn hint(&self) -> &'static str {
        match self {
            Self::NotSet => {
                "Set orochi.s3_bucket, and either orochi.s3_access_key and orochi.s3_secret_key or orochi.s3_credentials. Then reload the configuration."
            }
            Self::Misconfigured { .. } => "Correct the file, or correct the setting and reload the configuration.",
            Self::NoWorker => "Check orochi.workers() and the server log.",
            Self::InMaintenance => "Run the operation in a session.",
            Self::Preempted => "Retry when the command has finished.",
            Self::NoBucket { .. } => "Create the bucket, or correct orochi.s3_bucket.",
            Self::NoCredentials { .. } => {
                "Check the endpoint of the provider in orochi.s3_credentials, and the role's trust policy."
            }
            Self::WrongKey { .. } => {
                "Check orochi.s3_access_key, orochi.s3_secret_key and orochi.s3_session_token, or the provider in orochi.s3_credentials."
            }
            Self::Denied { .. } => {
                "Grant s3:ListBucket, s3:GetObject, s3:PutObject and s3:DeleteObject. SSE-KMS also needs kms:Decrypt and kms:GenerateDataKey."
            }
            Self::ReadOnly { .. } => {
                "A copy of a server must not change its original's bucket. Copy the objects to another bucket, set orochi.s3_bucket, and then turn orochi.s3_read_only off."
            }
            Self::ClockSkew { .. } => "Synchronize this server's clock.",
            Self::Unreachable { .. } => {
                "Check that the object store is running, and orochi.s3_endpoint, orochi.s3_region, orochi.s3_ca_file and orochi.s3_timeout."
            }
            Self::Unavailable { .. } => "Retry, or raise orochi.s3_retry_timeout.",
            Self::Gone { .. } => {
                "Check orochi.s3_bucket and orochi.s3_prefix. If the object was deleted, restore it from an earlier version or a backup."
            }
            Self::Archived { .. } => {
                "Restore the object, and exclude Orochi's objects from lifecycle rules that archive."
            }
            Self::ChecksumMismatch { .. } | Self::Truncated { .. } => {
                "Retry. If the error persists, restore the object from an earlier version or a backup."
            }
            Self::Replaced { .. } | Self::Other { .. } => "Retry. If the error persists, check the object store's log.",
        }
    }
}

/// The innermost source of an error, which is the most specific.
pub fn root_cause(mut error: &dyn Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}
