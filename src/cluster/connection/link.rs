//! A connection to a node, whose remote transaction mirrors the session's.

use super::context::{self, SessionState};
use super::failover::{Replay, Request};
use super::nesting::Levels;
use super::notices;
use super::planned::Plans;
use super::protocol::Origin;
use super::relay::visibility::Caller;
use super::relay::{Body, Conversation, Peer, Route};
use super::reply::{Reply, Statement};
use super::wait::{self, WaitError, WaitLimit};
use crate::cluster::map::Node;
use crate::cluster::waits;
use crate::monitor::counters::{self, Counter};
use crate::pg::client::libpq::{Answer, Connection, Status, TransactionState};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use pgrx::PgSqlErrorCode;
use std::cell::{Cell, RefCell};
use std::ffi::CString;
use std::rc::Rc;
use std::time::Instant;

/// A connection to a node. It has one statement at a time; what is left of the one before is kept for whoever reads it.
pub struct Link {
    node: RefCell<Rc<Node>>,
    pub(super) connection: Connection,
    _socket: Socket,
    /// The process at the other end.
    process: Cell<i32>,
    /// Set if another session may take over the connection.
    pub(super) handover_nonce: Cell<Option<String>>,
    /// Set if the connection was taken over, so that libpq cannot cancel its statements.
    pub(super) cancel_packet: Cell<Option<u128>>,
    /// Whether the node has a standby, and when that was read.
    pub(super) has_standby: Cell<Option<(bool, Instant)>>,
    pub(super) replay: RefCell<Option<Box<Replay>>>,
    /// How many transactions deep the other end is: 0 has none, 1 a transaction, more are savepoints.
    pub(super) level: Cell<i32>,
    pub(super) levels: RefCell<Levels>,
    /// The session as the participant knows it.
    pub(super) sent_session: RefCell<Option<Rc<SessionState>>>,
    /// The version of the session's sequence values that the participant has.
    pub(super) sent_sequences: Cell<u64>,
    /// By which of the session's snapshots the other end reads parts of tables.
    pub(in crate::cluster) point: Cell<i64>,
    /// Statements to be sent with the next one: they begin the transaction there, or follow the session's.
    pub(super) unsent: RefCell<Vec<String>>,
    /// The transaction there may have written something.
    pub(in crate::cluster) may_have_written: Cell<bool>,
    /// It has for certain.
    pub(in crate::cluster) has_written_rows: Cell<bool>,
    /// A transaction there is ending that has only read.
    pub(super) is_ending: Cell<bool>,
    /// The statement that runs is a COPY FROM whose data has not ended.
    pub(super) takes_rows: Cell<bool>,
    pub(super) plans: Plans,
    /// The statement that runs, until all that comes of it has been read.
    running: RefCell<Option<Rc<Statement>>>,
    /// The last one that `send` was told.
    sent: RefCell<Option<Rc<Statement>>>,
    /// Set if the link has no connection of its own.
    pub(super) route: Option<Route>,
    /// The last statement may send nested statements.
    pub(super) relays: Cell<bool>,
    pub(super) conversation: RefCell<Conversation>,
    /// Set if the next deparsed statement comes from another backend.
    pub(super) forwarded_for: Cell<Option<Caller>>,
    /// The participant may have queued deferred user triggers.
    pub(super) may_have_deferred: Cell<bool>,
}

/// What a running statement does next.
enum Event {
    Answer(Answer),
    /// It has sent a step of a nested statement.
    Call,
    End,
}

impl Link {
    /// Reserves a file descriptor, and starts to connect.
    pub(super) fn new(
        node: Node,
        start: impl FnOnce() -> Result<Connection, OrochiError>,
    ) -> Result<Self, OrochiError> {
        // SAFETY: counts the sockets of this process, which has one thread.
        if !unsafe { pg_sys::AcquireExternalFD() } {
            return Err(OrochiError::NotDone {
                what: format!("could not connect to node {}", node.id),
                sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_RESOURCES,
                detail: "This session has too many open files.".into(),
                hint: Some("Raise max_files_per_process."),
            });
        }
        let socket = Socket;
        Ok(Self {
            node: RefCell::new(Rc::new(node)),
            connection: start()?,
            _socket: socket,
            process: Cell::new(0),
            handover_nonce: Cell::new(None),
            cancel_packet: Cell::new(None),
            has_standby: Cell::new(None),
            replay: RefCell::default(),
            level: Cell::new(0),
            levels: RefCell::default(),
            sent_session: RefCell::default(),
            sent_sequences: Cell::new(0),
            point: Cell::new(0),
            unsent: RefCell::default(),
            may_have_written: Cell::new(false),
            has_written_rows: Cell::new(false),
            is_ending: Cell::new(false),
            takes_rows: Cell::new(false),
            plans: Plans::default(),
            running: RefCell::default(),
            sent: RefCell::default(),
            route: None,
            relays: Cell::new(false),
            conversation: RefCell::default(),
            forwarded_for: Cell::new(None),
            may_have_deferred: Cell::new(false),
        })
    }

    /// Tells deadlock detection which backend serves this link.
    pub(super) fn register_backend(&self) {
        self.process.set(self.connection.process());
        waits::add(self.node().id, self.process.get());
    }

    /// Continues on another link's connection, and closes its own.
    pub(super) fn take_connection_of(&self, other: Self) {
        self.connection.swap(&other.connection);
        self.node.swap(&other.node);
        self.process.swap(&other.process);
        self.handover_nonce.swap(&other.handover_nonce);
        self.cancel_packet.swap(&other.cancel_packet);
        self.forget_remote_state();
    }

    /// The node at the other end.
    pub fn node(&self) -> Rc<Node> {
        self.node.borrow().clone()
    }

    /// Sends a statement, and does not wait for what comes of it; [`next`](Self::next) reads that. What has not been read of the one before is dropped: who
    /// reads a statement while others may need the link uses [`query`](Self::query).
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
    pub fn next(&self) -> Result<Option<Answer>, OrochiError> {
        let sent = self.sent.borrow().clone();
        sent.map_or(Ok(None), |sent| self.read(&sent))
    }

    /// Sends a statement, and does not wait for what comes of it. The link can be used for others before that has been read.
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

    pub(super) fn begin_statement(&self) -> Rc<Statement> {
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

    pub(super) fn launch(
        &self,
        origin: Origin,
        statement: &str,
        parameters: &[Option<CString>],
    ) -> Result<Rc<Statement>, OrochiError> {
        if let Some(route) = &self.route {
            return route.execute(self, origin, &context::current_session(), Body::Sql(statement.into()), parameters);
        }
        let text =
            CString::new(statement).map_err(|_| OrochiError::Internal("statement contains a null byte".into()))?;
        self.make_free()?;
        let context = self.context(origin);
        self.keep_for_replay(&context, false, || Request::Statement(text.clone(), parameters.to_vec()));
        self.launch_pipeline(self.describe(&context), None, || self.connection.send(&text, parameters))
    }

    /// Sends in one round trip: the context, the pending statements, a further control message, and the statement that `send` queues.
    pub(super) fn launch_pipeline(
        &self,
        context: String,
        control: Option<String>,
        send: impl FnOnce() -> bool,
    ) -> Result<Rc<Statement>, OrochiError> {
        let statement = self.begin_statement();
        self.transmit(self.queue_pipeline(context, self.unsent.take(), control, send))?;
        Ok(statement)
    }

    pub(super) fn queue_pipeline(
        &self,
        context: String,
        pending: Vec<String>,
        control: Option<String>,
        send: impl FnOnce() -> bool,
    ) -> Result<(), WaitError> {
        if let Some(statement) = &*self.running.borrow() {
            statement.set_preceding(1 + pending.len() + usize::from(control.is_some()));
        }
        let connection = &self.connection;
        let parse = |message: String| CString::new(message).is_ok_and(|text| connection.prepare(c"", &text));
        let is_sent = connection.begin_pipeline()
            && parse(context)
            && pending.into_iter().all(|text| CString::new(text).is_ok_and(|text| connection.send(&text, &[])))
            && control.is_none_or(parse)
            && send()
            && connection.sync();
        if is_sent { Ok(()) } else { Err(WaitError::Lost) }
    }

    /// Sends a statement that has been queued.
    pub(super) fn transmit(&self, queued: Result<(), WaitError>) -> Result<(), OrochiError> {
        queued
            .map_err(|stopped| self.gone(stopped))
            .and_then(|()| self.flush())
            .or_else(|error| self.replay_after(error))
    }

    /// Reads what is left of the statement that runs, and keeps it if somebody will want it.
    pub(super) fn make_free(&self) -> Result<(), OrochiError> {
        while self.buffer_until_call()? {
            Peer::Participant(self).serve()?;
        }
        Ok(())
    }

    /// The same, but returns true as soon as the participant has sent a step of a nested statement.
    pub(super) fn buffer_until_call(&self) -> Result<bool, OrochiError> {
        self.conversation.borrow().check()?;
        let Some(statement) = self.running.borrow().clone() else { return Ok(false) };
        self.end_copy()?;
        // One is held here, one by the link.
        let is_wanted = Rc::strong_count(&statement) > 2;
        loop {
            match self.receive(&statement)? {
                Event::Answer(answer) if is_wanted => statement.keep(answer)?,
                Event::Answer(_) => {}
                Event::Call => return Ok(true),
                Event::End => return Ok(false),
            }
        }
    }

    /// The next of what comes of a statement, kept or not.
    pub(super) fn read(&self, statement: &Rc<Statement>) -> Result<Option<Answer>, OrochiError> {
        loop {
            self.conversation.borrow().check()?;
            match statement.kept() {
                None if !statement.has_ended() => {}
                kept => return Ok(kept),
            }
            match self.receive(statement)? {
                Event::Answer(answer) => return Ok(Some(answer)),
                Event::Call => Peer::Participant(self).serve()?,
                Event::End => return Ok(None),
            }
        }
    }

    /// The next of what comes of the statement that runs.
    fn receive(&self, statement: &Rc<Statement>) -> Result<Event, OrochiError> {
        if !self.is_running(statement) {
            return Err(OrochiError::Internal(
                "cannot fetch the result of a remote statement after its transaction has ended".into(),
            ));
        }
        if self.conversation.borrow().is_being_served() {
            return Err(OrochiError::Internal("cannot wait for a remote statement from within that statement".into()));
        }
        self.first_result(|| self.receive_once(statement))
    }

    fn receive_once(&self, statement: &Statement) -> Result<Event, OrochiError> {
        loop {
            match self.result()? {
                Event::Call => return Ok(Event::Call),
                Event::Answer(answer) if answer.status() == Status::Failed => {
                    let error = self.failed(&answer);
                    if !self.connection.is_usable() {
                        return Err(error);
                    }
                    while self.connection.is_usable() && matches!(self.result()?, Event::Answer(_)) {}
                    self.end_running();
                    notices::deliver();
                    return Err(error);
                }
                Event::End => {
                    self.end_running();
                    notices::deliver();
                    if self.level.get() > 0 && self.connection.transaction() == TransactionState::Idle {
                        self.connection.close();
                        return Err(OrochiError::Unsupported {
                            what: "a remote statement must not end its transaction".into(),
                            hint: None,
                        });
                    }
                    return Ok(Event::End);
                }
                Event::Answer(answer) => {
                    if statement.place(&answer) == 0 {
                        return Ok(Event::Answer(answer));
                    }
                }
            }
        }
    }

    /// The next result, of whichever statement.
    fn result(&self) -> Result<Event, OrochiError> {
        loop {
            if self.await_answer_or_call()? {
                return Ok(Event::Call);
            }
            match self.connection.result() {
                // One of several statements that were sent at once has ended; the next may have many rows.
                None if self.connection.is_in_pipeline() && self.connection.is_usable() => {
                    self.connection.give_rows_singly();
                }
                Some(answer) if answer.status() == Status::Synced => {
                    self.connection.end_pipeline();
                    return Ok(Event::End);
                }
                answer => return Ok(answer.map_or(Event::End, Event::Answer)),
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
    pub(super) fn is_busy(&self) -> bool {
        self.running.borrow().is_some()
    }

    /// Has whatever runs end, so that the transaction can. False if the connection is of no use any more.
    pub fn calm(&self, deadline: Instant) -> bool {
        self.sent.take();
        self.running.take();
        self.replay.take();
        self.takes_rows.set(false);
        self.forwarded_for.take();
        if self.connection.transaction() == TransactionState::Active || self.connection.is_in_pipeline() {
            self.forget_remote_state();
            let wait_limit = WaitLimit::Until(deadline);
            let mut is_calm = wait::cancel(self, deadline);
            while is_calm {
                if wait::receive(self, wait_limit).is_err() {
                    is_calm = false;
                    break;
                }
                match self.connection.result().map(|answer| answer.status()) {
                    None if self.connection.is_in_pipeline() && self.connection.is_usable() => {}
                    None => break,
                    Some(Status::Synced) => {
                        self.connection.end_pipeline();
                        break;
                    }
                    Some(Status::CopyIn) => {
                        self.connection.end_copy(Some(c"cancelled"));
                        is_calm = wait::flush(self, wait_limit).is_ok();
                    }
                    Some(Status::CopyOut) => is_calm = false,
                    Some(_) => {}
                }
            }
            if !is_calm {
                self.connection.close();
            }
        }
        self.conversation.borrow_mut().reset();
        self.connection.is_usable()
    }

    /// The error that a connection is lost, or a node does not answer.
    pub(super) fn gone(&self, stopped: WaitError) -> OrochiError {
        let Node { id, host, port, .. } = &*self.node();
        let detail = match stopped {
            WaitError::Lost => self.connection.message(),
            WaitError::Late => "The request timed out.".into(),
            WaitError::Superseded => "Another server has taken over the node.".into(),
        };
        self.connection.close();
        OrochiError::NotDone {
            what: format!("could not reach node {id} at {host}:{port}"),
            sqlstate: PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
            detail,
            hint: None,
        }
    }

    /// The error that a node has answered with.
    pub(super) fn failed(&self, answer: &Answer) -> OrochiError {
        self.forget_remote_state();
        let mut report = answer.report();
        // Class 57P: the other session has been ended, not this one.
        if report.sqlstate.is_empty() || report.sqlstate.starts_with("57P") {
            return self.gone(WaitError::Lost);
        }
        let Node { id, host, port, .. } = &*self.node();
        let place = format!("node {id} at {host}:{port}");
        report.context = Some(report.context.map_or(place.clone(), |context| format!("{context}\n{place}")));
        OrochiError::Reported(Box::new(report))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        if self.route.is_none() {
            waits::forget(self.node().id, self.process.get());
        }
    }
}

/// A socket that is counted.
struct Socket;

impl Drop for Socket {
    fn drop(&mut self) {
        // SAFETY: counted when the connection began.
        unsafe { pg_sys::ReleaseExternalFD() };
    }
}
