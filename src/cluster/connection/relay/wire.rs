//! The messages of nested statements, and their transport.
//!
//! A participant sends INFO messages. Its connection is busy with a statement, so the coordinator sends over a side link, whose backend passes the bytes on
//! through shared memory.

use super::visibility::Caller;
use crate::cluster::connection::participant::{self, registry};
use crate::cluster::connection::protocol::{Message, Origin, RELAY_SQLSTATE};
use crate::cluster::connection::{self, Link, Shape, budget, side};
use crate::cluster::map::NodeId;
use crate::pg::client::row_buffer::TextResult;
use crate::pg::error::OrochiError;
use crate::pg::error::report::Report;
use crate::pg::server::{self, mailbox, process};
use base64::prelude::{BASE64_STANDARD, Engine};
use pgrx::PgLogLevel;
use serde::{Deserialize, Serialize};
use std::ffi::CString;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// A delivery sets the latch, so this only bounds the effect of a lost wake-up.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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
struct Envelope {
    sender: NodeId,
    /// Identifies the sender's wait, if it is suspended.
    token: Option<u32>,
    steps: Vec<Step>,
}

fn encode(value: &impl Serialize) -> String {
    BASE64_STANDARD.encode(postcard::to_allocvec(value).unwrap_or_default())
}

fn malformed() -> OrochiError {
    OrochiError::Internal("malformed message of a nested statement".into())
}

/// Never 0, which an unused registry slot has.
pub fn new_token() -> u32 {
    RandomState::new().hash_one(0) as u32 | 1
}

/// Serves no interrupts, so it can run while a subtransaction ends.
pub fn send_to_coordinator(token: Option<u32>, steps: Vec<Step>) {
    let sender = participant::nodes().map_or(0, |[_, me]| me);
    let message = encode(&Envelope { sender, token, steps });
    let report = Report { sqlstate: RELAY_SQLSTATE.into(), message, ..Report::default() };
    server::holding_interrupts(|| report.emit(PgLogLevel::INFO));
}

/// Queues a participant's message on its link. Raises nothing.
pub fn receive(mut report: Report) {
    let bytes = BASE64_STANDARD.decode(&report.message).unwrap_or_default();
    let Ok(Envelope { sender, token, mut steps }) = postcard::from_bytes(&bytes) else { return };
    if let Some(Step::Execute(request)) = steps.last_mut() {
        request.context = report.context.take();
    }
    if let Some(link) = connection::existing(sender) {
        link.conversation.borrow_mut().receive(token, steps);
    }
}

pub fn send_to_participant(link: &Link, token: u32, steps: Vec<Step>) -> Result<(), OrochiError> {
    budget::take_side_share();
    let message = Message::Deliver { process: link.connection.process(), token, steps: encode(&steps) };
    drop(steps);
    side::to(link.node().id)?.send(&message)
}

/// At the far end of the side link.
pub fn deliver_here(process: i32, token: u32, steps: &str) -> Result<(), OrochiError> {
    let handle = mailbox::publish(&BASE64_STANDARD.decode(steps).map_err(|_| malformed())?);
    registry::set_answer(process, u64::from(token) << 32 | u64::from(handle));
    Ok(())
}

/// The coordinator cancels this wait if it fails, and `client_connection_check_interval` ends it if the coordinator is gone.
pub fn await_coordinator(token: u32) -> Result<Vec<Step>, OrochiError> {
    loop {
        let answer = registry::answer()
            .ok_or_else(|| OrochiError::LimitExceeded { what: "too many connections from other nodes".into() })?;
        if answer >> 32 == u64::from(token) {
            let bytes = mailbox::read(answer as u32).ok_or_else(malformed)?;
            return postcard::from_bytes(&bytes).map_err(|_| malformed());
        }
        process::wait(POLL_INTERVAL);
    }
}
