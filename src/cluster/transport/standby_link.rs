//! Links to standbys, for `orochi.standby_reads`. Since cluster version 3.
//!
//! Such a link serves one query at a time, in a transaction that is independent of the session's. The link to the node's primary
//! owns it, so both are subject to the same connection limit.

use super::acquire;
use super::link::{Link, WaitError};
use super::wait::WaitLimit;
use crate::cluster::failover::fence::peers::{Peer, Peers};
use crate::cluster::metadata::map::{Node, NodeId};
use crate::cluster::participant::protocol::Message;
use crate::cluster::sys::client::libpq::{Progress, TransactionState};
use crate::pg::error::OrochiError;
use crate::pg::server::{self, shmem::Area};
use crate::workers;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// How long a standby may take to begin or end a transaction.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long all sessions avoid a standby after a failed attempt: at least this, or a multiple of the time that was lost.
const BACKOFF_MICROS: i64 = 5_000_000;
const BACKOFF_FACTOR: i64 = 5;
/// Members that share a slot also share their backoff.
const SLOTS: usize = 256;

/// When each member may be tried again, on the workers' clock; 0 after a success.
pub struct Backoffs([AtomicI64; SLOTS]);

impl Default for Backoffs {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicI64::new(0)))
    }
}

pub static AREA: Area<Backoffs> = Area::new(c"orochi standby backoffs");

fn backoff(member: u64) -> Option<&'static AtomicI64> {
    AREA.get().map(|all| &all.0[member as usize % SLOTS])
}

/// Only one session gets to try a member whose backoff has expired.
fn claim_attempt(member: u64) -> bool {
    let now = workers::now();
    let extend = |until| (1..=now).contains(&until).then_some(now + BACKOFF_MICROS);
    backoff(member).is_none_or(|slot| matches!(slot.try_update(Relaxed, Relaxed, extend), Ok(_) | Err(0)))
}

fn record_attempt<T>(member: u64, began: i64, outcome: Result<T, OrochiError>) -> Result<T, OrochiError> {
    if let Some(slot) = backoff(member) {
        let now = workers::now();
        slot.store(if outcome.is_ok() { 0 } else { now + BACKOFF_MICROS.max((now - began) * BACKOFF_FACTOR) }, Relaxed);
    }
    outcome
}

fn wait_limit() -> WaitLimit {
    WaitLimit::Session(Some(Instant::now() + TIMEOUT))
}

/// A query's exclusive use of a link to a standby. Dropping it ends the transaction there.
pub struct StandbyLink {
    member: u64,
    link: Rc<Link>,
}

impl StandbyLink {
    /// Chooses a standby of the primary's node, or says why there is none. Sessions spread over several standbys.
    pub fn choose(primary: &Link, peers: &Peers) -> Result<Peer, &'static str> {
        if primary.standby.borrow().as_ref().is_some_and(|link| link.is_usable() && Rc::strong_count(link) > 1) {
            return Err("another open query of this session is using the standby");
        }
        let mut standbys = Vec::from_iter(peers.standbys_of(primary.node().id));
        let first = (server::my_pid() as usize).checked_rem(standbys.len()).ok_or("the node has no standby")?;
        standbys.rotate_left(first);
        let found = standbys.into_iter().find(|peer| claim_attempt(peer.member));
        found.cloned().ok_or("the standby was recently unavailable or lagging")
    }

    /// Sends the chosen standby a snapshot with which to begin a transaction. [`Self::await_begin`] must follow.
    pub fn begin(primary: &Link, peer: Peer, snapshot: String) -> Result<Self, OrochiError> {
        let (member, node) = (peer.member, Node { host: peer.host, port: peer.port, ..*primary.node() });
        let began = workers::now();
        let cached = primary.standby.take().filter(|link| *link.node() == node && link.becomes_ready(wait_limit()));
        let start = || {
            let link = cached.map_or_else(|| Link::open_to(node.id, Some(&node)).map(Rc::new), Ok)?;
            let standby = Self { member, link: link.clone() };
            let script = format!("{};BEGIN READ ONLY", Message::ImportSnapshot(snapshot).to_sql());
            link.start_script(&script, wait_limit()).map_err(|stopped| link.connection_error(stopped))?;
            primary.standby.replace(Some(link));
            Ok(standby)
        };
        start().or_else(|error| record_attempt(member, began, Err(error)))
    }

    pub fn await_begin(&self) -> Result<(), OrochiError> {
        let began = workers::now();
        let outcome = self.link.end_script(wait_limit());
        record_attempt(self.member, began, outcome.unwrap_or_else(|stopped| Err(self.link.connection_error(stopped))))
            .map(drop)
    }

    pub fn server(&self) -> Rc<Node> {
        self.link.node()
    }

    /// Never waits, and raises nothing. A running statement ends when the standby notices the closed connection.
    fn end(&self) {
        let Link { connection, is_ending, .. } = &*self.link;
        let is_idle = !self.link.is_busy() && connection.transaction() == TransactionState::Open;
        is_ending.set(is_idle && connection.send_script(c"COMMIT") && connection.flush() == Progress::Done);
        if !is_ending.get() {
            connection.close();
        }
    }
}

impl Drop for StandbyLink {
    fn drop(&mut self) {
        self.end();
    }
}

/// The server that runs a query's fragments on each node. By default, that is the primary.
#[derive(Clone, Default)]
pub struct Servers(Option<Rc<BTreeMap<NodeId, StandbyLink>>>);

impl Servers {
    pub fn new(standbys: BTreeMap<NodeId, StandbyLink>) -> Self {
        Self((!standbys.is_empty()).then(|| Rc::new(standbys)))
    }

    pub fn standby(&self, node: NodeId) -> Option<&StandbyLink> {
        self.0.as_ref()?.get(&node)
    }

    pub fn standbys(&self) -> impl Iterator<Item = &StandbyLink> {
        self.0.iter().flat_map(|all| all.values())
    }

    /// The link to a node's server, in a transaction.
    pub fn link(&self, node: NodeId) -> Result<Rc<Link>, OrochiError> {
        match self.standby(node) {
            None => acquire::to(node),
            Some(StandbyLink { link, .. }) if link.is_usable() => Ok(link.clone()),
            Some(StandbyLink { link, .. }) => Err(link.connection_error(WaitError::Lost)),
        }
    }

    /// Whether a standby has reported an error, or its connection is gone.
    pub fn has_failed_standby(&self) -> bool {
        self.standbys().any(|it| !it.link.is_usable() || it.link.transaction() == TransactionState::Aborted)
    }

    /// Disconnects from the standbys, also for all clones.
    pub fn close_standbys(&self) {
        self.standbys().for_each(|standby| standby.link.close());
    }
}
