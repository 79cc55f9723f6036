//! A connection to a node, in a transaction that follows the session's.

use super::planned::Plans;
use super::reply::{Reply, Statement};
use super::session;
use super::wait::{self, Patience, Stopped};
use crate::cluster::map::{self, Node, NodeId};
use crate::cluster::waits;
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::libpq::{Answer, Connection, Status, TransactionState};
use crate::pg::report::Report;
use crate::pg::server;
use pgrx::{PgSqlErrorCode, pg_sys};
use std::cell::{Cell, RefCell};
use std::ffi::CString;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// A node has this long to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// What the sessions at the other end have for good: values come as any session understands them, and a statement ends when nobody waits for it any
/// more, because the asking server is gone.
const OPTIONS: &std::ffi::CStr = c"-c datestyle=ISO -c intervalstyle=postgres -c extra_float_digits=3 -c standard_conforming_strings=on -c array_nulls=on -c search_path=pg_catalog -c client_min_messages=warning -c orochi.consistent_reads=off -c client_connection_check_interval=1s -c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0";

/// A connection to a node. It has one statement at a time; what is left of the one before is kept for whoever reads it.
pub struct Link {
    node: Node,
    pub(super) connection: Connection,
    _socket: Socket,
    /// The process at the other end.
    process: i32,
    /// How many transactions deep the other end is: 0 has none, 1 a transaction, more are savepoints.
    pub(super) level: Cell<i32>,
    /// What the other end has of the session's.
    pub(super) followed: RefCell<session::Followed>,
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
}

impl Link {
    /// Connects as the current user.
    pub(super) fn open(id: NodeId) -> Result<Self, OrochiError> {
        let (mut link, connected) = Self::connect(id)?;
        connected.map_err(|stopped| link.gone(stopped))?;
        link.process = link.connection.process();
        waits::add(id, link.process);
        Ok(link)
    }

    /// Whether a node says nothing to those who connect. One that refuses them is there.
    pub(super) fn is_silent(id: NodeId) -> bool {
        matches!(Self::connect(id), Ok((_, Err(Stopped::Late))))
    }

    fn connect(id: NodeId) -> Result<(Self, Result<(), Stopped>), OrochiError> {
        let map = map::current()?;
        let found = map.as_ref().and_then(|map| Some((map.node(id)?.clone(), map.database.clone())));
        let (node, database) = found.ok_or_else(|| OrochiError::NoSuchObject {
            what: format!("node {id} does not exist"),
            hint: "orochi.nodes lists the nodes of the cluster.",
        })?;
        let text = |text: String| CString::new(text).unwrap_or_default();
        let (host, port) = (text(node.host.clone()), text(node.port.to_string()));
        let (database, user) = (text(database), text(server::user_name()));
        // SAFETY: counts the sockets of this process, which has one thread.
        if !unsafe { pg_sys::AcquireExternalFD() } {
            return Err(OrochiError::NotDone {
                what: format!("could not connect to node {id}"),
                sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_RESOURCES,
                detail: "This session has too many open files.".into(),
                hint: Some("Raise max_files_per_process."),
            });
        }
        let socket = Socket;
        let connection = Connection::start(&[
            (c"host", &host),
            (c"port", &port),
            (c"dbname", &database),
            (c"user", &user),
            (c"application_name", c"orochi"),
            (c"client_encoding", c"UTF8"),
            // A node that is gone without a word is noticed within some 15 seconds.
            (c"keepalives_idle", c"5"),
            (c"keepalives_interval", c"3"),
            (c"keepalives_count", c"3"),
            (c"tcp_user_timeout", c"15000"),
            (c"options", OPTIONS),
        ])?;
        let link = Self {
            node,
            connection,
            _socket: socket,
            process: 0,
            level: Cell::new(0),
            followed: RefCell::default(),
            point: Cell::new(0),
            unsent: RefCell::default(),
            may_have_written: Cell::new(false),
            has_written_rows: Cell::new(false),
            is_ending: Cell::new(false),
            takes_rows: Cell::new(false),
            plans: Plans::default(),
            running: RefCell::default(),
            sent: RefCell::default(),
        };
        let patience = Patience::Session(Some(Instant::now() + CONNECT_TIMEOUT));
        let connected = wait::connect(&link.connection, patience);
        Ok((link, connected))
    }

    /// The node at the other end.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Sends a statement, and does not wait for what comes of it; [`next`](Self::next) reads that. What has not been read of the one before is dropped: who
    /// reads a statement while others may need the link uses [`query`](Self::query).
    pub fn send(&self, statement: &str, parameters: &[Option<CString>]) -> Result<(), OrochiError> {
        self.sent.take();
        self.may_have_written.set(true);
        let sent = self.launch(statement, parameters)?;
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
        Ok(Reply::new(self.clone(), self.launch(statement, parameters)?))
    }

    /// Sends statements at once, of which one is wanted, after so many others.
    fn launch_script(&self, statements: &[String], others: usize) -> Result<Rc<Statement>, OrochiError> {
        let text = CString::new(statements.join(";"));
        let text = text.map_err(|_| OrochiError::Internal("a statement has a zero byte".into()))?;
        if !self.connection.send_script(&text) || !self.connection.give_rows_singly() {
            return Err(self.gone(Stopped::Lost));
        }
        self.has_launched(Statement::after(others))
    }

    pub(super) fn has_launched(&self, statement: Statement) -> Result<Rc<Statement>, OrochiError> {
        counters::add(Counter::RemoteStatements, 1);
        let started = Rc::new(statement);
        self.running.replace(Some(started.clone()));
        wait::flush(&self.connection, Patience::Session(None)).map_err(|stopped| self.gone(stopped))?;
        Ok(started)
    }

    /// Executes a statement, and returns how many rows it has written.
    pub fn execute(&self, statement: &str, parameters: &[Option<CString>]) -> Result<u64, OrochiError> {
        self.may_have_written.set(true);
        let statement = self.launch(statement, parameters)?;
        let mut affected = 0;
        while let Some(answer) = self.read(&statement)? {
            affected = answer.affected();
        }
        Ok(affected)
    }

    pub(super) fn launch(&self, statement: &str, parameters: &[Option<CString>]) -> Result<Rc<Statement>, OrochiError> {
        let text = CString::new(statement).map_err(|_| OrochiError::Internal("a statement has a zero byte".into()))?;
        self.make_free()?;
        if !self.unsent.borrow().is_empty() {
            if parameters.is_empty() {
                let mut statements = self.unsent.take();
                let others = statements.len();
                statements.push(statement.to_owned());
                return self.launch_script(&statements, others);
            }
            self.run("")?;
        }
        if !self.connection.send(&text, parameters) || !self.connection.give_rows_singly() {
            return Err(self.gone(Stopped::Lost));
        }
        self.has_launched(Statement::default())
    }

    /// Reads what is left of the statement that runs, and keeps it if somebody will want it.
    pub(super) fn make_free(&self) -> Result<(), OrochiError> {
        let Some(statement) = self.running.borrow().clone() else { return Ok(()) };
        self.end_copy()?;
        // One is held here, one by the link.
        let is_wanted = Rc::strong_count(&statement) > 2;
        while let Some(answer) = self.receive(&statement)? {
            if is_wanted {
                statement.keep(answer)?;
            }
        }
        Ok(())
    }

    /// The next of what comes of a statement, kept or not.
    pub(super) fn read(&self, statement: &Rc<Statement>) -> Result<Option<Answer>, OrochiError> {
        match statement.kept() {
            Some(answer) => Ok(Some(answer)),
            None if statement.has_ended() => Ok(None),
            None => self.receive(statement),
        }
    }

    /// The next of what comes of the statement that runs.
    fn receive(&self, statement: &Rc<Statement>) -> Result<Option<Answer>, OrochiError> {
        if !self.is_running(statement) {
            return Err(OrochiError::Internal("the transaction of a statement on another node has ended".into()));
        }
        loop {
            match self.result()? {
                Some(answer) if answer.status() == Status::Failed => {
                    self.plans.forget();
                    let error = self.failed(&answer);
                    while self.connection.is_usable() && self.result()?.is_some() {}
                    self.end_running();
                    if self.level.get() == 0 && self.followed.borrow().is_unsure() {
                        self.connection.close();
                    }
                    return Err(error);
                }
                None => {
                    self.end_running();
                    self.followed.borrow_mut().is_told();
                    if self.level.get() > 0 && self.connection.transaction() == TransactionState::Idle {
                        self.connection.close();
                        return Err(OrochiError::Unsupported {
                            what: "a statement for another node must not end its transaction".into(),
                            hint: None,
                        });
                    }
                    return Ok(None);
                }
                Some(answer) => {
                    if statement.place(&answer) == 0 {
                        return Ok(Some(answer));
                    }
                }
            }
        }
    }

    /// The next result, of whichever statement; `None` after the last.
    fn result(&self) -> Result<Option<Answer>, OrochiError> {
        loop {
            self.await_answer()?;
            match self.connection.result() {
                // One of several statements that were sent at once has ended; the next may have many rows.
                None if self.connection.is_in_pipeline() && self.connection.is_usable() => {
                    self.connection.give_rows_singly();
                }
                Some(answer) if answer.status() == Status::Synced => {
                    self.connection.end_pipeline();
                    return Ok(None);
                }
                answer => return Ok(answer),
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
        self.takes_rows.set(false);
        if self.connection.transaction() == TransactionState::Active {
            // What is cancelled may be the preparation of a statement.
            self.plans.forget();
            let patience = Patience::Until(deadline);
            let mut is_calm = self.connection.cancel();
            while is_calm {
                is_calm = wait::receive(&self.connection, patience).is_ok();
                match self.connection.result().map(|answer| answer.status()) {
                    None if self.connection.is_in_pipeline() && self.connection.is_usable() => {}
                    None => break,
                    Some(Status::Synced) => {
                        self.connection.end_pipeline();
                        break;
                    }
                    Some(Status::CopyIn) => {
                        self.connection.end_copy(Some(c"cancelled"));
                        is_calm = wait::flush(&self.connection, patience).is_ok();
                    }
                    Some(Status::CopyOut) => is_calm = false,
                    Some(_) => {}
                }
            }
            if !is_calm {
                self.connection.close();
            }
        }
        self.connection.is_usable()
    }

    /// The error that a connection is lost, or a node does not answer.
    pub(super) fn gone(&self, stopped: Stopped) -> OrochiError {
        let Node { id, host, port } = &self.node;
        let detail = match stopped {
            Stopped::Lost => self.connection.message(),
            Stopped::Late => "It did not answer in time.".into(),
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
        // Class 57P: the other session has been ended, not this one.
        let sqlstate = answer.error_field(b'C').filter(|code| !code.starts_with("57P"));
        let Some(sqlstate) = sqlstate else { return self.gone(Stopped::Lost) };
        let Node { id, host, port } = &self.node;
        let place = format!("node {id} at {host}:{port}");
        OrochiError::Reported(Box::new(Report {
            sqlstate,
            message: answer.error_field(b'M').unwrap_or_default(),
            detail: answer.error_field(b'D'),
            hint: answer.error_field(b'H'),
            context: Some(answer.error_field(b'W').map_or(place.clone(), |context| format!("{context}\n{place}"))),
            schema: answer.error_field(b's'),
            table: answer.error_field(b't'),
            column: answer.error_field(b'c'),
            data_type: answer.error_field(b'd'),
            constraint: answer.error_field(b'n'),
        }))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        waits::forget(self.node.id, self.process);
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
