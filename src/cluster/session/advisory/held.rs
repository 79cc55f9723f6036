//! The cluster-wide locks of this session.
//!
//! Each is also held in this server's lock table, which provides stacking, `pg_locks` and the limit on their number. The lock node only knows
//! whether the session has a lock at all: it is asked for the first hold, and told when the last one ends.

use super::fencing::{self, Grantor};
use super::lock::{Duration, Lock};
use super::timeout;
use crate::cluster::metadata::map::ClusterMap;
use crate::cluster::session::{self, Request};
use crate::cluster::transport::side;
use crate::pg::error::OrochiError;
use crate::pg::server;
use pgrx::PgSqlErrorCode;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Instant;

#[derive(Default)]
struct Held {
    /// How often each is held at session level.
    session: BTreeMap<Lock, u64>,
    /// The aliases of session-level locks, which are held once until the last hold ends.
    aliases: BTreeMap<Lock, Vec<Lock>>,
    /// The outermost transaction nesting level that holds each.
    transaction: BTreeMap<Lock, i32>,
    /// The lock node may have granted this one, although the call has not succeeded.
    requested: Option<Lock>,
    /// Valid while there are locks.
    grantor: Grantor,
    is_remote: bool,
    is_used: bool,
}

impl Held {
    fn contains(&self, lock: &Lock) -> bool {
        self.session.contains_key(lock) || self.transaction.contains_key(lock)
    }

    fn is_empty(&self) -> bool {
        self.session.is_empty() && self.transaction.is_empty()
    }
}

thread_local! {
    static HELD: RefCell<Held> = RefCell::default();
}

pub fn is_any() -> bool {
    HELD.with_borrow(|held| !held.is_empty())
}

/// Whether the session has ever used an advisory lock on a cluster. Raises nothing.
pub fn is_used() -> bool {
    HELD.with_borrow(|held| held.is_used)
}

/// Acquires all or none. The aliases are first held at transaction level, so that an error releases them.
pub fn acquire_with_aliases(
    map: &ClusterMap,
    lock: Lock,
    aliases: Vec<Lock>,
    duration: Duration,
    waits: bool,
) -> Result<bool, OrochiError> {
    let mut provisional = Vec::new();
    for &alias in &aliases {
        let is_first = HELD.with_borrow(|held| !held.transaction.contains_key(&alias));
        if acquire(map, alias, Duration::Transaction, waits)? {
            provisional.push((alias, is_first));
        }
    }
    let is_granted = provisional.len() == aliases.len() && acquire(map, lock, duration, waits)?;
    if aliases.is_empty() || is_granted && duration == Duration::Transaction {
        return Ok(is_granted);
    }
    if is_granted && HELD.with_borrow(|held| !held.aliases.contains_key(&lock)) {
        aliases.iter().try_for_each(|alias| acquire(map, *alias, Duration::Session, true).map(drop))?;
        HELD.with_borrow_mut(|held| held.aliases.insert(lock, aliases));
    }
    for (alias, is_first) in provisional {
        alias.release_here(Duration::Transaction);
        if is_first {
            HELD.with_borrow_mut(|held| held.transaction.remove(&alias));
            publish(vec![alias]);
        }
    }
    Ok(is_granted)
}

fn acquire(map: &ClusterMap, lock: Lock, duration: Duration, waits: bool) -> Result<bool, OrochiError> {
    session::watch_subtransactions();
    fencing::register_holder()?;
    let (grantor, began) = (Grantor::of(map), Instant::now());
    if HELD.with_borrow(|held| !held.is_empty() && held.grantor != grantor) {
        side::terminate_session("The node that granted them has failed over or left the cluster.".into());
        return Err(grantor.changed());
    }
    let is_remote = grantor.node != map.me;
    let is_new = HELD.with_borrow_mut(|held| {
        (held.grantor, held.is_remote, held.is_used) = (grantor, is_remote, true);
        !held.contains(&lock)
    });
    let request = || {
        let timeout = if waits { timeout::remaining(began)? } else { timeout::current() };
        let link = side::to(grantor.node)?;
        HELD.with_borrow_mut(|held| held.requested = Some(lock));
        let is_granted = link.request(&Request::Lock { grantor, map_version: map.version, lock, waits, timeout })?;
        HELD.with_borrow_mut(|held| held.requested = is_granted.then_some(lock));
        Ok::<_, OrochiError>(is_granted)
    };
    let is_granted = match (is_new, is_remote) {
        (true, true) if waits => {
            // Sessions of this node queue here. So only one needs a connection, and the connection budget sees who waits for whom.
            // An error releases this provisional hold with the transaction.
            lock.acquire_here(Duration::Transaction, true);
            request()?;
            lock.acquire_here(duration, true);
            lock.release_here(Duration::Transaction)
        }
        // In the other order, an attempt that fails could make another one fail.
        (true, true) => request()? && lock.acquire_here(duration, false),
        (true, false) => fencing::await_grants(map).map(|()| lock.acquire_here(duration, waits))?,
        (false, _) => lock.acquire_here(duration, waits),
    };
    HELD.with_borrow_mut(|held| match duration {
        _ if !is_granted => {}
        Duration::Session => *held.session.entry(lock).or_default() += 1,
        Duration::Transaction => {
            held.transaction.entry(lock).or_insert(server::transaction_level());
        }
    });
    publish(Vec::new());
    Ok(is_granted)
}

/// Ends one session-level hold, which may also be a node-local one.
pub fn release(lock: Lock) -> bool {
    let was_held = lock.release_here(Duration::Session);
    let was_last = HELD.with_borrow_mut(|held| {
        let count = held.session.get_mut(&lock)?;
        *count -= 1;
        (*count == 0).then(|| held.session.remove(&lock))
    });
    if was_last.is_some() {
        publish(vec![lock]);
        for alias in HELD.with_borrow_mut(|held| held.aliases.remove(&lock)).unwrap_or_default() {
            release(alias);
        }
    }
    was_held
}

/// After all session-level locks were released in this server's lock table.
pub fn forget_session_locks() {
    HELD.with_borrow_mut(|held| held.aliases.clear());
    publish(HELD.with_borrow_mut(|held| std::mem::take(&mut held.session)).into_keys().collect());
}

/// Releases the locks of a transaction or a rolled back subtransaction. Raises nothing.
pub fn end_level(level: i32) {
    publish(HELD.with_borrow_mut(|held| {
        held.transaction.extract_if(.., |_, own| *own >= level).map(|(lock, _)| lock).collect()
    }));
}

/// Hands the locks of a committed subtransaction to its parent.
pub fn merge_level(level: i32) {
    HELD.with_borrow_mut(|held| held.transaction.values_mut().for_each(|own| *own = (level - 1).min(*own)));
}

/// A prepared transaction outlives the connection that holds its locks.
pub fn check_prepare() -> Result<(), OrochiError> {
    if HELD.with_borrow(|held| !held.is_remote || held.transaction.is_empty()) {
        return Ok(());
    }
    Err(OrochiError::OperationFailed {
        what: "cannot PREPARE a transaction that holds cluster-wide advisory locks".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: "Another node holds them for this session.".into(),
        hint: Some("Use COMMIT, or set orochi.advisory_lock_scope to node."),
    })
}

/// Releases those of `ended` on the lock node that have no hold left, and records whether the session depends on that node. Raises nothing.
fn publish(mut ended: Vec<Lock>) {
    let (grantor, is_remote, has_locks) = HELD.with_borrow_mut(|held| {
        ended.extend(held.requested.take());
        ended.retain(|lock| !held.contains(lock));
        (held.grantor, held.is_remote, !held.is_empty())
    });
    fencing::set_holder(has_locks.then_some(grantor));
    if let Some(link) = is_remote.then(|| side::existing(grantor.node)).flatten() {
        link.set_vital(has_locks);
        if !ended.is_empty() {
            link.request_or_close(&Request::Unlock(ended));
        }
    }
}
