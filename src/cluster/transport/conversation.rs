//! The messages of nested statements, and the state of their exchange with one peer. `relay` implements the protocol.

use super::plans::Shape;
use crate::cluster::metadata::map::NodeId;
use crate::cluster::participant::protocol::{Caller, Origin};
use crate::cluster::sys::client::row_buffer::TextResult;
use crate::pg::error::OrochiError;
use crate::pg::error::report::{InternalQuery, Report};
use crate::pg::server::setting_changes::Change;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ffi::CString;

#[derive(Serialize, Deserialize)]
pub enum Step {
    /// Begins a subtransaction that mirrors one of the sender's.
    Begin,
    /// Ends the innermost one.
    End {
        is_committed: bool,
    },
    Execute(Box<Request>),
    Reply(Result<TextResult, Box<Report>>),
}

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub node: NodeId,
    pub origin: Origin,
    /// The sender's `Session`, as JSON.
    pub session: String,
    pub body: Body,
    pub parameters: Vec<Option<CString>>,
    pub may_write: bool,
    pub caller: Caller,
    /// The receiver is in an exception block that does not enclose this statement. That block must neither catch its errors nor roll back its writes.
    pub is_isolated: bool,
    /// The sender's error context.
    #[serde(skip)]
    pub context: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub enum Body {
    Sql(String),
    Deparsed { text: String, target_role: Option<String>, source_role: Option<String>, shape: Option<Shape> },
}

#[derive(Serialize, Deserialize)]
pub struct Envelope {
    pub sender: NodeId,
    /// Identifies the sender's wait, if it is suspended.
    pub token: Option<u32>,
    pub steps: Vec<Step>,
}

/// What follows the steps in a message, and belongs to its reply. Versions before 0.6.0 ignore it.
#[derive(Default, Serialize, Deserialize)]
pub struct Trailer {
    internal_query: InternalQuery,
    changed_settings: Vec<Change>,
}

pub fn trailer(steps: &[Step]) -> Trailer {
    let mut trailer = Trailer::default();
    match steps.last() {
        Some(Step::Reply(Err(report))) => trailer.internal_query = report.internal_query.clone(),
        Some(Step::Reply(Ok(result))) => trailer.changed_settings = result.changed_settings.clone(),
        _ => {}
    }
    trailer
}

/// Versions before 0.6.0 send no [`Trailer`].
pub fn apply_trailer(steps: &mut [Step], trailer: &[u8]) {
    let trailer: Trailer = postcard::from_bytes(trailer).unwrap_or_default();
    match steps.last_mut() {
        Some(Step::Reply(Err(report))) => report.internal_query = trailer.internal_query,
        Some(Step::Reply(Ok(result))) => result.changed_settings = trailer.changed_settings,
        _ => {}
    }
}

#[derive(Default)]
pub struct Conversation {
    pub inbox: VecDeque<Step>,
    /// Sent with the next call or reply.
    pub outbox: Vec<Step>,
    /// Set while the participant is suspended.
    pub token: Option<u32>,
    /// The subtransactions that both ends are in, innermost last.
    pub shared: Vec<Shared>,
    /// Why the conversation is broken.
    pub failure: Option<Box<Report>>,
}

#[derive(Clone, Copy)]
pub struct Shared {
    /// In this backend.
    pub level: i32,
    pub is_mirror: bool,
}

impl Conversation {
    pub fn reset(&mut self) {
        *self = Self::default();
    }

    pub fn receive(&mut self, token: Option<u32>, steps: Vec<Step>) {
        self.token = token;
        self.inbox.extend(steps);
    }

    pub fn has_input(&self) -> bool {
        !self.inbox.is_empty()
    }

    pub fn is_suspended(&self) -> bool {
        self.token.is_some()
    }

    pub fn is_being_served(&self) -> bool {
        self.is_suspended() && !self.has_input()
    }

    pub fn check(&self) -> Result<(), OrochiError> {
        self.failure.clone().map_or(Ok(()), |report| Err(OrochiError::Reported(report)))
    }

    pub fn is_ending(&self) -> bool {
        matches!(self.inbox.front(), Some(Step::End { .. }))
    }
}
