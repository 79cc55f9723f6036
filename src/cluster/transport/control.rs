//! Transaction control statements on a connection to another node.

use super::autocommit;
use super::link::{Link, Request, SessionEvents, WaitError};
use super::wait::{self, WaitLimit};
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant::protocol::{Message, Origin};
use crate::cluster::sys::client::libpq::{Progress, QueryResult, Status, TransactionState};
use crate::pg::error::OrochiError;
use crate::pg::server;
use std::ffi::CString;
use std::time::{Duration, Instant};

/// How long an interrupt may go unnoticed during a COMMIT.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A silent node is probed after this time, and then with exponential backoff.
const FIRST_PROBE_DELAY: Duration = Duration::from_secs(5);
const MAX_PROBE_INTERVAL: Duration = Duration::from_secs(20);
/// How long to wait for the outcome of a canceled COMMIT.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

impl Link {
    /// Sends the pending statements and these, without a context: they must run no user code.
    pub fn start_script(&self, statements: &str, wait_limit: WaitLimit) -> Result<(), WaitError> {
        self.replay.take();
        self.queue_script(None, self.unsent.take(), statements)?;
        self.wait_for(wait::flush, wait_limit)
    }

    pub(super) fn queue_script(
        &self,
        control: Option<String>,
        pending: Vec<String>,
        statements: &str,
    ) -> Result<(), WaitError> {
        self.lasting_context.take();
        self.savepoints.note_sent(usize::from(control.is_some()), &pending);
        let script: Vec<_> = control.into_iter().chain(pending).chain([statements.to_owned()]).collect();
        let is_sent = CString::new(script.join(";")).is_ok_and(|text| self.connection.send_script(&text));
        if is_sent { Ok(()) } else { Err(WaitError::Lost) }
    }

    /// Sends a control message by itself, and waits for the outcome.
    pub(super) fn control(&self, message: &Message) -> Result<(), OrochiError> {
        self.drain()?;
        self.replay.take();
        self.transmit(self.queue_script(Some(message.to_sql()), self.unsent.take(), ""))?;
        self.end().map(drop)
    }

    /// Sends requests for a statement scope ahead of the next statement, which must follow at once. False if the link cannot.
    pub fn precede_with(&self, requests: &impl serde::Serialize) -> Result<bool, OrochiError> {
        let is_direct = self.route.is_none() && map::cluster_version() >= Version::V3;
        if is_direct {
            self.drain()?;
            let message = Message::Scope(serde_json::to_value(requests).unwrap_or_default());
            self.unsent.borrow_mut().push(message.to_sql());
        }
        Ok(is_direct)
    }

    /// Certifies the participant's part of a serializable transaction.
    pub fn certify(&self) -> Result<(), OrochiError> {
        self.control(&Message::Certify)
    }

    /// Succeeds once all that the node has answered so far would survive its failover.
    pub fn standby_barrier(&self) -> Result<(), OrochiError> {
        self.control(&Message::StandbyBarrier)
    }

    /// Waits for a script, and returns its last rows or its first error.
    pub fn end_script(&self, wait_limit: WaitLimit) -> Result<Result<Option<QueryResult>, OrochiError>, WaitError> {
        let mut outcome = Ok(None);
        self.read_script(&mut outcome, wait_limit)?;
        Ok(outcome)
    }

    /// Can be called again after a timeout.
    fn read_script(
        &self,
        outcome: &mut Result<Option<QueryResult>, OrochiError>,
        wait_limit: WaitLimit,
    ) -> Result<(), WaitError> {
        loop {
            self.wait_for(wait::receive, wait_limit)?;
            match self.take_result() {
                None => return Ok(()),
                Some(answer) if answer.status() == Status::Failed && outcome.is_ok() => {
                    *outcome = Err(self.failed(&answer));
                    if !self.connection.is_usable() {
                        return Ok(());
                    }
                }
                Some(answer) if answer.status() == Status::Rows && outcome.is_ok() => *outcome = Ok(Some(answer)),
                Some(_) if !self.connection.is_usable() => return Err(WaitError::Lost),
                Some(_) => {}
            }
        }
    }

    /// Sends one or more statements that write nothing, and does not wait for the end.
    pub fn start_reading(&self, statements: &str) -> Result<(), OrochiError> {
        self.start_as(Origin::Internal, statements)
    }

    /// The same for statements that can fire triggers. They run with the client's `search_path`, so they must qualify every name.
    pub fn start_for_client(&self, statements: &str) -> Result<(), OrochiError> {
        self.may_have_written.set(true);
        self.start_as(Origin::Client, statements)
    }

    fn start_as(&self, origin: Origin, statements: &str) -> Result<(), OrochiError> {
        if self.route.is_some() {
            return self.send_as(origin, statements, &[]);
        }
        self.drain()?;
        let context = self.context(origin);
        self.keep_for_replay(&context, false, || Request::Script(statements.into()));
        self.transmit(self.queue_script(Some(self.describe(&context)), self.unsent.take(), statements))
    }

    /// Waits for the end of what was started, and returns its last rows.
    pub fn end(&self) -> Result<Option<QueryResult>, OrochiError> {
        if self.route.is_some() {
            return Ok(self.next()?.filter(|answer| answer.status() == Status::Rows));
        }
        let outcome = self.first_result(|| {
            self.end_script(WaitLimit::Session(None)).map_err(|stopped| self.connection_error(stopped))?
        });
        Self::deliver_notices();
        outcome
    }

    /// Waits until a result can be read.
    pub(super) fn await_answer(&self) -> Result<(), OrochiError> {
        if self.connection.has_result() {
            return Ok(());
        }
        self.wait_for(wait::receive, WaitLimit::Session(None)).map_err(|stopped| self.connection_error(stopped))
    }

    /// The same, but returns true as soon as the participant has sent a step of a nested statement.
    pub(super) fn await_answer_or_call(&self) -> Result<bool, OrochiError> {
        if !self.connection.has_result() {
            self.wait_for(autocommit::receive_or_call, WaitLimit::Session(None))
                .map_err(|stopped| self.connection_error(stopped))?;
        }
        Ok(self.conversation.borrow().has_input())
    }

    /// Executes the pending statements and a control message, either of which may fire triggers.
    pub fn run_pending(&self, control: Option<Message>) -> Result<(), OrochiError> {
        self.drain()?;
        self.replay.take();
        let (context, control) = (self.context(self.client_origin()), control.map(|message| message.to_sql()));
        self.launch_pipeline(Some(self.describe(&context)), control, || self.connection.send(c"SELECT", &[]))?;
        self.drain()
    }

    /// Waits until all output has been sent.
    pub(super) fn flush(&self) -> Result<(), OrochiError> {
        self.wait_for(wait::flush, WaitLimit::Session(None)).map_err(|stopped| self.connection_error(stopped))
    }

    /// Without a deadline, a silent node counts as busy for as long as it answers new connections.
    fn wait_for(
        &self,
        step: fn(&Self, WaitLimit) -> Result<(), WaitError>,
        wait_limit: WaitLimit,
    ) -> Result<(), WaitError> {
        let WaitLimit::Session(None) = wait_limit else { return step(self, wait_limit) };
        let mut interval = FIRST_PROBE_DELAY;
        loop {
            match step(self, WaitLimit::Session(Some(Instant::now() + interval))) {
                Err(WaitError::Late) if !self.is_unreachable(true) => interval = (interval * 2).min(MAX_PROBE_INTERVAL),
                outcome => return outcome,
            }
        }
    }

    /// Waits for a COMMIT. An interrupt cancels it, but still awaits the outcome, because it may have committed already.
    pub fn end_commit(&self) -> Result<(), OrochiError> {
        let mut deadline: Option<Instant> = None;
        let mut is_cancel_pending = false;
        let (mut asked, mut wait_limit) = (Instant::now(), FIRST_PROBE_DELAY);
        let mut outcome = Ok(None);
        while let Err(stopped) =
            self.read_script(&mut outcome, WaitLimit::UntilCallback(Instant::now() + POLL_INTERVAL))
        {
            if stopped != WaitError::Late || deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Err(self.connection_error(stopped));
            }
            // A deferred trigger that waits for a callback has not committed, so an error here is safe.
            if deadline.is_none() {
                Self::serve_callbacks();
            } else {
                Self::discard_callbacks();
            }
            if asked.elapsed() > wait_limit {
                if self.is_unreachable(false) {
                    return Err(self.connection_error(stopped));
                }
                (asked, wait_limit) = (Instant::now(), wait_limit * 2);
            }
            if deadline.is_none() && server::is_interrupted() {
                is_cancel_pending = !wait::cancel(self, *deadline.insert(Instant::now() + ANSWER_TIMEOUT));
            }
        }
        if is_cancel_pending {
            self.close();
        }
        if outcome.is_ok() {
            self.committed_at.set(Some(Instant::now()));
            // A cancellation came too late.
            server::clear_cancel();
        }
        // The outcome is final: an interrupt while a notice is reported must not turn it into a failure.
        server::holding_interrupts(Self::deliver_notices);
        outcome.map(drop)
    }

    /// Raises an error unless the transaction at the other end can be committed.
    pub fn require_open(&self) -> Result<(), OrochiError> {
        self.drain()?;
        match self.transaction() {
            TransactionState::Open => Ok(()),
            TransactionState::Aborted => {
                Err(OrochiError::Internal(format!("the transaction on node {} has failed", self.node().id)))
            }
            _ => Err(self.connection_error(WaitError::Lost)),
        }
    }

    /// Fails if the node has failed over, which has lost the transaction there.
    pub fn require_current(&self) -> Result<(), OrochiError> {
        if self.is_superseded() { Err(self.connection_error(WaitError::Superseded)) } else { Ok(()) }
    }

    /// The transaction at the other end is over.
    pub fn has_ended(&self) {
        self.level.set(0);
        self.may_have_written.set(false);
        self.has_written_rows.set(false);
        self.may_have_deferred.set(false);
        self.is_unused.set(false);
        self.conversation.borrow_mut().reset();
    }

    /// Discards a remote transaction whose BEGIN has not been sent. Returns whether there was one.
    pub fn forget_unbegun(&self) -> bool {
        let is_unbegun =
            self.level.get() > 0 && !self.unsent.borrow().is_empty() && self.transaction() == TransactionState::Idle;
        if is_unbegun {
            self.unsent.take();
            self.has_ended();
        }
        is_unbegun
    }

    /// Ends a transaction that has only read, and does not wait for that. If it fails nothing is lost.
    pub fn end_reading(&self) {
        self.is_ending.set(self.start_as(Origin::Client, "COMMIT").is_ok());
        self.has_ended();
    }

    /// Discards the pending statements at a rollback.
    pub fn forget_unsent(&self) {
        self.unsent.take();
    }

    /// Whether the connection can be used for another transaction.
    pub fn is_ready(&self) -> bool {
        self.becomes_ready(WaitLimit::Session(Some(Instant::now() + ANSWER_TIMEOUT)))
    }

    pub(super) fn becomes_ready(&self, wait_limit: WaitLimit) -> bool {
        let has_ended = !self.is_ending.take() || matches!(self.end_script(wait_limit), Ok(Ok(_)));
        // Detects a connection that the server has closed, possibly after a final error message.
        has_ended && (0..2).all(|_| self.connection.receive() != Progress::Failed) && self.is_usable()
    }

    pub fn transaction(&self) -> TransactionState {
        self.connection.transaction()
    }

    pub fn is_usable(&self) -> bool {
        self.connection.is_usable()
    }

    pub fn close(&self) {
        self.connection.close();
    }
}
