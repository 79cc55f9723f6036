//! A message on its way to the target, and what can become of it.

use super::source::{Batch, Payload};
use crate::pg::error::Failure;
use orochi_formats::{Layout, Malformed};

/// A message from a source, or a dead letter that is replayed.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// Its index in the batch.
    pub index: usize,
    pub source: &'a str,
    pub partition: Option<i32>,
    pub position: i64,
    pub key: Option<&'a [u8]>,
    /// Milliseconds since the Unix epoch.
    pub timestamp: Option<i64>,
    pub payload: Payload<'a>,
    pub layout: &'a Layout,
    /// Kafka headers as a JSON object, or empty.
    pub headers: &'a [u8],
    /// Set in a replay.
    pub letter: Option<Rejection>,
}

/// How a replayed message became a dead letter.
#[derive(Clone, Copy)]
pub struct Rejection {
    /// As a `timestamptz` stores it.
    pub rejected_at: i64,
    /// Whether it violated a unique constraint.
    pub is_duplicate: bool,
}

impl<'a> Input<'a> {
    #[inline]
    pub fn new(batch: &'a Batch, index: usize) -> Self {
        let message = batch.message(index);
        Self {
            index,
            source: &message.origin.name,
            partition: message.origin.partition,
            position: message.position,
            key: message.key,
            timestamp: message.timestamp,
            payload: message.payload,
            layout: message.layout,
            headers: message.headers,
            letter: None,
        }
    }

    /// `None` for a tombstone.
    pub fn bytes(&self) -> Option<&'a [u8]> {
        match self.payload {
            Payload::Data(bytes) | Payload::Rejected { bytes, .. } => Some(bytes),
            Payload::Tombstone => None,
        }
    }

    /// Prefixes an error with the message's location.
    pub fn locate(&self, error: &LoadError) -> String {
        format!("{} at position {}: {error}", self.source, self.position)
    }
}

/// The rows that a message has become, or the reason why it is a dead letter.
pub type Outcome = Result<std::ops::Range<usize>, Box<LoadError>>;

/// What an error affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The message becomes a dead letter.
    Message,
    /// Its file or partition waits for an option that resolves an ambiguity.
    Origin,
    /// Other messages would probably fail too, so the pipeline waits at the first one that does.
    Pipeline,
    /// Unrelated to the data: connections, locks, resources.
    Server,
}

#[derive(Debug, Clone)]
pub struct LoadError {
    pub scope: Scope,
    pub sqlstate: String,
    pub message: String,
    pub detail: Option<String>,
}

pub const INVALID_TEXT: &str = "22P02";
pub const NOT_NULL_VIOLATION: &str = "23502";
pub const INSUFFICIENT_PRIVILEGE: &str = "42501";
pub const FEATURE_NOT_SUPPORTED: &str = "0A000";
/// A change event depends on a row that the target lacks.
pub const NO_DATA: &str = "02000";
/// A change may be older than one that has been applied.
pub const SNAPSHOT_TOO_OLD: &str = "72000";
const SEQUENCE_EXHAUSTED: &str = "2200H";
/// May concern one row only, such as one for a frozen chunk.
const WRONG_OBJECT_STATE: &str = "55000";

impl LoadError {
    pub fn rejected(sqlstate: &str, message: impl Into<String>) -> Box<Self> {
        Box::new(Self { scope: Scope::Message, sqlstate: sqlstate.into(), message: message.into(), detail: None })
    }

    pub fn invalid(message: impl Into<String>) -> Box<Self> {
        Self::rejected(INVALID_TEXT, message)
    }

    pub fn with_scope(mut self: Box<Self>, scope: Scope) -> Box<Self> {
        self.scope = scope;
        self
    }

    pub fn with_detail(mut self: Box<Self>, detail: &str) -> Box<Self> {
        self.detail = Some(detail.into());
        self
    }

    /// Prefixes the message with the column, field or option that caused it.
    pub fn within(mut self: Box<Self>, label: &str) -> Box<Self> {
        self.message = format!("{label}: {}", self.message);
        self
    }
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)?;
        self.detail.iter().try_for_each(|detail| write!(f, " ({detail})"))
    }
}

impl From<Malformed> for Box<LoadError> {
    fn from(error: Malformed) -> Self {
        let scope = if error.blocks() { Scope::Origin } else { Scope::Message };
        LoadError::rejected(error.sqlstate(), error.to_string()).with_scope(scope)
    }
}

/// Classifies by SQLSTATE alone. Callers that know which step has failed refine the scope.
impl From<Failure> for Box<LoadError> {
    fn from(failure: Failure) -> Self {
        let sqlstate = failure.code().to_owned();
        let scope = match &sqlstate[..2] {
            _ if sqlstate == SEQUENCE_EXHAUSTED || sqlstate == WRONG_OBJECT_STATE => Scope::Pipeline,
            // Cardinality, data, constraints, WITH CHECK OPTION, limits, RAISE EXCEPTION.
            "21" | "22" | "23" | "44" | "54" | "P0" => Scope::Message,
            // Connections, transaction state and rollback, resources, locks, cancellation, I/O.
            "08" | "25" | "40" | "53" | "55" | "57" | "58" => Scope::Server,
            _ => Scope::Pipeline,
        };
        Box::new(LoadError { scope, sqlstate, message: failure.message, detail: failure.detail })
    }
}
