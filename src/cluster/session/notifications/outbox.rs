//! The notifications of the current transaction, which it stores at commit for each node that listens.

use super::channels::Channels;
use super::subscribers::{self, Subscription};
use super::{Notification, forwarder};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::settings::Scope;
use crate::cluster::{session, transport};
use crate::pg::catalog::lookup;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, backend};
use crate::pg::statement::standalone::insert_directly;
use crate::pg::storage::locks::Lock;
use crate::pg::{LockMode, OpenRel};
use pgrx::IntoDatum;
use std::cell::RefCell;
use std::collections::HashSet;
use std::rc::Rc;

/// A payload has up to 8 kB, so a row has up to half a megabyte.
const NOTIFICATIONS_PER_ROW: usize = 64;
const COMMITTING_LOCK_CLASS: u16 = 93;

/// Like PostgreSQL's own list, it grows with the distinct notifications of the transaction.
#[derive(Default)]
struct Pending {
    /// In order of issue, each with its transaction nesting level.
    list: Vec<(i32, Rc<Notification>)>,
    distinct: HashSet<Rc<Notification>>,
    /// This many have been considered for the outbox.
    written: usize,
    has_rows: bool,
}

thread_local! {
    static PENDING: RefCell<Pending> = RefCell::default();
}

/// Whether the transaction has cluster-wide notifications. Raises nothing.
pub fn is_pending() -> bool {
    PENDING.with_borrow(|pending| !pending.list.is_empty())
}

/// Call after PostgreSQL has accepted a notification.
pub fn record(channel: &str, payload: &str) {
    if super::cluster().is_none() {
        return;
    }
    session::watch_subtransactions();
    let notification = Rc::new((channel.to_owned(), payload.to_owned()));
    PENDING.with_borrow_mut(|pending| {
        if pending.distinct.insert(notification.clone()) {
            pending.list.push((server::transaction_level(), notification));
        }
    });
}

pub fn end_subtransaction(level: i32, is_committed: bool) {
    PENDING.with_borrow_mut(|Pending { list, distinct, .. }| {
        let first = list.partition_point(|(own, _)| *own < level);
        match is_committed {
            true => list[first..].iter_mut().for_each(|(own, _)| *own = level - 1),
            false => list.drain(first..).for_each(|(_, notification)| {
                distinct.remove(&notification);
            }),
        }
    });
}

pub fn end_transaction(is_committed: bool) {
    if PENDING.take().has_rows && is_committed {
        forwarder::wake();
    }
}

/// Stores the notifications issued since the last call. Called before the participants prepare, and again afterwards for their deferred triggers.
pub fn write() -> Result<(), OrochiError> {
    let new: Vec<_> = PENDING.with_borrow_mut(|pending| {
        let first = std::mem::replace(&mut pending.written, pending.list.len());
        pending.list.iter().skip(first).map(|(_, notification)| notification.clone()).collect()
    });
    let Some(map) = session::cluster_for(Scope::Cluster).filter(|_| !new.is_empty()) else { return Ok(()) };
    subscribers::sending_lock().acquire(LockMode::Share);
    for node in map.others() {
        let channels = Subscription::of(node.id).channels();
        let wanted: Vec<&Notification> =
            new.iter().map(|it| &**it).filter(|(channel, _)| channels.contains(Channels::bucket(channel))).collect();
        for chunk in wanted.chunks(NOTIFICATIONS_PER_ROW) {
            forwarder::require_space()?;
            insert(node.id, &serde_json::to_string(chunk).unwrap_or_default())?;
            PENDING.with_borrow_mut(|pending| pending.has_rows = true);
        }
    }
    Ok(())
}

/// Bypasses the executor, because NOTIFY needs no privileges and is allowed in read-only transactions.
fn insert(node: NodeId, notifications: &str) -> Result<(), OrochiError> {
    let table = lookup::relation(c"orochi_internal", c"notification_outbox")
        .map(|table| OpenRel::table(table, LockMode::RowExclusive));
    let table = table.filter(|table| table.rel().descriptor().len() == 4).ok_or_else(|| OrochiError::NoSuchObject {
        what: "table orochi_internal.notification_outbox does not exist".into(),
        hint: "Run ALTER EXTENSION orochi UPDATE.",
    })?;
    let row = [
        node.cast_signed().into_datum(),
        forwarder::next_id().into_datum(),
        backend::clock_timestamp().into_datum(),
        notifications.into_datum(),
    ];
    // SAFETY: the values have the types of the outbox's four columns, and its only index is a plain one.
    unsafe { insert_directly(table.rel(), row) };
    Ok(())
}

/// Call once the participants have prepared. [`await_participants`] then waits for this transaction.
pub fn mark_committing() {
    if !transport::in_transaction().is_empty() {
        Lock::advisory(COMMITTING_LOCK_CLASS).acquire(LockMode::Share);
    }
}

/// Waits until the notifying transactions that have committed here have also committed on their participants.
pub fn await_participants() {
    let lock = Lock::advisory(COMMITTING_LOCK_CLASS);
    if lock.is_held_by_others() {
        server::with_setting(c"lock_timeout", Some(c"0"), || lock.wait_for_holders());
    }
}
