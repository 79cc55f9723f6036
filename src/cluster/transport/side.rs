//! Side links: a second connection to a node, outside the session's transaction. It carries only control messages.
//!
//! It is free while the main link runs a statement, and is never prepared or reclaimed. So it can hold advisory locks, which makes it *vital*:
//! the session is terminated when a vital link breaks, even if it is idle.

use super::link::Link;
use super::wait::WaitLimit;
use super::{failover, shares};
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::participant::protocol::{Message, RESULT};
use crate::cluster::sys::client::socket;
use crate::pg::error::OrochiError;
use crate::pg::server::shmem::Area;
use crate::pg::server::{self, authentication, process};
use crate::pg::session_state::Scoped;
use pgrx::PgSqlErrorCode;
use serde::Serialize;
use serde_json::Value;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// A link breaks when its host has not acknowledged a keepalive probe for this long.
pub const SILENCE_LIMIT: Duration = Duration::from_secs(4);
/// How long a node has to cancel a request, or to answer one that cannot be interrupted.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of sessions that keep idle side links between transactions.
pub static AREA: Area<AtomicU32> = Area::new(c"orochi side links");
/// Executes requests at the far end.
pub static HANDLER: OnceLock<fn(Value) -> Result<bool, OrochiError>> = OnceLock::new();

thread_local! {
    static LINKS: RefCell<BTreeMap<NodeId, Rc<SideLink>>> = const { RefCell::new(BTreeMap::new()) };
    /// This session is counted in [`AREA`].
    static MAY_KEEP_IDLE: Cell<bool> = const { Cell::new(false) };
    static ARE_CALLBACKS_SUSPENDED: Cell<bool> = const { Cell::new(false) };
}

pub struct SideLink {
    link: Link,
    is_vital: Cell<bool>,
    /// Input on the socket terminates this process. Only between requests.
    is_armed: Cell<bool>,
    /// A request is running, or an error has interrupted it.
    is_busy: Cell<bool>,
}

pub fn existing(node: NodeId) -> Option<Rc<SideLink>> {
    LINKS.with_borrow(|links| links.get(&node).cloned())
}

/// The session's side link to a node. Waits for a failover if one is possible.
pub fn to(node: NodeId) -> Result<Rc<SideLink>, OrochiError> {
    let _suspended = suspend_callbacks();
    if let Some(side) = existing(node) {
        side.recover();
        let is_current = map::current()?.is_some_and(|map| map.node(node) == Some(&*side.link.node()));
        if side.is_vital.get() || is_current && side.link.is_ready() {
            return Ok(side);
        }
    }
    let link = failover::open(node)?;
    socket::limit_silence(link.connection.socket(), SILENCE_LIMIT);
    process::at_exit_once(at_exit);
    let side = Rc::new(SideLink { link, is_vital: false.into(), is_armed: false.into(), is_busy: false.into() });
    LINKS.with_borrow_mut(|links| links.insert(node, side.clone()));
    Ok(side)
}

fn all() -> Vec<Rc<SideLink>> {
    LINKS.with_borrow(|links| links.values().cloned().collect())
}

/// Whether the session has a side link. Raises nothing.
pub fn is_used() -> bool {
    LINKS.with_borrow(|links| !links.is_empty())
}

/// Cancels the requests that an error has interrupted. Raises nothing.
pub fn recover() {
    all().iter().for_each(|side| side.recover());
}

/// After a transaction: closes the links that are not vital, unless few sessions keep theirs.
pub fn rest() {
    if all().iter().all(|side| side.is_vital.get()) || MAY_KEEP_IDLE.get() || shares::has_side_share() {
        return;
    }
    let limit = shares::budget().div_ceil(2);
    let join = |count: &AtomicU32| count.try_update(SeqCst, SeqCst, |n| (n < limit).then_some(n + 1)).is_ok();
    MAY_KEEP_IDLE.set(AREA.get().is_some_and(join));
    if !MAY_KEEP_IDLE.get() {
        close_idle();
    }
}

pub(super) fn close_idle() {
    LINKS.with_borrow_mut(|links| links.retain(|_, side| side.is_vital.get()));
}

fn at_exit() {
    if let (true, Some(count)) = (MAY_KEEP_IDLE.take(), AREA.get()) {
        count.fetch_sub(1, SeqCst);
    }
    for side in all().iter().filter(|side| side.is_armed.get() && socket::has_input(side.link.connection.socket())) {
        pgrx::log!("session lost its advisory locks, because the connection to node {} broke", side.link.node().id);
    }
}

/// Executes a request at the far end, and reports its result.
pub fn handle(request: Value) -> Result<(), OrochiError> {
    let handler = HANDLER.get().ok_or_else(|| OrochiError::Internal("no handler for session requests".into()))?;
    authentication::report_parameter(RESULT, if handler(request)? { c"t" } else { c"f" });
    Ok(())
}

/// Ends the session at its next check for interrupts, which user code cannot catch.
pub fn terminate_session(detail: String) {
    process::terminate(server::my_pid());
    OrochiError::OperationFailed {
        what: "session has lost its advisory locks".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
        detail,
        hint: Some("Reconnect, and acquire the locks again."),
    }
    .warn();
}

fn message(request: &impl Serialize) -> Message {
    Message::Request(serde_json::to_value(request).unwrap_or_default())
}

impl SideLink {
    /// Has the far end's [`HANDLER`] execute a request. The wait is interruptible.
    pub fn request(&self, request: &impl Serialize) -> Result<bool, OrochiError> {
        self.send(&message(request)).map(|()| self.link.connection.parameter(RESULT) == "t")
    }

    pub fn send(&self, message: &Message) -> Result<(), OrochiError> {
        let _suspended = suspend_callbacks();
        self.begin();
        let outcome = self.link.control(message);
        self.end();
        outcome
    }

    /// The same for a request that closing the link also fulfills, which happens if it fails. Raises nothing.
    pub fn request_or_close(&self, request: &impl Serialize) {
        self.begin();
        let wait_limit = WaitLimit::Until(Instant::now() + CLEANUP_TIMEOUT);
        let is_sent = self.link.start_script(&message(request).to_sql(), wait_limit).is_ok();
        if !is_sent || !matches!(self.link.end_script(wait_limit), Ok(Ok(_))) {
            self.link.close();
        }
        self.end();
    }

    pub fn set_vital(&self, is_vital: bool) {
        self.is_vital.set(is_vital);
        if !self.is_busy.get() {
            self.end();
        }
    }

    fn recover(&self) {
        if self.is_busy.get() {
            self.link.cancel_and_drain(Instant::now() + CLEANUP_TIMEOUT);
            self.end();
        }
    }

    fn begin(&self) {
        self.recover();
        self.arm(false);
        self.is_busy.set(true);
    }

    /// An idle backend sends nothing but its last error, so any input between requests means that the link is broken.
    fn end(&self) {
        self.is_busy.set(false);
        self.arm(self.is_vital.get());
        if self.is_vital.get() && (!self.is_armed.get() || socket::has_input(self.link.connection.socket())) {
            self.is_vital.set(false);
            terminate_session(format!("The connection to node {}, which held them, broke.", self.link.node().id));
        }
    }

    fn arm(&self, is_armed: bool) {
        if self.is_armed.get() != is_armed || !self.link.is_usable() {
            self.is_armed.set(socket::terminate_on_input(self.link.connection.socket(), is_armed) && is_armed);
        }
    }
}

/// Until the result is dropped, no callback is served: serving one uses the side links.
pub fn suspend_callbacks() -> impl Drop {
    Scoped::set(&ARE_CALLBACKS_SUSPENDED, true)
}

pub fn are_callbacks_suspended() -> bool {
    ARE_CALLBACKS_SUSPENDED.get()
}
