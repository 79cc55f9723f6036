//! Cancels a participant's statement without harming the transaction around it.
//!
//! A cancel request hits whatever the backend is doing. It must not hit a SAVEPOINT that precedes the statement, and it is
//! lost if the backend is reading a message. So it waits for the savepoints, and is repeated.

use super::link::{Link, WaitError};
use super::wait::{self, WaitLimit};
use crate::cluster::sys::client::libpq::{Status, TransactionState};
use std::time::{Duration, Instant};

const REPEAT_INTERVAL: Duration = Duration::from_millis(250);
/// Unlike a pipeline, a script returns no result before its end. Its savepoints are assumed to exist after this time.
const SCRIPT_SAVEPOINT_DELAY: Duration = Duration::from_secs(1);

impl Link {
    /// Cancels and drains the running statement, so that the transaction can end. False if the connection is unusable.
    pub fn cancel_and_drain(&self, deadline: Instant) -> bool {
        self.sent.take();
        self.running.take();
        self.replay.take();
        self.is_copying.set(false);
        self.forwarded_for.take();
        if self.connection.transaction() == TransactionState::Active || self.connection.is_in_pipeline() {
            self.forget_remote_state();
            if self.discard_results(deadline).is_err() {
                self.connection.close();
            }
        }
        self.conversation.borrow_mut().reset();
        self.connection.is_usable()
    }

    fn discard_results(&self, deadline: Instant) -> Result<(), WaitError> {
        let mut next_cancel = Instant::now();
        loop {
            self.receive_or_cancel(&mut next_cancel, deadline)?;
            match self.take_result().map(|answer| answer.status()) {
                None if self.connection.is_in_pipeline() && self.connection.is_usable() => {}
                None => return Ok(()),
                Some(Status::Synced) => {
                    self.connection.end_pipeline();
                    return Ok(());
                }
                Some(Status::CopyIn) => {
                    self.connection.end_copy(Some(c"cancelled"));
                    wait::flush(self, WaitLimit::Until(deadline))?;
                }
                Some(Status::CopyOut) => return Err(WaitError::Lost),
                Some(_) => {}
            }
        }
    }

    /// Waits for a result, and sends the cancel requests that become due.
    fn receive_or_cancel(&self, next_cancel: &mut Instant, deadline: Instant) -> Result<(), WaitError> {
        loop {
            let mut due = match self.savepoints.sent_at() {
                Some(_) if self.connection.is_in_pipeline() => deadline,
                Some(sent_at) => (sent_at + SCRIPT_SAVEPOINT_DELAY).max(*next_cancel),
                None => *next_cancel,
            };
            if due <= Instant::now() {
                if !wait::cancel(self, deadline) {
                    return Err(WaitError::Lost);
                }
                due = Instant::now() + REPEAT_INTERVAL;
                *next_cancel = due;
            }
            match wait::receive(self, WaitLimit::Until(due.min(deadline))) {
                Err(WaitError::Late) if due < deadline => {}
                outcome => return outcome,
            }
        }
    }
}
