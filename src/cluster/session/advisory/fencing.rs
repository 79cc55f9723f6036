//! Locks do not survive a restart, failover or change of the lock node. Their holders are terminated, and new grants wait until that has happened.
//!
//! A holder ends when its side link breaks, when its node's map names another grantor, when the lock node has been fenced for a while,
//! or when its node is cut off from the majority that could replace the lock node.

use super::timeout;
use crate::cluster::failover::fence;
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::transport::side;
use crate::pg::error::OrochiError;
use crate::pg::server::shmem::Area;
use crate::pg::server::{self, process};
use pgrx::PgSqlErrorCode;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// Longer than any holder takes to notice its loss.
const GRANT_DELAY: Duration = side::SILENCE_LIMIT.saturating_add(Duration::from_secs(2));
/// A lock node that is fenced for less keeps its locks.
const FENCED_LIMIT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The most processes of a server that can use cluster-wide locks.
const SLOTS: usize = 8_192;
/// In place of a grantor: the server started outside a cluster, so nobody has earlier locks.
const NEW_CLUSTER: u64 = u64::MAX;

/// The lock node between two failovers.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grantor {
    pub node: NodeId,
    epoch: u64,
}

impl Grantor {
    pub fn of(map: &ClusterMap) -> Self {
        let first = map.nodes.iter().min_by_key(|node| node.id);
        first.map(|node| Self { node: node.id, epoch: node.epoch }).unwrap_or_default()
    }

    /// Never 0, because node ids start at 1.
    fn packed(self) -> u64 {
        self.epoch << 32 | u64::from(self.node)
    }

    pub fn changed(self) -> OrochiError {
        OrochiError::OperationFailed {
            what: "could not acquire an advisory lock due to a concurrent change of the lock node".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
            detail: format!("The request was for node {} in epoch {}.", self.node, self.epoch),
            hint: Some("Retry the transaction."),
        }
    }
}

#[derive(Default)]
struct Holder {
    pid: AtomicI32,
    /// 0 while the process has no locks.
    grantor: AtomicU64,
}

/// Times are milliseconds of the monotonic clock.
pub struct Shared {
    /// The grantor that this server has last seen as a primary, or 0.
    observed: AtomicU64,
    grants_from: AtomicU64,
    /// 0 while the fence is open.
    fenced_since: AtomicU64,
    lacks_majority: AtomicBool,
    /// No later slot has ever been used.
    used: AtomicUsize,
    holders: [Holder; SLOTS],
}

impl Default for Shared {
    fn default() -> Self {
        let observed = AtomicU64::new(if Path::new(map::FILE).exists() { 0 } else { NEW_CLUSTER });
        let (grants_from, fenced_since, lacks_majority, used) = Default::default();
        Self {
            observed,
            grants_from,
            fenced_since,
            lacks_majority,
            used,
            holders: std::array::from_fn(|_| Holder::default()),
        }
    }
}

pub static AREA: Area<Shared> = Area::new(c"orochi advisory locks");

thread_local! {
    static OWN_SLOT: Cell<Option<&'static Holder>> = const { Cell::new(None) };
}

fn now() -> u64 {
    fence::now().as_millis() as u64
}

/// Claims a slot for [`set_holder`].
pub fn register_holder() -> Result<(), OrochiError> {
    if OWN_SLOT.get().is_some() {
        return Ok(());
    }
    let shared = AREA.get().ok_or(OrochiError::NotPreloaded)?;
    process::at_exit_once(|| {
        set_holder(None);
        OWN_SLOT.take().inspect(|holder| holder.pid.store(0, SeqCst));
    });
    let claim = |holder: &Holder| holder.pid.compare_exchange(0, server::my_pid(), SeqCst, SeqCst).is_ok();
    let index = shared.holders.iter().position(claim).ok_or_else(|| OrochiError::LimitExceeded {
        what: format!("more than {SLOTS} sessions use cluster-wide advisory locks on this server"),
    })?;
    shared.used.fetch_max(index + 1, SeqCst);
    OWN_SLOT.set(Some(&shared.holders[index]));
    Ok(())
}

/// Records whose locks this process has.
pub fn set_holder(grantor: Option<Grantor>) {
    OWN_SLOT.get().inspect(|holder| holder.grantor.store(grantor.map_or(0, Grantor::packed), SeqCst));
}

/// Starts the delay when the grantor has changed, or this server has become a primary.
fn observe(shared: &Shared, map: &ClusterMap) {
    let grantor = Grantor::of(map);
    let current = if server::in_recovery() { 0 } else { grantor.packed() };
    let previous = shared.observed.load(SeqCst);
    if previous != current {
        if previous != NEW_CLUSTER || grantor.epoch > 0 {
            shared.grants_from.fetch_max(now() + GRANT_DELAY.as_millis() as u64, SeqCst);
        }
        shared.observed.store(current, SeqCst);
    }
}

/// On the lock node: waits until it may grant locks.
pub fn await_grants(map: &ClusterMap) -> Result<(), OrochiError> {
    let (shared, began) = (AREA.get().ok_or(OrochiError::NotPreloaded)?, Instant::now());
    observe(shared, map);
    while now() < shared.grants_from.load(SeqCst) {
        timeout::remaining(began)?;
        process::wait(POLL_INTERVAL);
    }
    fence::check()
}

/// For the Raft worker.
pub fn set_lacks_majority(lacks_majority: bool) {
    AREA.get().inspect(|shared| shared.lacks_majority.store(lacks_majority, SeqCst));
}

/// Terminates the processes whose locks are no longer valid. For background workers.
pub fn supervise(map: &ClusterMap) {
    let Some(shared) = AREA.get() else { return };
    observe(shared, map);
    let fenced_for = if fence::reason().is_some() {
        shared
            .fenced_since
            .compare_exchange(0, now(), SeqCst, SeqCst)
            .map_or_else(|since| now().saturating_sub(since), |_| 0)
    } else {
        shared.fenced_since.store(0, SeqCst);
        0
    };
    let lock_node = Grantor::of(map).node;
    let may_be_replaced = if lock_node == map.me {
        fenced_for > FENCED_LIMIT.as_millis() as u64
    } else {
        shared.lacks_majority.load(SeqCst) && fence::has_standby(lock_node)
    };
    for holder in &shared.holders[..shared.used.load(SeqCst)] {
        let (pid, grantor) = (holder.pid.load(SeqCst), holder.grantor.load(SeqCst));
        // The holder may have read a newer map than the caller.
        let is_replaced = || matches!(map::of_server(), Ok(Some(map)) if Grantor::of(&map).packed() != grantor);
        if grantor != 0
            && (may_be_replaced || is_replaced())
            && holder.pid.load(SeqCst) == pid
            && process::terminate(pid)
        {
            holder.grantor.store(0, SeqCst);
            pgrx::log!(
                "terminating process {pid}, because the node that granted its advisory locks is fenced or may have been replaced"
            );
        }
    }
}
