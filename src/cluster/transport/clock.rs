//! Carries the clock of the commit order in both directions of a link, so that a commit is stamped later than all that led to it.

use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant::protocol::{CLOCK, Message};
use crate::cluster::sys::client::libpq::Connection;
use crate::cluster::transaction::commit_order::{self, Timestamp};
use crate::pg::copy::client;
use crate::pg::error::OrochiError;
use std::cell::{Cell, RefCell};
use std::io::Write;

const PARAMETER_STATUS: u8 = b'S';

thread_local! {
    /// A timestamp that this participant's coordinator has reached.
    static COORDINATOR: Cell<Timestamp> = Cell::default();
}

/// What a coordinator knows about a participant's clock.
#[derive(Default)]
pub struct PeerClock {
    /// The text of its last report. Empty for versions before 0.5.0.
    report: RefCell<Vec<u8>>,
    reached: Cell<Timestamp>,
}

impl PeerClock {
    /// Adds this node's clock to a message, if the participant may be behind.
    pub fn stamp(&self, message: Message) -> Message {
        let latest = commit_order::latest();
        let is_understood = || !self.report.borrow().is_empty() || map::cluster_version() >= Version::V3;
        if latest <= self.reached.get() || !is_understood() {
            return message;
        }
        self.reached.set(latest);
        Message::At(latest, Box::new(message))
    }

    /// Observes the participant's last report.
    pub fn receive(&self, connection: &Connection) -> Result<(), OrochiError> {
        let mut report = self.report.borrow_mut();
        if connection.refresh_parameter(CLOCK, &mut report)
            && let Some(timestamp) = str::from_utf8(&report).ok().and_then(Timestamp::parse)
        {
            self.reached.set(self.reached.get().max(timestamp));
            return commit_order::observe(timestamp);
        }
        Ok(())
    }

    pub fn forget(&self) {
        self.report.take();
        self.reached.take();
    }
}

/// In a participant, for the timestamp of a message.
pub fn observe(timestamp: Timestamp) -> Result<(), OrochiError> {
    COORDINATOR.set(COORDINATOR.get().max(timestamp));
    commit_order::observe(timestamp)
}

/// In a participant: queues its clock, if the coordinator may be behind. Allocates nothing and raises nothing.
///
/// Not during COPY FROM, where libpq would hold back all later notices.
pub fn report() {
    let latest = commit_order::latest();
    if latest > COORDINATOR.get() {
        let mut body = std::io::Cursor::new([0; 64]);
        if body.write_all(CLOCK.to_bytes_with_nul()).and_then(|()| write!(body, "{latest}\0")).is_ok() {
            client::put(PARAMETER_STATUS, &body.get_ref()[..body.position() as usize]);
            COORDINATOR.set(latest);
        }
    }
}

/// A report that the previous session did not read does not count for the next.
pub fn forget_coordinator() {
    COORDINATOR.take();
}
