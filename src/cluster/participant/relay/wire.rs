//! The transport of nested statements.
//!
//! A participant sends INFO messages. Its connection is busy with a statement, so the coordinator sends over a side link, whose backend passes the bytes on
//! through shared memory.

use crate::cluster::participant::backend::{self, registry};
use crate::cluster::participant::protocol::{Message, RELAY_SQLSTATE};
use crate::cluster::transport::conversation::{self, Envelope, Step};
use crate::cluster::transport::link::Link;
use crate::cluster::transport::{clock, shares, side};
use crate::pg::error::OrochiError;
use crate::pg::error::report::Report;
use crate::pg::server::{self, mailbox, process};
use base64::prelude::{BASE64_STANDARD, Engine};
use pgrx::PgLogLevel;
use serde::Serialize;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// A delivery sets the latch, so this only bounds the effect of a lost wake-up.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn encode(value: &impl Serialize) -> String {
    BASE64_STANDARD.encode(postcard::to_vec(value).unwrap_or_default())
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
    backend::NEEDS_COORDINATOR.set(true);
    let sender = backend::nodes().map_or(0, |[_, me]| me);
    let trailer = conversation::trailer(&steps);
    let message = encode(&(Envelope { sender, token, steps }, trailer));
    let report = Report { sqlstate: RELAY_SQLSTATE.into(), message, ..Report::default() };
    server::holding_interrupts(|| {
        clock::report();
        report.emit(PgLogLevel::INFO);
    });
}

pub fn send_to_participant(link: &Link, token: u32, steps: Vec<Step>) -> Result<(), OrochiError> {
    shares::take_side_share();
    let encoded = encode(&(&steps, conversation::trailer(&steps)));
    let message = Message::Deliver { process: link.connection.process(), token, steps: encoded };
    drop(steps);
    side::to(link.node().id)?.send(&link.clock.stamp(message))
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
            let (mut steps, trailer) = postcard::take_from_bytes::<Vec<Step>>(&bytes).map_err(|_| malformed())?;
            conversation::apply_trailer(&mut steps, trailer);
            return Ok(steps);
        }
        process::wait(POLL_INTERVAL);
    }
}
