//! A connection to a node, whose remote transaction mirrors the session's.

use super::clock::PeerClock;
use super::context::{Context, SessionState};
use super::conversation::{Body, Conversation};
use super::nesting::{Levels, UnconfirmedSavepoints};
use super::plans::Plans;
use super::statement::Statement;
use crate::cluster::metadata::map::{Node, NodeId};
use crate::cluster::participant::protocol::{Caller, Message, Origin, Session};
use crate::cluster::sys::client::libpq::{Connection, NoticeHandler, QueryResult, Status};
use crate::cluster::transaction::waits;
use crate::pg::error::OrochiError;
use crate::pg::server::process::ExternalFile;
use pgrx::PgSqlErrorCode;
use std::cell::{Cell, RefCell};
use std::ffi::CString;
use std::rc::Rc;
use std::time::Instant;

/// A connection to a node. It runs one statement at a time, and buffers the unread results of the previous one.
pub struct Link {
    node: RefCell<Rc<Node>>,
    pub connection: Connection,
    _socket: ExternalFile,
    /// The process at the other end.
    process: Cell<i32>,
    /// Set if another session may take over the connection.
    pub(super) handover_nonce: Cell<Option<String>>,
    /// Set if the connection was taken over, so that libpq cannot cancel its statements.
    pub cancel_packet: Cell<Option<u128>>,
    /// Whether the node has a standby, and when that was read.
    pub(super) has_standby: Cell<Option<(bool, Instant)>>,
    /// The session's link to one of the node's standbys.
    pub standby: RefCell<Option<Rc<Link>>>,
    pub(super) replay: RefCell<Option<Box<Replay>>>,
    /// The remote nesting level: 0 without a transaction, 1 in one, and more with savepoints.
    pub level: Cell<i32>,
    pub levels: RefCell<Levels>,
    pub(super) savepoints: UnconfirmedSavepoints,
    /// The session as the participant knows it.
    pub(super) sent_session: RefCell<Option<Rc<SessionState>>>,
    /// The origin of the last statement and the count of notices before it, if the next one may inherit its context.
    pub(super) lasting_context: Cell<Option<(Origin, u64)>>,
    /// The version of the session's sequence values that the participant has.
    pub(super) sent_sequences: Cell<u64>,
    /// The number of the session's snapshot under which the participant reads its shards.
    pub(in crate::cluster) point: Cell<i64>,
    /// It has carried another backend's nested statement, which may have left a snapshot there.
    pub(in crate::cluster) has_forwarded: Cell<bool>,
    pub clock: PeerClock,
    /// The remote transaction has only taken its snapshot, so the commit does not depend on it.
    pub(in crate::cluster) is_unused: Cell<bool>,
    /// Statements to be sent with the next one: they begin the transaction there, or follow the session's.
    pub unsent: RefCell<Vec<String>>,
    /// The transaction there may have written something.
    pub(in crate::cluster) may_have_written: Cell<bool>,
    /// The remote transaction has certainly written rows.
    pub(in crate::cluster) has_written_rows: Cell<bool>,
    /// The COMMIT of a read-only remote transaction is in flight.
    pub is_ending: Cell<bool>,
    /// The statement that runs is a COPY FROM whose data has not ended.
    pub(super) is_copying: Cell<bool>,
    /// No result of the last pipeline has been read.
    pub(super) is_just_sent: Cell<bool>,
    /// When the node last committed a transaction in one phase.
    pub(super) committed_at: Cell<Option<Instant>>,
    pub plans: Plans,
    /// The running statement, until all its results have been read.
    pub running: RefCell<Option<Rc<Statement>>>,
    /// The statement of the last `send`.
    pub sent: RefCell<Option<Rc<Statement>>>,
    /// Set if the link has no connection of its own.
    pub route: Option<Route>,
    /// The last statement may send nested statements.
    pub relays: Cell<bool>,
    pub conversation: RefCell<Conversation>,
    /// Set if the next deparsed statement comes from another backend.
    pub forwarded_for: Cell<Option<Caller>>,
    /// The participant may have queued deferred user triggers.
    pub may_have_deferred: Cell<bool>,
}

/// Why a wait has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitError {
    /// The connection is broken; it has a message.
    Lost,
    /// The deadline has passed.
    Late,
    /// Another server has become the node.
    Superseded,
    /// This server is cut off from the cluster, and would not learn of a failover.
    Isolated,
}

/// Where a link without a connection relays its statements.
pub enum Route {
    Coordinator,
    /// To the suspended participant at the end of this link.
    Participant(Rc<Link>),
}

pub enum Request {
    Script(String),
    Statement(CString, Vec<Option<CString>>),
    Deparsed { name: CString, prepare: Box<Message>, parameters: Vec<Option<CString>> },
}

/// All that is needed to send a statement on a new connection.
pub(super) struct Replay {
    pub context: Context,
    /// BEGIN and savepoints.
    pub pending: Vec<String>,
    pub request: Request,
    /// A notice is a result too: it may carry a NOTIFY.
    pub notices: u64,
    pub attempts: u8,
}

/// Every call from a link up into the session. The handlers use links in turn, so these are the points at which link code can be reentered.
///
/// `dispatch` implements it.
pub(super) trait SessionEvents {
    /// Receives the notices of a statement of this origin.
    fn notice_handler(origin: Origin) -> &'static NoticeHandler;
    /// How many notices the session has received.
    fn notice_count() -> u64;
    /// Passes queued notices on to the client, and serves callbacks. May raise an error.
    fn deliver_notices();
    /// Whether a participant waits for a callback that can be served now.
    fn is_callback_due() -> bool;
    /// Executes and answers the queued callbacks.
    fn serve_callbacks();
    /// Drops the queued callbacks, because their statements were canceled.
    fn discard_callbacks();
    /// Executes the nested statement that this link's participant has sent.
    fn serve_nested_call(&self) -> Result<(), OrochiError>;
    /// A link with a [`Route`], if no statement can be sent to the node directly.
    fn relayed(node: NodeId) -> Result<Option<Rc<Link>>, OrochiError>;
    /// Executes a statement on such a link.
    fn relay(
        &self,
        route: &Route,
        origin: Origin,
        session: &Session,
        body: Body,
        parameters: &[Option<CString>],
    ) -> Result<Rc<Statement>, OrochiError>;
}

impl Link {
    /// Reserves a file descriptor, and starts to connect.
    pub fn new(node: Node, start: impl FnOnce() -> Result<Connection, OrochiError>) -> Result<Self, OrochiError> {
        let Some(socket) = ExternalFile::reserve() else {
            return Err(OrochiError::OperationFailed {
                what: format!("could not connect to node {}", node.id),
                sqlstate: PgSqlErrorCode::ERRCODE_INSUFFICIENT_RESOURCES,
                detail: "This session has too many open files.".into(),
                hint: Some("Raise max_files_per_process."),
            });
        };
        Ok(Self {
            node: RefCell::new(Rc::new(node)),
            connection: start()?,
            _socket: socket,
            process: Cell::new(0),
            handover_nonce: Cell::new(None),
            cancel_packet: Cell::new(None),
            has_standby: Cell::new(None),
            standby: RefCell::default(),
            replay: RefCell::default(),
            level: Cell::new(0),
            levels: RefCell::default(),
            savepoints: UnconfirmedSavepoints::default(),
            sent_session: RefCell::default(),
            lasting_context: Cell::new(None),
            sent_sequences: Cell::new(0),
            point: Cell::new(0),
            clock: PeerClock::default(),
            is_unused: Cell::new(false),
            unsent: RefCell::default(),
            may_have_written: Cell::new(false),
            has_written_rows: Cell::new(false),
            is_ending: Cell::new(false),
            has_forwarded: Cell::new(false),
            is_copying: Cell::new(false),
            is_just_sent: Cell::new(false),
            committed_at: Cell::new(None),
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

    /// The connection's next result, which must have arrived.
    pub(super) fn take_result(&self) -> Option<QueryResult> {
        self.is_just_sent.set(false);
        let result = self.connection.result();
        // Some callers cannot raise an error, but all handle a lost connection.
        if let Err(error) = self.clock.receive(&self.connection) {
            error.warn();
            self.connection.close();
        }
        result.inspect(|answer| self.savepoints.note_result(answer.status() == Status::Failed))
    }

    /// After an error or a cancellation, it is unknown which control messages the participant has processed.
    pub(super) fn forget_remote_state(&self) {
        self.forget_context();
        self.plans.forget();
    }

    fn forget_context(&self) {
        self.sent_session.take();
        self.sent_sequences.take();
        self.clock.forget();
    }

    /// The error that a connection is lost, or a node does not answer.
    pub(super) fn connection_error(&self, stopped: WaitError) -> OrochiError {
        let Node { id, host, port, .. } = &*self.node();
        let detail = match stopped {
            WaitError::Lost => self.connection.message(),
            WaitError::Late => "The request timed out.".into(),
            WaitError::Superseded => "Another server has taken over the node.".into(),
            WaitError::Isolated => "This server is cut off from the cluster. Connect to another one.".into(),
        };
        self.connection.close();
        OrochiError::OperationFailed {
            what: format!("could not reach node {id} at {host}:{port}"),
            sqlstate: PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
            detail,
            hint: None,
        }
    }

    /// The error that a node has answered with.
    pub(super) fn failed(&self, answer: &QueryResult) -> OrochiError {
        let mut report = answer.report();
        self.forget_context();
        self.plans.note_error(&report.sqlstate);
        // Class 57P: the other session has been ended, not this one, unless a function has chosen that code.
        let is_from_function = || answer.error_field(b'F').as_deref() == Some("pl_exec.c");
        if report.sqlstate.is_empty() || report.sqlstate.starts_with("57P") && !is_from_function() {
            return self.connection_error(WaitError::Lost);
        }
        let Node { id, host, port, .. } = &*self.node();
        report.add_context(&format!("node {id} at {host}:{port}"));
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
