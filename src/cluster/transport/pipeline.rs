//! Sends statements on a link in pipeline mode, together with their context, and reads their results.

use super::autocommit;
use super::context::{self, Context, SessionState};
use super::conversation::Body;
use super::link::{Link, Request, SessionEvents, WaitError};
use super::reply::Reply;
use super::statement::Statement;
use crate::cluster::metadata::map::{self, Version};
use crate::cluster::participant::backend;
use crate::cluster::participant::protocol::{Caller, Message, Origin, PREFIX};
use crate::cluster::sys::client::libpq::{QueryResult, Status, TransactionState};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::server::timestamps::Timestamps;
use crate::pg::transaction::state;
use std::ffi::CString;
use std::rc::Rc;

/// What a running statement does next.
enum Event {
    QueryResult(QueryResult),
    /// It has sent a step of a nested statement.
    Call,
    End,
}

impl Link {
    /// Sends a statement without waiting; [`next`](Self::next) reads its results. Unread results of the previous one are discarded,
    /// so use [`query`](Self::query) if other code may need the link meanwhile.
    pub fn send(&self, statement: &str, parameters: &[Option<CString>]) -> Result<(), OrochiError> {
        self.may_have_written.set(true);
        self.send_as(Origin::Internal, statement, parameters)
    }

    pub(super) fn send_as(
        &self,
        origin: Origin,
        statement: &str,
        parameters: &[Option<CString>],
    ) -> Result<(), OrochiError> {
        self.sent.take();
        let sent = self.launch(origin, statement, parameters)?;
        self.sent.replace(Some(sent));
        Ok(())
    }

    /// The next rows of the statement that was sent, or the message of its end; `None` after that.
    pub fn next(&self) -> Result<Option<QueryResult>, OrochiError> {
        let sent = self.sent.borrow().clone();
        sent.map_or(Ok(None), |sent| self.read(&sent))
    }

    /// Sends a statement without waiting. The link can run other statements before the reply has been read.
    pub fn query(self: &Rc<Self>, statement: &str, parameters: &[Option<CString>]) -> Result<Reply, OrochiError> {
        self.may_have_written.set(true);
        self.query_reading(statement, parameters)
    }

    /// The same for a statement that writes nothing.
    pub fn query_reading(
        self: &Rc<Self>,
        statement: &str,
        parameters: &[Option<CString>],
    ) -> Result<Reply, OrochiError> {
        Ok(Reply::new(self.clone(), self.launch(Origin::Internal, statement, parameters)?))
    }

    /// The same for one statement that a user wrote.
    pub fn query_user_text(self: &Rc<Self>, statement: &str, values: &[Option<CString>]) -> Result<Reply, OrochiError> {
        self.may_have_written.set(true);
        // The leading space keeps it from being a control message.
        Ok(Reply::new(self.clone(), self.launch(Origin::User, &format!(" {statement}"), values)?))
    }

    /// The same for a utility statement that runs the client's queries, which may use other nodes within its transaction.
    pub fn query_for_client(self: &Rc<Self>, statement: &str) -> Result<Reply, OrochiError> {
        self.may_have_written.set(true);
        Ok(Reply::new(self.clone(), self.launch(self.client_origin(), statement, &[])?))
    }

    pub fn begin_statement(&self) -> Rc<Statement> {
        counters::add(Counter::RemoteStatements, 1);
        self.running.borrow_mut().insert(Rc::default()).clone()
    }

    /// Executes a statement, and returns how many rows it has written.
    pub fn execute(&self, statement: &str, parameters: &[Option<CString>]) -> Result<u64, OrochiError> {
        self.may_have_written.set(true);
        let statement = self.launch(Origin::Internal, statement, parameters)?;
        let mut affected = 0;
        while let Some(answer) = self.read(&statement)? {
            affected = answer.affected();
        }
        Ok(affected)
    }

    pub fn launch(
        &self,
        origin: Origin,
        statement: &str,
        parameters: &[Option<CString>],
    ) -> Result<Rc<Statement>, OrochiError> {
        if let Some(route) = &self.route {
            return self.relay(route, origin, &context::current_session(), Body::Sql(statement.into()), parameters);
        }
        let text =
            CString::new(statement).map_err(|_| OrochiError::Internal("statement contains a null byte".into()))?;
        self.drain()?;
        let context = self.context(origin);
        self.keep_for_replay(&context, false, || Request::Statement(text.clone(), parameters.to_vec()));
        self.launch_pipeline(Some(self.describe(&context)), None, || self.connection.send(&text, parameters))
    }

    /// Sends in one round trip: the context, the pending statements, a further control message, and the statement that `send` queues.
    pub(super) fn launch_pipeline(
        &self,
        context: Option<String>,
        control: Option<String>,
        send: impl FnOnce() -> bool,
    ) -> Result<Rc<Statement>, OrochiError> {
        let statement = self.begin_statement();
        self.transmit(self.queue_pipeline(context, self.unsent.take(), control, send))?;
        Ok(statement)
    }

    pub(super) fn queue_pipeline(
        &self,
        context: Option<String>,
        pending: Vec<String>,
        control: Option<String>,
        send: impl FnOnce() -> bool,
    ) -> Result<(), WaitError> {
        let preceding = usize::from(context.is_some()) + pending.len() + usize::from(control.is_some());
        if let Some(statement) = &*self.running.borrow() {
            statement.set_preceding(preceding);
        }
        let connection = &self.connection;
        let parse = |message: String| CString::new(message).is_ok_and(|text| connection.prepare(c"", &text));
        let execute = |text: &String| CString::new(text.as_str()).is_ok_and(|text| connection.send(&text, &[]));
        let (savepoints, others) =
            pending.split_at(self.savepoints.note_sent(usize::from(context.is_some()), &pending));
        let is_sent = connection.begin_pipeline()
            && context.is_none_or(parse)
            && savepoints.iter().all(execute)
            && (savepoints.is_empty() || connection.request_flush())
            && others.iter().all(|text| if text.starts_with(PREFIX) { parse(text.clone()) } else { execute(text) })
            && control.is_none_or(parse)
            && send()
            && (!autocommit::is_undecided() || self.level.get() == 0 || parse(Message::Finish.to_sql()))
            && (!self.may_idle_with_portal() || parse(Message::ClosePortal.to_sql()))
            && connection.sync();
        // Otherwise its rows would come as one result, with none that marks its end.
        if is_sent && preceding == 0 {
            connection.set_single_row_mode();
        }
        self.is_just_sent.set(true);
        if is_sent { Ok(()) } else { Err(WaitError::Lost) }
    }

    /// Whether the participant's portal could hold back VACUUM while the client is idle. At other isolation levels and
    /// after a write, the transaction does so anyway.
    fn may_idle_with_portal(&self) -> bool {
        self.level.get() > 0
            && !self.has_written_rows.get()
            && state::is_block()
            && !state::uses_transaction_snapshot()
            && map::cluster_version() >= Version::V4
    }

    /// Sends a statement that has been queued.
    pub(super) fn transmit(&self, queued: Result<(), WaitError>) -> Result<(), OrochiError> {
        queued
            .map_err(|stopped| self.connection_error(stopped))
            .and_then(|()| self.flush())
            .or_else(|error| self.replay_after(self.statement_error(error)))
    }

    /// Drains the running statement, and buffers its results if it still has a reader.
    pub fn drain(&self) -> Result<(), OrochiError> {
        while self.buffer_until_call()? {
            self.serve_nested_call()?;
        }
        Ok(())
    }

    /// The same, but returns true as soon as the participant has sent a step of a nested statement.
    pub fn buffer_until_call(&self) -> Result<bool, OrochiError> {
        self.conversation.borrow().check()?;
        let Some(statement) = self.running.borrow().clone() else { return Ok(false) };
        self.end_copy()?;
        // One is held here, one by the link.
        let is_wanted = Rc::strong_count(&statement) > 2;
        loop {
            match self.receive(&statement)? {
                Event::QueryResult(answer) if is_wanted => statement.buffer(answer)?,
                Event::QueryResult(_) => {}
                Event::Call => return Ok(true),
                Event::End => return Ok(false),
            }
        }
    }

    /// A statement's next result, from its buffer or the connection.
    pub fn read(&self, statement: &Rc<Statement>) -> Result<Option<QueryResult>, OrochiError> {
        loop {
            self.conversation.borrow().check()?;
            match statement.buffered() {
                None if !statement.has_ended() => {}
                buffered => return Ok(buffered),
            }
            match self.receive(statement)? {
                Event::QueryResult(answer) => return Ok(Some(answer)),
                Event::Call => self.serve_nested_call()?,
                Event::End => return Ok(None),
            }
        }
    }

    /// The next event of the running statement.
    fn receive(&self, statement: &Rc<Statement>) -> Result<Event, OrochiError> {
        if !self.is_running(statement) {
            return Err(OrochiError::Internal(
                "cannot fetch the result of a remote statement after its transaction has ended".into(),
            ));
        }
        if self.conversation.borrow().is_being_served() {
            return Err(OrochiError::Internal("cannot wait for a remote statement from within that statement".into()));
        }
        self.first_result(|| self.receive_once(statement)).map_err(|error| self.statement_error(error))
    }

    fn receive_once(&self, statement: &Statement) -> Result<Event, OrochiError> {
        loop {
            match self.result()? {
                Event::Call => {
                    autocommit::abandon();
                    return Ok(Event::Call);
                }
                Event::QueryResult(answer) if answer.status() == Status::Failed => {
                    let error = self.failed(&answer);
                    if !self.connection.is_usable() {
                        return Err(error);
                    }
                    while self.connection.is_usable() && matches!(self.result()?, Event::QueryResult(_)) {}
                    self.end_running();
                    Self::deliver_notices();
                    return Err(error);
                }
                Event::End => {
                    self.end_running();
                    self.note_autocommit();
                    Self::deliver_notices();
                    if self.level.get() > 0 && self.connection.transaction() == TransactionState::Idle {
                        self.connection.close();
                        return Err(OrochiError::Unsupported {
                            what: "a remote statement must not end its transaction".into(),
                            hint: None,
                        });
                    }
                    return Ok(Event::End);
                }
                Event::QueryResult(answer) => {
                    if statement.position(&answer) == 0 {
                        autocommit::count_rows(answer.rows());
                        return Ok(Event::QueryResult(answer));
                    }
                }
            }
        }
    }

    /// The next result, of whichever statement.
    fn result(&self) -> Result<Event, OrochiError> {
        loop {
            if self.await_answer_or_call()? {
                return self.clock.receive(&self.connection).map(|()| Event::Call);
            }
            match self.take_result() {
                // One of several statements that were sent at once has ended; the next may have many rows.
                None if self.connection.is_in_pipeline() && self.connection.is_usable() => {
                    self.connection.set_single_row_mode();
                }
                Some(answer) if answer.status() == Status::Synced => {
                    self.connection.end_pipeline();
                    return Ok(Event::End);
                }
                answer => return Ok(answer.map_or(Event::End, Event::QueryResult)),
            }
        }
    }

    pub(super) fn is_running(&self, statement: &Rc<Statement>) -> bool {
        self.running.borrow().as_ref().is_some_and(|running| Rc::ptr_eq(running, statement))
    }

    fn end_running(&self) {
        if let Some(statement) = self.running.take() {
            statement.end();
        }
    }

    /// Whether a statement runs, or what is left of one is to be read.
    pub fn is_busy(&self) -> bool {
        self.running.borrow().is_some()
    }
}

impl Link {
    pub fn take_caller(&self) -> Caller {
        self.forwarded_for.take().unwrap_or_else(Caller::current)
    }

    /// The origin of a pipelined statement that may run user code.
    pub(super) fn client_origin(&self) -> Origin {
        let caller = self.take_caller();
        if self.level.get() > 0 && backend::is_relay_available() { Origin::Relaying(caller) } else { Origin::Client }
    }

    pub fn context(&self, origin: Origin) -> Context {
        Context {
            origin,
            level: self.level.get().max(1),
            timestamps: Timestamps::get(),
            state: Rc::new(SessionState::get()),
        }
    }

    /// The control message for the next statement. It must be sent before anything else can fail.
    pub(super) fn describe(&self, context: &Context) -> String {
        self.context_message(context).to_sql()
    }

    /// The same for a statement that carries its own timestamp. `None` if the participant still has this context.
    pub(super) fn describe_changes(&self, context: &Context) -> Option<String> {
        // A participant sends a notice whenever user code changes its state.
        let (previous, current) = (self.lasting_context.get(), Some((context.origin, Self::notice_count())));
        let message = self.context_message(context);
        self.lasting_context.set(current);
        let continues =
            previous == current && self.unsent.borrow().is_empty() && self.transaction() == TransactionState::Open;
        (!continues || !matches!(message, Message::Context(.., None, None))).then(|| message.to_sql())
    }

    fn context_message(&self, context: &Context) -> Message {
        self.lasting_context.take();
        let Context { origin, level, timestamps, state } = context.clone();
        let session = (self.sent_session.borrow().as_ref() != Some(&state)).then(|| Box::new(state.to_session()));
        self.relays.set(matches!(origin, Origin::Relaying(_)));
        self.sent_session.replace(Some(state));
        self.connection.on_notice(Self::notice_handler(origin));
        let sequences = crate::cluster::sequences::values::changes_since(&self.sent_sequences);
        let message = Message::Context(origin, level, timestamps, session, sequences.map(Box::new));
        self.clock.stamp(super::client::attach(origin, message))
    }
}
