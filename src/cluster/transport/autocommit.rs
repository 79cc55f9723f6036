//! Lets a participant commit a transaction of one statement in the same round trip. Since cluster version 3.
//!
//! The statement is sent without BEGIN, so the pipeline's Sync commits it. If it turns out to need the coordinator, the participant begins
//! a transaction block instead, which ends as usual. Until that is known, a cancellation is only passed on: an error must mean a rollback.

use super::link::{Link, SessionEvents, WaitError};
use super::nesting::PLAIN_BEGIN;
use super::wait::{self, WaitLimit};
use crate::cluster::participant::protocol::MAX_AUTOCOMMIT_ROWS;
use crate::cluster::sys::client::libpq::TransactionState;
use crate::cluster::transaction::waits;
use crate::pg::error::OrochiError;
use crate::pg::{check_for_interrupts, server};
use pgrx::PgSqlErrorCode;
use std::cell::Cell;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for the outcome after a cancellation.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Off,
    /// The only running statement may commit. It has returned so many rows.
    Undecided(u64),
    Committed,
}

thread_local! {
    static STATE: Cell<State> = const { Cell::new(State::Off) };
    static CANCELED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

pub(super) fn is_undecided() -> bool {
    matches!(STATE.get(), State::Undecided(_))
}

fn begin() {
    check_for_interrupts();
    server::hold_cancels(true);
    CANCELED_AT.take();
    STATE.set(State::Undecided(0));
}

/// The statement will not commit by itself. Raises a cancellation that was held back.
pub fn abandon() {
    if is_undecided() {
        STATE.set(State::Off);
        server::hold_cancels(false);
        waits::check();
        check_for_interrupts();
    }
}

pub(super) fn count_rows(count: usize) {
    match STATE.get() {
        State::Undecided(rows) if rows + count as u64 > MAX_AUTOCOMMIT_ROWS => abandon(),
        State::Undecided(rows) => STATE.set(State::Undecided(rows + count as u64)),
        _ => {}
    }
}

/// Raises no error.
pub fn end_transaction(is_committed: bool) {
    if STATE.replace(State::Off) == State::Off {
        return;
    }
    // A cancellation has come too late.
    if server::is_interrupted() {
        waits::take_mark();
        server::clear_cancel();
    }
    server::hold_cancels(false);
    if !is_committed {
        unknown_outcome("the statement failed after it was sent to its node".into(), "").warn();
    }
}

fn unknown_outcome(what: String, detail: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what,
        sqlstate: PgSqlErrorCode::ERRCODE_TRANSACTION_RESOLUTION_UNKNOWN,
        detail: format!("The transaction may have been committed there. {detail}").trim_end().into(),
        hint: Some("Check whether its changes exist before you retry it."),
    }
}

impl Link {
    /// Whether nothing of a READ COMMITTED transaction has been sent yet.
    pub fn is_unbegun(&self) -> bool {
        *self.unsent.borrow() == [PLAIN_BEGIN]
    }

    /// The next statement is the whole transaction. The link must be [unbegun](Self::is_unbegun).
    pub fn commit_with_next(&self) {
        begin();
        self.unsent.take();
    }

    /// The next statement runs transactions of its own. The link must be outside a transaction.
    pub fn leave_transactions_to_next(&self) {
        begin();
        // Commits the session's roles and settings there, so that they survive a ROLLBACK.
        self.unsent.replace(vec!["BEGIN".into(), "COMMIT".into()]);
    }

    /// At the successful end of a statement.
    pub(super) fn note_autocommit(&self) {
        if is_undecided() && self.transaction() == TransactionState::Idle {
            STATE.set(State::Committed);
            self.committed_at.set(Some(Instant::now()));
            self.has_ended();
        }
        abandon();
    }

    /// A node that is lost while it commits may have done so.
    pub fn commit_error(&self, error: OrochiError) -> OrochiError {
        match error {
            OrochiError::OperationFailed { what, detail, .. } if !self.is_usable() => unknown_outcome(what, &detail),
            error => error,
        }
    }

    /// The error to raise for that of a running statement.
    pub(super) fn statement_error(&self, error: OrochiError) -> OrochiError {
        if is_undecided() && !self.is_usable() {
            STATE.set(State::Off);
            return self.commit_error(error);
        }
        abandon();
        error
    }
}

/// Like [`wait::receive_or_call`], but a statement that may commit gets the session's cancellation, and is still awaited.
pub(super) fn receive_or_call(link: &Link, wait_limit: WaitLimit) -> Result<(), WaitError> {
    let mut waited = Duration::ZERO;
    while is_undecided() {
        match wait::receive_or_call(link, WaitLimit::UntilCallback(Instant::now() + POLL_INTERVAL)) {
            Err(WaitError::Late) => Link::deliver_notices(),
            outcome => return outcome,
        }
        check_for_interrupts();
        waited += POLL_INTERVAL;
        if waited >= wait::STALL {
            waits::note_stall();
        }
        if server::is_interrupted() {
            let since = CANCELED_AT.get().unwrap_or_else(Instant::now);
            CANCELED_AT.set(Some(since));
            if since.elapsed() > CANCEL_TIMEOUT || !wait::cancel(link, since + CANCEL_TIMEOUT) {
                return Err(WaitError::Lost);
            }
        }
        wait_limit.slice()?;
    }
    wait::receive_or_call(link, wait_limit)
}
