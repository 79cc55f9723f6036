//! Enforces `orochi.max_node_connections`, the limit on this server's concurrent connections to each other node.
//!
//! A session first acquires a *share*, which allows one connection to every node, so sessions cannot deadlock over
//! connections to different nodes. If no share is free, the session queues. While sessions are queued, shares are
//! passed on between transactions, together with their connections, and idle sessions are woken to pass on theirs.
//!
//! A queued session may hold row locks that share holders wait for. It is *urgent*: it goes first, turns are cut short for it,
//! and it times out after [`URGENT_TIMEOUT`]. To keep that rare, a session that has lost its share queues again before it writes.

use super::handover::Released;
use super::shares::{AREA, MAX_SESSIONS, OWN_SLOT, SessionSlot, Shares, TURN, budget, has_side_share};
use super::turn::Turn;
use super::{pool, side};
use crate::cluster::metadata::map;
use crate::cluster::participant::backend;
use crate::monitor::health::{HealthRow, Status};
use crate::pg::error::OrochiError;
use crate::pg::memory::exhaustion;
use crate::pg::server::core_settings;
use crate::pg::server::descriptor_passing::Inbox;
use crate::pg::server::shmem;
use crate::pg::server::{self, process};
use crate::pg::spi;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::state;
use crate::workers;
use pgrx::PgSqlErrorCode;
use std::cell::Cell;
use std::sync::atomic::Ordering::*;
use std::time::{Duration, Instant};

/// How often the first session in the queue wakes an idle one.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The others are woken when they become the first.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Urgent sessions overtake those that have waited for less than this.
const HEAD_START: Duration = Duration::from_secs(30);
/// The timeout of a queued session that share holders may be waiting for.
const URGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// `orochi.health()` reports longer waits.
const LONG_WAIT: Duration = Duration::from_secs(5);
/// How long a handover waits for the end of read-only transactions on other nodes.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(200);
/// Replaces the ticket of a session that has been granted a share. The low bits are the grantor's process ID.
const GRANTED: u64 = 1 << 63;
const CHECK: &str = "node connections";

thread_local! {
    /// The session has closed its connections for others, and has not had a share since.
    static WAS_EVICTED: Cell<bool> = const { Cell::new(false) };
}

/// Workers are few, and others wait for what they do.
fn is_counted() -> bool {
    server::backend::is_client_backend()
}

/// This session's slot; `None` if it is not counted.
fn slot(shares: &'static Shares) -> Option<&'static SessionSlot> {
    if OWN_SLOT.get().is_none() && is_counted() {
        process::at_exit_once(leave);
        let me = server::my_pid() as u32;
        let is_free = |slot: &SessionSlot| slot.session.compare_exchange(0, me, AcqRel, Relaxed).is_ok();
        let found = shares.slots.iter().position(is_free);
        shares.used.fetch_max(found.map_or(MAX_SESSIONS, |index| index + 1), AcqRel);
        OWN_SLOT.set(found.map(|index| &shares.slots[index]));
    }
    OWN_SLOT.get()
}

/// Frees the session's share and slot at process exit.
fn leave() {
    if let Some((shares, slot)) = AREA.get().zip(OWN_SLOT.get()) {
        // A termination does not unwind the wait.
        if slot.ticket.load(Acquire) != 0 {
            shares.dequeue(slot);
            Inbox::unlink();
        }
        if !slot.is_busy.load(Relaxed) && !exhaustion::is_exiting() {
            shares.hand_over(slot, Duration::ZERO);
        }
    }
    release();
    if let Some(slot) = OWN_SLOT.take() {
        slot.session.store(0, Release);
    }
}

/// Acquires the session's share before a connection is opened. [`release`] returns it.
pub fn take() -> Result<(), OrochiError> {
    let Some((shares, slot)) = AREA.get().and_then(|shares| Some((shares, slot(shares)?))) else { return Ok(()) };
    begin();
    if slot.shares.load(Relaxed) > 0 {
        return Ok(());
    }
    let has_queue = shares.waiting.load(Relaxed) > 0;
    if !has_queue && shares.taken.load(Relaxed) == 0 {
        shares.capacity.begin_ramp_up();
    }
    WAS_EVICTED.set(false);
    let released = if has_queue || !shares.try_take() { QueueEntry::join(shares, slot).wait()? } else { None };
    slot.shares.store(1, Relaxed);
    TURN.set(Some(Turn::begin()));
    released.map_or(Ok(()), Released::resume)
}

/// Before a write to this node's shards. The transaction will probably need other nodes too, and had better wait without row locks.
pub fn before_local_write() -> Result<(), OrochiError> {
    if WAS_EVICTED.get() && state::is_block() && !is_urgent() { take() } else { Ok(()) }
}

/// Whether share holders may be waiting for this session.
fn is_urgent() -> bool {
    backend::is_active() || Xid::top_if_assigned().is_some()
}

/// The session uses its share in another transaction.
pub fn begin() {
    if OWN_SLOT.get().is_some_and(|slot| !slot.is_busy.swap(true, Relaxed)) {
        TURN.set(TURN.get().map(Turn::with_transaction_begun));
    }
}

fn release() {
    let Some((shares, slot)) = AREA.get().zip(OWN_SLOT.get()) else { return };
    TURN.take();
    slot.is_busy.store(false, Relaxed);
    shares.taken.fetch_sub(slot.shares.swap(0, Relaxed), AcqRel);
    shares.wake_first();
}

/// Releases the session's share if others wait for it, and its turn is over. Called for each transaction of each session.
pub fn at_end_of_transaction() {
    #[pgrx::pg_guard]
    extern "C-unwind" fn rest() {
        let Some((shares, slot)) = AREA.get().zip(OWN_SLOT.get()) else { return };
        if slot.is_busy.swap(false, Relaxed) {
            TURN.set(TURN.get().map(Turn::with_transaction_ended));
        }
        let Some(turn) = TURN.get() else { return };
        if shares.waiting.load(Relaxed) > 0 {
            // The last session to be admitted may have added its side share.
            let is_exceeded = shares.taken.load(Relaxed) > shares.limit.load(Relaxed) + 1;
            if !turn.is_over(is_exceeded || shares.urgent.load(Relaxed) > 0) || shares.first().is_none() {
                return;
            }
            WAS_EVICTED.set(!pool::is_unused());
            shares.hand_over(slot, RELEASE_TIMEOUT);
            pool::close_idle(0);
        }
        if pool::is_unused() {
            if has_side_share() {
                side::close_idle();
            }
            release();
        }
    }
    if OWN_SLOT.get().is_some() {
        rest();
    }
}

impl Shares {
    fn slots(&self) -> &[SessionSlot] {
        &self.slots[..self.used.load(Acquire)]
    }

    fn try_take(&self) -> bool {
        let budget = budget();
        self.limit.store(budget, Relaxed);
        self.taken.try_update(AcqRel, Relaxed, |taken| (taken < budget).then_some(taken + 1)).is_ok()
    }

    /// The first session in the queue, and its ticket.
    fn first(&self) -> Option<(u64, &SessionSlot)> {
        let tickets = self.slots().iter().map(|slot| (slot.ticket.load(Acquire), slot));
        tickets.filter(|(ticket, _)| (1..GRANTED).contains(ticket)).min_by_key(|(ticket, _)| *ticket)
    }

    /// Grants this session's share and connections to the first in the queue, unless the limit is exceeded. Raises nothing.
    fn hand_over(&self, slot: &SessionSlot, timeout: Duration) {
        let held = slot.shares.load(Relaxed);
        let is_exceeded = self.taken.load(Relaxed) >= self.limit.load(Relaxed) + held;
        if held == 0 || is_exceeded || self.first().is_none() || !pool::in_transaction().is_empty() {
            return;
        }
        if has_side_share() {
            side::close_idle();
        }
        let released = Released::from_session(timeout);
        while let Some((ticket, next)) = self.first() {
            let session = next.session.load(Relaxed) as i32;
            released.offer_to(session);
            if next.ticket.compare_exchange(ticket, GRANTED | server::my_pid() as u64, AcqRel, Relaxed).is_ok() {
                slot.shares.fetch_sub(1, Relaxed);
                return process::wake(session);
            }
        }
    }

    /// Ends a wait, and frees a share that was granted but not accepted.
    fn dequeue(&self, slot: &SessionSlot) {
        if slot.ticket.swap(0, AcqRel) >= GRANTED {
            self.taken.fetch_sub(1, AcqRel);
        }
        self.waiting.fetch_sub(1, AcqRel);
        self.urgent.fetch_sub(slot.is_urgent.load(Relaxed).into(), AcqRel);
        self.wake_first();
    }

    fn wake_first(&self) {
        self.first().inspect(|(_, slot)| process::wake(slot.session.load(Relaxed) as i32));
    }

    /// Wakes an idle session, so that it checks the queue.
    fn wake_idle(&self, number: usize) {
        let is_idle = |slot: &&SessionSlot| slot.shares.load(Relaxed) > 0 && !slot.is_busy.load(Relaxed);
        let idle = || self.slots().iter().filter(is_idle);
        let count = idle().count();
        if let Some(slot) = idle().nth(number % count.max(1)) {
            process::run_empty_transaction(slot.session.load(Relaxed) as i32);
        }
    }
}

/// Leaves the queue when dropped.
struct QueueEntry {
    shares: &'static Shares,
    slot: &'static SessionSlot,
    inbox: Option<Inbox>,
}

impl QueueEntry {
    fn join(shares: &'static Shares, slot: &'static SessionSlot) -> Self {
        let (is_urgent, inbox) = (is_urgent(), Inbox::open().ok());
        slot.is_urgent.store(is_urgent, Relaxed);
        let ticket = workers::now() as u64 + if is_urgent { 1 } else { HEAD_START.as_micros() as u64 };
        shares.urgent.fetch_add(is_urgent.into(), AcqRel);
        slot.is_canceled.store(false, Relaxed);
        slot.since.store(workers::now(), Relaxed);
        slot.ticket.store(ticket, Release);
        shares.waiting.fetch_add(1, AcqRel);
        Self { shares, slot, inbox }
    }

    /// Waits for a share. A participant's wait is limited, because others may be waiting for its coordinator's share.
    fn wait(&self) -> Result<Option<Released>, OrochiError> {
        let began = Instant::now();
        let is_limited = backend::is_active();
        let wait_limit = core_settings::lock_timeout();
        for number in server::my_pid() as usize.. {
            let ticket = self.slot.ticket.load(Acquire);
            if ticket >= GRANTED {
                self.slot.ticket.store(0, Release);
                return Ok(self.inbox.as_ref().and_then(|inbox| Released::receive(inbox, (ticket - GRANTED) as i32)));
            }
            let is_first = self.shares.first().is_some_and(|(_, first)| std::ptr::eq(first, self.slot));
            if is_first {
                if self.shares.try_take() {
                    break;
                }
                self.shares.wake_idle(number);
            }
            let interval = if is_first { FIRST_POLL_INTERVAL } else { POLL_INTERVAL };
            let left = wait_limit.checked_sub(began.elapsed()).map_or(interval, |left| left + FIRST_POLL_INTERVAL);
            process::wait(interval.min(left));
            if !wait_limit.is_zero() && began.elapsed() > wait_limit {
                return Err(OrochiError::OperationFailed {
                    what: "canceling statement due to lock timeout".into(),
                    sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
                    detail: "The statement was waiting for a connection to another node.".into(),
                    hint: None,
                });
            }
            if self.slot.is_canceled.load(Relaxed) || is_limited && began.elapsed() > URGENT_TIMEOUT {
                return Err(OrochiError::OperationFailed {
                    what: "no connection to another node is available".into(),
                    sqlstate: PgSqlErrorCode::ERRCODE_TOO_MANY_CONNECTIONS,
                    detail: "All connections are held by sessions that may be waiting for this transaction.".into(),
                    hint: Some("Retry the transaction. If this happens often, raise orochi.max_node_connections."),
                });
            }
        }
        Ok(None)
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        self.shares.dequeue(self.slot);
    }
}

/// Cancels the long waits of queued sessions whose locks block others. Only in a transaction.
pub fn end_deadlocks() {
    let late = waiting_for(URGENT_TIMEOUT);
    if late.is_empty() {
        return;
    }
    let blocking = "SELECT blocker FROM pg_catalog.pg_stat_activity a, pg_catalog.unnest(pg_catalog.pg_blocking_pids(a.pid)) blocker
        WHERE a.wait_event_type = 'Lock' AND blocker = ANY ($1)";
    spi::column(blocking, &[late.into()]).into_iter().for_each(cancel_wait);
}

/// The health check for long waits.
fn check(rows: &mut Vec<HealthRow>) {
    if !matches!(map::current(), Ok(Some(_))) {
        return;
    }
    let late = waiting_for(LONG_WAIT).len();
    if late == 0 {
        return rows.push(HealthRow::new(
            CHECK,
            Status::Ok,
            format!("Up to {} connections per node; no session has a long wait.", budget()),
        ));
    }
    let detail = format!(
        "{late} sessions have waited for more than {} seconds for one of {} connections to other nodes.",
        LONG_WAIT.as_secs(),
        budget()
    );
    let hint = "Raise orochi.max_node_connections here and max_connections on the other nodes, or reduce the number of client sessions.";
    rows.push(HealthRow::new(CHECK, Status::Warn, detail).hint(hint));
}

/// Registers shared memory and the health check. Once, in `_PG_init`.
pub fn register() {
    shmem::register(&AREA);
    crate::monitor::health::register(check);
}

/// Sessions that have waited for a share for longer than this.
pub fn waiting_for(time: Duration) -> Vec<i32> {
    let before = workers::now() - time.as_micros() as i64;
    let slots = AREA.get().filter(|shares| shares.waiting.load(Relaxed) > 0).map_or(&[][..], Shares::slots);
    let late = slots.iter().filter(|slot| slot.ticket.load(Acquire) > 0 && slot.since.load(Relaxed) < before);
    late.map(|slot| slot.session.load(Relaxed) as i32).collect()
}

/// Cancels a session's wait, because its locks block others.
fn cancel_wait(session: i32) {
    let slots = AREA.get().map_or(&[][..], Shares::slots);
    let its = slots.iter().filter(|slot| slot.session.load(Relaxed) == session as u32);
    its.for_each(|slot| slot.is_canceled.store(true, Relaxed));
}
