//! Detects a source that went back in time on the same timeline, as after reverting a file system snapshot.
//!
//! Its slot is then behind the mirror, but so it is after any crash. The two differ in the commits before the mirror's position.

use super::pgoutput::{self, Message};
use super::{Lsn, Stream};
use serde::{Deserialize, Serialize};

/// The stream has no later commit before the mirror's position.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct LastCommit {
    /// Where its commit record begins.
    pub position: Lsn,
    /// `None` for a snapshot before which the stream was not read.
    pub time: Option<i64>,
}

impl LastCommit {
    /// Reads a stream that starts here up to `applied`, and returns whether it is unchanged. `confirmed` is the slot's position.
    pub(super) fn is_replayed(self, stream: &mut Stream, confirmed: Lsn, applied: Lsn) -> bool {
        let mut expected = self.time.filter(|_| confirmed <= self.position);
        let mut is_in_transaction = false;
        loop {
            match stream.read().and_then(pgoutput::parse) {
                Some(Message::Keepalive(sent)) if sent >= applied && !is_in_transaction => break,
                Some(Message::Begin { commit }) if commit >= applied => break,
                Some(Message::Begin { .. }) => is_in_transaction = true,
                Some(Message::Commit { time, .. }) if expected == Some(time) => {
                    (expected, is_in_transaction) = (None, false)
                }
                Some(Message::Commit { .. }) => return false,
                _ => {}
            }
        }
        expected.is_none()
    }
}
