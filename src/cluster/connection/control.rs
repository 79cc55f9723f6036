//! Statements that are ours: those that begin, follow and end transactions.

use super::link::Link;
use super::wait::{self, Patience, Stopped};
use crate::pg::error::OrochiError;
use crate::pg::libpq::{Answer, Progress, Status, TransactionState};
use crate::pg::server;
use std::ffi::CString;
use std::time::{Duration, Instant};

/// How long an interrupt may go unnoticed during a COMMIT.
const LOOK: Duration = Duration::from_millis(200);
/// After this time without an answer the node is asked whether it is there, and again after twice as long.
const SILENCE: Duration = Duration::from_secs(5);
/// A node has this long to say what came of a COMMIT that was cancelled.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

impl Link {
    /// Sends one or more statements that are ours, after what was to be sent with the next, and does not wait.
    pub fn start_script(&self, statements: &str, patience: Patience) -> Result<(), Stopped> {
        let mut unsent = self.unsent.take();
        unsent.push(statements.to_owned());
        let text = CString::new(unsent.join(";")).unwrap_or_default();
        if !self.connection.send_script(&text) {
            return Err(Stopped::Lost);
        }
        wait::flush(&self.connection, patience)
    }

    /// Waits for the end of statements that are ours, and returns the last rows. An error is that of the first one that has failed.
    pub fn end_script(&self, patience: Patience) -> Result<Result<Option<Answer>, OrochiError>, Stopped> {
        let mut outcome = Ok(None);
        loop {
            wait::receive(&self.connection, patience)?;
            match self.connection.result() {
                None => return Ok(outcome),
                Some(answer) if answer.status() == Status::Failed && outcome.is_ok() => {
                    outcome = Err(self.failed(&answer))
                }
                Some(answer) if answer.status() == Status::Rows && outcome.is_ok() => outcome = Ok(Some(answer)),
                Some(_) if !self.connection.is_usable() => return Err(Stopped::Lost),
                Some(_) => {}
            }
        }
    }

    /// Sends one or more statements, and does not wait for the end.
    pub fn start(&self, statements: &str) -> Result<(), OrochiError> {
        self.may_have_written.set(true);
        self.start_reading(statements)
    }

    /// The same for statements that write nothing.
    pub fn start_reading(&self, statements: &str) -> Result<(), OrochiError> {
        self.make_free()?;
        self.start_script(statements, Patience::Session(None)).map_err(|stopped| self.gone(stopped))
    }

    /// Waits for the end of what was started, and returns its last rows.
    pub fn end(&self) -> Result<Option<Answer>, OrochiError> {
        self.await_answer()?;
        self.end_script(Patience::Session(None)).map_err(|stopped| self.gone(stopped))?
    }

    /// Waits until there is something to read. A node that is silent may be busy: it is given up if nobody can connect to it.
    pub(super) fn await_answer(&self) -> Result<(), OrochiError> {
        let mut patience = SILENCE;
        loop {
            match wait::receive(&self.connection, Patience::Session(Some(Instant::now() + patience))) {
                Ok(()) => return Ok(()),
                Err(Stopped::Late) if !Self::is_silent(self.node().id) => patience *= 2,
                Err(stopped) => return Err(self.gone(stopped)),
            }
        }
    }

    /// Waits for the end of a COMMIT. Whoever interrupts the session cancels it there, and learns what came of it: it may have been too late.
    pub fn end_commit(&self) -> Result<(), OrochiError> {
        let mut deadline: Option<Instant> = None;
        let (mut asked, mut patience) = (Instant::now(), SILENCE);
        while let Err(stopped) = wait::receive(&self.connection, Patience::Until(Instant::now() + LOOK)) {
            if stopped == Stopped::Lost || deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return Err(self.gone(stopped));
            }
            if asked.elapsed() > patience {
                if Self::is_silent(self.node().id) {
                    return Err(self.gone(stopped));
                }
                (asked, patience) = (Instant::now(), patience * 2);
            }
            if deadline.is_none() && server::is_interrupted() {
                self.connection.cancel();
                deadline = Some(Instant::now() + ANSWER_TIMEOUT);
            }
        }
        let patience = Patience::Until(Instant::now() + ANSWER_TIMEOUT);
        self.end_script(patience).map_err(|stopped| self.gone(stopped))?.map(drop)?;
        // It came too late.
        server::forget_cancel();
        Ok(())
    }

    /// Executes statements, and returns the last rows.
    pub fn run(&self, statements: &str) -> Result<Option<Answer>, OrochiError> {
        self.start(statements)?;
        self.end()
    }

    /// Raises an error unless the transaction at the other end can be committed.
    pub fn require_open(&self) -> Result<(), OrochiError> {
        self.make_free()?;
        match self.transaction() {
            TransactionState::Open => Ok(()),
            TransactionState::Aborted => {
                Err(OrochiError::Internal(format!("the transaction on node {} has failed", self.node().id)))
            }
            _ => Err(self.gone(Stopped::Lost)),
        }
    }

    /// The transaction at the other end is over.
    pub fn has_ended(&self) {
        self.level.set(0);
        self.may_have_written.set(false);
        self.has_written_rows.set(false);
    }

    /// Whether the transaction there has not begun yet. Then it need not.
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
        self.is_ending.set(self.start_reading("COMMIT").is_ok());
        self.has_ended();
    }

    /// What was to be sent is of no use any more: the transaction is rolled back.
    pub fn forget_unsent(&self) {
        self.unsent.take();
    }

    /// Whether the connection can be used for another transaction.
    pub fn is_ready(&self) -> bool {
        let patience = Patience::Session(Some(Instant::now() + ANSWER_TIMEOUT));
        let has_ended = !self.is_ending.take() || matches!(self.end_script(patience), Ok(Ok(_)));
        // Takes notice of a connection that the other end has closed, maybe after a last word.
        has_ended
            && !self.followed.borrow().is_unsure()
            && (0..2).all(|_| self.connection.receive() != Progress::Failed)
            && self.is_usable()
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
