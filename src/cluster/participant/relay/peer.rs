//! The conversation between a coordinator and one participant during a statement. Both ends follow the same rules.
//!
//! Before a call, the caller has its peer mirror the subtransactions that it has begun since it got control. An error in a mirrored subtransaction is returned
//! to the caller, whose exception block may catch it. Without one, no handler lies between the two, so the peer just raises the error. If a block further out
//! catches it there, the caller learns of the rollback, and unwinds to its own mirror of that block.
//!
//! Any other interruption breaks the conversation, which fails the participant's whole statement.

use super::{execute, wire};
use crate::cluster::participant::backend;
use crate::cluster::sys::client::row_buffer::TextResult;
use crate::cluster::transport::conversation::{Conversation, Request, Shared, Step};
use crate::cluster::transport::link::Link;
use crate::cluster::transport::{notices, pool};
use crate::pg::error::report::Report;
use crate::pg::error::{OrRaise, OrochiError, capture};
use crate::pg::memory::stack;
use crate::pg::server;
use pgrx::PgSqlErrorCode;
use std::cell::RefCell;
use std::collections::VecDeque;

const QUERY_CANCELED: &str = "57014";
const READ_ONLY_TRANSACTION: &str = "25006";

thread_local! {
    /// Reset when the coordinator's next top-level statement begins.
    static WITH_COORDINATOR: RefCell<Conversation> = RefCell::default();
}

/// The other end.
#[derive(Clone, Copy)]
pub enum Peer<'a> {
    Coordinator,
    Participant(&'a Link),
}

fn out_of_sequence() -> OrochiError {
    OrochiError::Internal("unexpected message during a nested statement".into())
}

/// `WHEN OTHERS` does not catch it.
fn unwind() -> OrochiError {
    OrochiError::OperationFailed {
        what: "canceling nested statement".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_QUERY_CANCELED,
        detail: "Its subtransaction was rolled back on another node.".into(),
        hint: None,
    }
}

impl Peer<'_> {
    pub fn with<R>(self, body: impl FnOnce(&mut Conversation) -> R) -> R {
        match self {
            Self::Coordinator => WITH_COORDINATOR.with_borrow_mut(body),
            Self::Participant(link) => body(&mut link.conversation.borrow_mut()),
        }
    }

    /// The innermost transaction level of this backend that the peer is in too.
    fn shared_level(self) -> i32 {
        self.with(|it| it.shared.last().map(|shared| shared.level)).unwrap_or_else(|| match self {
            Self::Coordinator => backend::statement_level(),
            Self::Participant(link) => link.level.get(),
        })
    }

    fn fail(self, report: Box<Report>) -> OrochiError {
        self.with(|it| it.failure = it.failure.take().or_else(|| Some(report.clone())));
        OrochiError::Reported(report)
    }

    /// Runs a step of the transport, whose failure leaves the peer in an unknown state.
    pub(super) fn breaking<R>(self, body: impl FnOnce() -> Result<R, OrochiError>) -> Result<R, OrochiError> {
        self.with(|it| it.check())?;
        Ok(capture::inspect(|| body().or_raise(), |report| drop(self.fail(report))))
    }

    /// Hands control to the peer.
    fn send(self, step: Step) -> Result<(), OrochiError> {
        self.with(|it| it.check())?;
        let (mut steps, token, has_input) =
            self.with(|it| (std::mem::take(&mut it.outbox), it.token.take(), it.has_input()));
        steps.push(step);
        match (self, token) {
            (Self::Participant(link), Some(token)) if !has_input => {
                self.breaking(|| wire::send_to_participant(link, token, steps))
            }
            (Self::Coordinator, None) if !has_input => {
                let token = self.with(|it| *it.token.insert(wire::new_token()));
                wire::send_to_coordinator(Some(token), steps);
                Ok(())
            }
            _ => self.breaking(|| Err(out_of_sequence())),
        }
    }

    /// Waits for the peer's next step.
    fn next(self) -> Result<Step, OrochiError> {
        self.breaking(|| {
            match (self, self.with(|it| it.token)) {
                _ if self.with(|it| it.has_input()) => {}
                (Self::Participant(link), _) => drop(link.buffer_until_call()?),
                (Self::Coordinator, token) => {
                    let steps = wire::await_coordinator(token.ok_or_else(out_of_sequence)?)?;
                    self.with(|it| it.receive(None, steps));
                }
            }
            notices::forward();
            self.with(|it| it.inbox.pop_front()).ok_or_else(out_of_sequence)
        })
    }

    /// Has the peer execute a statement, and serves its calls meanwhile.
    pub(super) fn call(self, mut request: Request) -> Result<TextResult, OrochiError> {
        /// A call of the peer that has to wait until the coordinator reads its statement's result.
        struct Postponed<'a>(Peer<'a>, VecDeque<Step>);
        impl Drop for Postponed<'_> {
            fn drop(&mut self) {
                self.0.with(|it| it.inbox.append(&mut self.1));
            }
        }
        if self.with(|it| it.is_ending()) {
            return Err(unwind());
        }
        let postponed = Postponed(self, self.with(|it| std::mem::take(&mut it.inbox)));
        let (node, is_isolated) = (request.node, matches!(postponed.1.front(), Some(Step::Begin)));
        request.is_isolated = is_isolated;
        for level in self.shared_level() + 1..=server::transaction_level() {
            self.with(|it| {
                it.shared.push(Shared { level, is_mirror: false });
                it.outbox.push(Step::Begin);
            });
        }
        self.send(Step::Execute(Box::new(request)))?;
        loop {
            match self.next()? {
                Step::Reply(Err(report)) if is_isolated && report.sqlstate == READ_ONLY_TRANSACTION => {
                    return self.breaking(|| Err(execute::concurrent_write(node)));
                }
                Step::Reply(outcome) => return outcome.map_err(OrochiError::Reported),
                end @ Step::End { .. } => {
                    self.with(|it| it.inbox.push_front(end));
                    return Err(unwind());
                }
                step => self.handle(step)?,
            }
        }
    }

    /// Serves the call that has arrived.
    pub fn serve(self) -> Result<(), OrochiError> {
        self.handle(self.next()?)
    }

    fn handle(self, step: Step) -> Result<(), OrochiError> {
        stack::check_depth();
        let is_level = self.shared_level() == server::transaction_level();
        match step {
            Step::Begin if is_level => self.mirror(),
            Step::Execute(request) if is_level && request.is_isolated => {
                let outcome = capture::in_subtransaction(|| (execute::read_only(&request).or_raise(), true));
                match outcome {
                    Err(report) if report.sqlstate == QUERY_CANCELED => Err(self.fail(report)),
                    outcome => self.send(Step::Reply(outcome)),
                }
            }
            Step::Execute(request) if is_level => {
                // An error that is returned gets its context at the caller.
                let context = request.context.as_deref().filter(|_| self.with(|it| it.shared.is_empty()));
                let result = capture::with_context(context, || execute::run(&request).or_raise());
                self.send(Step::Reply(Ok(result)))
            }
            _ => self.breaking(|| Err(out_of_sequence())),
        }
    }

    /// Serves the peer in a subtransaction, until the peer ends its own.
    fn mirror(self) -> Result<(), OrochiError> {
        let mut has_ended = false;
        let outcome = capture::in_subtransaction(|| {
            self.with(|it| it.shared.push(Shared { level: server::transaction_level(), is_mirror: true }));
            loop {
                match self.next().or_raise() {
                    Step::End { is_committed } => {
                        has_ended = true;
                        return ((), is_committed);
                    }
                    step => self.handle(step).or_raise(),
                }
            }
        });
        let Err(report) = outcome else { return Ok(()) };
        let is_unwinding = self.with(|it| it.is_ending()) && report.message == unwind().to_string();
        if has_ended || report.sqlstate == QUERY_CANCELED && !is_unwinding {
            return Err(self.fail(report));
        }
        if !self.with(|it| it.is_ending()) {
            self.send(Step::Reply(Err(report.clone())))?;
        }
        match self.next()? {
            Step::End { is_committed: false } => Ok(()),
            _ => Err(self.fail(report)),
        }
    }

    fn end_level(self, level: i32, is_committed: bool) {
        let ended = self.with(|it| it.shared.pop_if(|shared| shared.level == level).filter(|_| it.failure.is_none()));
        if ended.is_some_and(|shared| !shared.is_mirror) {
            let end = Step::End { is_committed };
            match self {
                // The statement may finish without another call.
                Self::Coordinator => wire::send_to_coordinator(None, vec![end]),
                Self::Participant(_) => self.with(|it| it.outbox.push(end)),
            }
        }
    }
}

/// Ends the mirrors of the current subtransaction.
#[pgrx::pg_guard]
pub extern "C-unwind" fn end_subtransaction(is_committed: bool) {
    let level = server::transaction_level();
    Peer::Coordinator.end_level(level, is_committed);
    pool::in_transaction().iter().for_each(|link| Peer::Participant(link).end_level(level, is_committed));
}
