//! One typed error for everything Orochi reports, and the single place that turns it into an ERROR.

pub mod capture;
mod originals;
pub mod report;

pub use capture::Failure;

use pgrx::prelude::*;
use std::sync::OnceLock;

use crate::pg_sys;
use crate::pg_sys::panic::ErrorReport;

/// What Orochi reports to a user. Each variant has one SQLSTATE.
#[derive(Debug, thiserror::Error)]
pub enum OrochiError {
    /// Stored bytes that cannot be right.
    #[error("columnar table \"{relation}\" is corrupted: {what}")]
    Corrupted { relation: String, what: String },
    /// The table was rewritten by a transaction that this snapshot does not see.
    #[error("could not read table \"{relation}\" with a snapshot older than its last rewrite")]
    RewrittenSince { relation: String },
    /// The index of the table's storage relation was rebuilt by a transaction that this standby's snapshot does not
    /// see.
    #[error("could not read table \"{relation}\" with a snapshot older than its last REINDEX")]
    ReindexedSince { relation: String },
    /// The table's metapage has a format version that this library does not know.
    #[error(
        "columnar table \"{relation}\" has format version {found}, but this version of Orochi reads version {known}"
    )]
    UnknownFormat { relation: String, found: u16, known: u16 },
    /// A numbering space is used up.
    #[error("columnar table \"{relation}\" has run out of {what}")]
    Exhausted { relation: String, what: &'static str },
    /// A frozen table was read without `orochi.read_frozen`.
    #[error("table \"{relation}\" is frozen")]
    Frozen { relation: String },
    /// The library is not in shared_preload_libraries.
    #[error("columnar tables need Orochi in \"shared_preload_libraries\"")]
    NotPreloaded,
    /// The feature does not exist on columnar tables.
    #[error("{what}")]
    Unsupported { what: String, hint: Option<&'static str> },
    /// An option has no such name or value.
    #[error("{what}")]
    InvalidOption { what: String, hint: String },
    /// An argument is NULL that needs a value.
    #[error("{argument} must not be null")]
    NullArgument { argument: String },
    /// The object exists but is not of the kind asked for.
    #[error("{what}")]
    WrongObject { what: String },
    /// An OID that was passed is that of no relation, or of one that is gone.
    #[error("relation with OID {oid} does not exist")]
    NoSuchRelation { oid: pg_sys::Oid },
    /// A named object does not exist.
    #[error("{what}")]
    NoSuchObject { what: String, hint: &'static str },
    /// The current user lacks a privilege.
    #[error("{what}")]
    Forbidden { what: String },
    /// A named column does not exist.
    #[error("{what}")]
    NoSuchColumn { what: String },
    /// The object already exists, or already has the requested kind.
    #[error("{what}")]
    DuplicateObject { what: String },
    /// An operation has failed, with an explicit SQLSTATE and DETAIL.
    #[error("{what}")]
    OperationFailed { what: String, sqlstate: PgSqlErrorCode, detail: String, hint: Option<&'static str> },
    /// An error of another node, with all its fields.
    #[error("{}", .0.message)]
    Reported(Box<super::error::report::Report>),
    /// An allocation has failed.
    #[error("out of memory")]
    OutOfMemory { detail: String },
    /// A sum of finite floats has overflowed. The message is PostgreSQL's.
    #[error("value out of range: overflow")]
    FloatOverflow,
    /// Invalid input syntax for a type.
    #[error("{what}")]
    InvalidText { what: String, detail: &'static str },
    /// A value is not one that its type, or the function, can take.
    #[error("{what}")]
    InvalidData { what: String },
    /// A number is too large for its type.
    #[error("{what}")]
    OutOfRange { what: String },
    /// More than a limit allows.
    #[error("{what}")]
    LimitExceeded { what: String },
    /// An invariant is violated.
    #[error("{0}")]
    Internal(String),
}

/// Unset in the programs of unit tests. They have no server to link with, so their code must not refer to it.
static RAISE: OnceLock<fn(OrochiError) -> !> = OnceLock::new();

/// Makes [`OrochiError::raise`] report to PostgreSQL. First in `_PG_init`.
pub fn init() {
    RAISE.get_or_init(|| OrochiError::raise_in_server);
}

impl OrochiError {
    /// The error's SQLSTATE.
    pub fn sqlstate(&self) -> PgSqlErrorCode {
        use PgSqlErrorCode::*;
        match self {
            Self::Corrupted { .. } => ERRCODE_DATA_CORRUPTED,
            Self::RewrittenSince { .. } | Self::ReindexedSince { .. } => ERRCODE_T_R_SERIALIZATION_FAILURE,
            Self::UnknownFormat { .. } | Self::Unsupported { .. } => ERRCODE_FEATURE_NOT_SUPPORTED,
            Self::Exhausted { .. } => ERRCODE_PROGRAM_LIMIT_EXCEEDED,
            Self::NotPreloaded | Self::Frozen { .. } => ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            Self::InvalidOption { .. } => ERRCODE_INVALID_PARAMETER_VALUE,
            Self::NullArgument { .. } => ERRCODE_NULL_VALUE_NOT_ALLOWED,
            Self::NoSuchRelation { .. } => ERRCODE_UNDEFINED_TABLE,
            Self::WrongObject { .. } => ERRCODE_WRONG_OBJECT_TYPE,
            Self::NoSuchObject { .. } => ERRCODE_UNDEFINED_OBJECT,
            Self::Forbidden { .. } => ERRCODE_INSUFFICIENT_PRIVILEGE,
            Self::NoSuchColumn { .. } => ERRCODE_UNDEFINED_COLUMN,
            Self::DuplicateObject { .. } => ERRCODE_DUPLICATE_OBJECT,
            Self::OperationFailed { sqlstate, .. } => *sqlstate,
            Self::Reported(report) => PgSqlErrorCode::from(report.code()),
            Self::OutOfMemory { .. } => ERRCODE_OUT_OF_MEMORY,
            Self::FloatOverflow => ERRCODE_NUMERIC_VALUE_OUT_OF_RANGE,
            Self::InvalidText { .. } => ERRCODE_INVALID_TEXT_REPRESENTATION,
            Self::InvalidData { .. } => ERRCODE_DATA_EXCEPTION,
            Self::OutOfRange { .. } => ERRCODE_NUMERIC_VALUE_OUT_OF_RANGE,
            Self::LimitExceeded { .. } => ERRCODE_PROGRAM_LIMIT_EXCEEDED,
            Self::Internal(_) => ERRCODE_INTERNAL_ERROR,
        }
    }

    fn detail(&self) -> Option<String> {
        match self {
            Self::OutOfMemory { detail } | Self::OperationFailed { detail, .. } => Some(detail.clone()),
            Self::InvalidText { detail, .. } => Some((*detail).to_owned()),
            Self::RewrittenSince { .. } => Some(
                "VACUUM FULL, CLUSTER, ALTER TABLE or compression rewrote the table after the snapshot was taken."
                    .into(),
            ),
            Self::ReindexedSince { .. } => {
                Some("The primary rebuilt the storage index without rows that may be visible to this snapshot.".into())
            }
            _ => None,
        }
    }

    fn hint(&self) -> Option<String> {
        match self {
            Self::Corrupted { .. } => Some("Restore the table from a backup.".into()),
            Self::RewrittenSince { .. } | Self::ReindexedSince { .. } => Some("Retry the transaction.".into()),
            Self::UnknownFormat { .. } => Some("Use the version of Orochi that wrote the table.".into()),
            Self::Frozen { .. } => {
                Some("Set orochi.read_frozen to on to read it, or exclude its time range in the WHERE clause.".into())
            }
            Self::Exhausted { .. } => Some("Run VACUUM FULL to renumber the rows.".into()),
            Self::NotPreloaded => {
                Some("Add orochi to shared_preload_libraries in postgresql.conf and restart the server.".into())
            }
            Self::Unsupported { hint, .. } | Self::OperationFailed { hint, .. } => hint.map(str::to_owned),
            Self::InvalidOption { hint, .. } => Some(hint.clone()),
            Self::NoSuchObject { hint, .. } => Some((*hint).to_owned()),
            _ => None,
        }
    }

    /// Raises the error. Rust frames above unwind; PostgreSQL sees an ordinary ERROR.
    pub fn raise(self) -> ! {
        match RAISE.get() {
            Some(raise) => raise(self),
            None => panic!("{self}"),
        }
    }

    fn raise_in_server(self) -> ! {
        if let Self::Reported(report) = &self {
            report.raise();
        }
        self.report(PgLogLevel::ERROR);
        unreachable!("an ERROR report returned")
    }

    /// Reports it as a WARNING.
    pub fn warn(&self) {
        self.report(PgLogLevel::WARNING);
    }

    /// Reports it as a NOTICE.
    pub fn notice(&self) {
        self.report(PgLogLevel::NOTICE);
    }

    fn report(&self, level: PgLogLevel) {
        let mut report = ErrorReport::new(self.sqlstate(), self.to_string(), "orochi");
        if let Some(detail) = self.detail() {
            report = report.set_detail(detail);
        }
        if let Some(hint) = self.hint() {
            report = report.set_hint(hint);
        }
        report.report(level);
    }
}

/// Raises `Err`, passes `Ok` on.
pub trait OrRaise<T> {
    /// Returns the value or raises the error.
    fn or_raise(self) -> T;
}

impl<T> OrRaise<T> for Result<T, OrochiError> {
    #[inline]
    fn or_raise(self) -> T {
        match self {
            Ok(value) => value,
            Err(error) => error.raise(),
        }
    }
}
