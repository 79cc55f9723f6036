//! Enforces `orochi.max_node_connections`, the limit on this server's concurrent connections to each other node.
//!
//! A session first acquires a *share*, which allows one connection to every node, so sessions cannot deadlock over
//! connections to different nodes. If no share is free, the session queues. While sessions are queued, shares are
//! released between transactions, and idle sessions are woken to release theirs.
//!
//! A queued session may still hold locks that share holders wait for. It times out after [`LIMIT`].

use crate::cluster::map;
use crate::cluster::settings;
use crate::monitor::health::{HealthRow, Status};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use crate::pg::server::shmem::{self, Area};
use crate::pg::server::{self, process};
use crate::workers;
use pgrx::{PgSqlErrorCode, Spi};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering::*};
use std::time::{Duration, Instant};

/// So many sessions are counted.
const SEATS: usize = 4_096;
/// How often who waits looks.
const LOOK: Duration = Duration::from_millis(10);
/// Who has got a share keeps it for so long, or connecting would take more time than what it is for.
const TURN: Duration = Duration::from_millis(100);
/// Who may keep others from giving up their shares waits no longer.
const LIMIT: Duration = Duration::from_secs(10);
/// Who waits longer is told of by `orochi.health()`.
const LONG: Duration = Duration::from_secs(5);
const CHECK: &str = "node connections";
/// Connections of a node that are for its workers and administrators.
const RESERVED: i32 = 10;

/// A session that has a share, or waits for one.
#[derive(Default)]
struct Seat {
    session: AtomicU32,
    /// 1 while it has connections, 2 with side links for nested statements, else 0.
    shares: AtomicU32,
    /// In a transaction that uses other nodes.
    is_busy: AtomicBool,
    /// Its place in the line, 0 if it does not wait; and since when it does, in microseconds of the workers' clock.
    ticket: AtomicU64,
    since: AtomicI64,
    /// Others wait for its locks.
    gives_up: AtomicBool,
}

/// The shares of this server's sessions.
pub struct Shares {
    taken: AtomicU32,
    waiting: AtomicU32,
    last_ticket: AtomicU64,
    /// No seat behind these has ever been taken.
    used: AtomicUsize,
    seats: [Seat; SEATS],
}

impl Default for Shares {
    fn default() -> Self {
        let seats = std::array::from_fn(|_| Seat::default());
        let (taken, waiting, last_ticket, used) = Default::default();
        Self { taken, waiting, last_ticket, used, seats }
    }
}

static AREA: Area<Shares> = Area::new(c"orochi node connections");

thread_local! {
    /// This session's seat, and when it has got its share.
    static MINE: Cell<Option<&'static Seat>> = const { Cell::new(None) };
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// How many connections there may be to a node. By default others have half of those that a node admits, if it is like this one.
pub(super) fn budget() -> u32 {
    match settings::max_node_connections() {
        0 => {
            let others = map::current().ok().flatten().map_or(1, |map| map.others().count().max(1));
            ((server::max_connections() - RESERVED).max(0) as u32 / 2 / others as u32).max(1)
        }
        set => set,
    }
}

/// Workers are few, and others wait for what they do.
fn is_counted() -> bool {
    // SAFETY: a variable of this process.
    unsafe { pg_sys::MyBackendType == pg_sys::BackendType::B_BACKEND }
}

/// This session's seat; `None` if it is not counted.
fn seat(shares: &'static Shares) -> Option<&'static Seat> {
    if MINE.get().is_none() && is_counted() {
        process::at_exit_once(leave);
        let me = server::my_pid() as u32;
        let is_free = |seat: &Seat| seat.session.compare_exchange(0, me, AcqRel, Relaxed).is_ok();
        let found = shares.seats.iter().position(is_free);
        shares.used.fetch_max(found.map_or(SEATS, |place| place + 1), AcqRel);
        MINE.set(found.map(|place| &shares.seats[place]));
    }
    MINE.get()
}

/// Takes part no more.
fn leave() {
    end_transaction(false);
    if let Some(seat) = MINE.take() {
        seat.session.store(0, Release);
    }
}

/// Acquires the session's share before a connection is opened. [`end_transaction`] returns it.
pub fn take() -> Result<(), OrochiError> {
    let Some((shares, seat)) = AREA.get().and_then(|shares| Some((shares, seat(shares)?))) else { return Ok(()) };
    seat.is_busy.store(true, Relaxed);
    if seat.shares.load(Relaxed) > 0 {
        return Ok(());
    }
    if shares.waiting.load(Relaxed) > 0 || !shares.try_take() {
        Line::join(shares, seat).wait()?;
    }
    seat.shares.store(1, Relaxed);
    SINCE.set(Some(Instant::now()));
    Ok(())
}

/// The session uses what it has in another transaction.
pub fn begin() {
    MINE.get().into_iter().for_each(|seat| seat.is_busy.store(true, Relaxed));
}

/// Counts the session's side links as a second share. It does not wait, because a participant is suspended; later sessions do.
pub fn take_side_share() {
    if let Some((shares, seat)) = AREA.get().zip(MINE.get()).filter(|(_, seat)| seat.shares.load(Relaxed) == 1) {
        seat.shares.store(2, Relaxed);
        shares.taken.fetch_add(1, AcqRel);
    }
}

pub fn has_side_share() -> bool {
    MINE.get().is_some_and(|seat| seat.shares.load(Relaxed) == 2)
}

/// Releases the session's shares, unless it keeps its connections.
pub fn end_transaction(keeps_connections: bool) {
    let Some((shares, seat)) = AREA.get().zip(MINE.get()) else { return };
    if !keeps_connections && seat.shares.load(Relaxed) > 0 {
        shares.taken.fetch_sub(seat.shares.swap(0, Relaxed), AcqRel);
    }
    seat.is_busy.store(false, Relaxed);
}

/// Gives back what others wait for. Called for each transaction of each session.
pub fn at_end_of_transaction() {
    #[pgrx::pg_guard]
    extern "C-unwind" fn rest() {
        super::rest();
    }
    if MINE.get().is_some() {
        rest();
    }
}

/// Whether somebody waits for the share of this session, and it has had its turn.
pub fn is_wanted() -> bool {
    AREA.get().is_some_and(|shares| shares.waiting.load(Relaxed) > 0)
        && SINCE.get().is_some_and(|since| since.elapsed() > TURN)
}

impl Shares {
    fn seats(&self) -> &[Seat] {
        &self.seats[..self.used.load(Acquire)]
    }

    fn try_take(&self) -> bool {
        let budget = budget();
        self.taken.fetch_update(AcqRel, Relaxed, |taken| (taken < budget).then_some(taken + 1)).is_ok()
    }

    fn is_first(&self, ticket: u64) -> bool {
        self.seats().iter().all(|seat| !(1..ticket).contains(&seat.ticket.load(Relaxed)))
    }

    /// Wakes an idle session, so that it looks whether somebody waits.
    fn wake_idle(&self, number: usize) {
        let is_idle = |seat: &&Seat| seat.shares.load(Relaxed) > 0 && !seat.is_busy.load(Relaxed);
        let idle = || self.seats().iter().filter(is_idle);
        let count = idle().count();
        if let Some(seat) = idle().nth(number % count.max(1)) {
            process::run_empty_transaction(seat.session.load(Relaxed) as i32);
        }
    }
}

/// A place in the line, until it is dropped.
struct Line {
    shares: &'static Shares,
    seat: &'static Seat,
    ticket: u64,
}

impl Line {
    fn join(shares: &'static Shares, seat: &'static Seat) -> Self {
        let ticket = shares.last_ticket.fetch_add(1, AcqRel) + 1;
        seat.gives_up.store(false, Relaxed);
        seat.since.store(workers::now(), Relaxed);
        seat.ticket.store(ticket, Release);
        shares.waiting.fetch_add(1, AcqRel);
        Self { shares, seat, ticket }
    }

    /// Waits for a share. A participant's wait is limited, because others may be waiting for its coordinator's share.
    fn wait(&self) -> Result<(), OrochiError> {
        let began = Instant::now();
        let is_limited = super::participant::is_active();
        // SAFETY: a variable of this process.
        let patience = Duration::from_millis(unsafe { pg_sys::LockTimeout }.max(0) as u64);
        for number in self.ticket as usize.. {
            if self.shares.is_first(self.ticket) {
                if self.shares.try_take() {
                    break;
                }
                self.shares.wake_idle(number);
            }
            process::wait(LOOK);
            if !patience.is_zero() && began.elapsed() > patience {
                return Err(OrochiError::NotDone {
                    what: "canceling statement due to lock timeout".into(),
                    sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
                    detail: "The statement was waiting for a connection to another node.".into(),
                    hint: None,
                });
            }
            if self.seat.gives_up.load(Relaxed) || is_limited && began.elapsed() > LIMIT {
                return Err(OrochiError::NotDone {
                    what: "no connection to another node is available".into(),
                    sqlstate: PgSqlErrorCode::ERRCODE_TOO_MANY_CONNECTIONS,
                    detail: "All connections are held by sessions that may be waiting for this transaction.".into(),
                    hint: Some("Retry the transaction. If this happens often, raise orochi.max_node_connections."),
                });
            }
        }
        Ok(())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.seat.ticket.store(0, Release);
        self.shares.waiting.fetch_sub(1, AcqRel);
    }
}

/// Has sessions give up that have waited for long while others wait for their locks. Only in a transaction.
pub fn end_deadlocks() -> Result<(), pgrx::spi::Error> {
    let late = waiting_for(LIMIT);
    if late.is_empty() {
        return Ok(());
    }
    let blocking = "SELECT blocker FROM pg_catalog.pg_stat_activity a, pg_catalog.unnest(pg_catalog.pg_blocking_pids(a.pid)) blocker
        WHERE a.wait_event_type = 'Lock' AND blocker = ANY ($1)";
    Spi::connect(|client| {
        for row in client.select(blocking, None, &[late.into()])? {
            row.get::<i32>(1)?.into_iter().for_each(give_up);
        }
        Ok(())
    })
}

/// Says that sessions wait for long.
fn check(rows: &mut Vec<HealthRow>) {
    if !matches!(map::current(), Ok(Some(_))) {
        return;
    }
    let late = waiting_for(LONG).len();
    if late == 0 {
        return rows.push(HealthRow::new(
            CHECK,
            Status::Ok,
            format!("Up to {} connections per node; no session has a long wait.", budget()),
        ));
    }
    let detail = format!(
        "{late} sessions have waited for more than {} seconds for one of {} connections to other nodes.",
        LONG.as_secs(),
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
fn waiting_for(time: Duration) -> Vec<i32> {
    let before = workers::now() - time.as_micros() as i64;
    let seats = AREA.get().filter(|shares| shares.waiting.load(Relaxed) > 0).map_or(&[][..], Shares::seats);
    let late = seats.iter().filter(|seat| seat.ticket.load(Acquire) > 0 && seat.since.load(Relaxed) < before);
    late.map(|seat| seat.session.load(Relaxed) as i32).collect()
}

/// Has a session that waits give up: others wait for its locks.
fn give_up(session: i32) {
    let seats = AREA.get().map_or(&[][..], Shares::seats);
    let its = seats.iter().filter(|seat| seat.session.load(Relaxed) == session as u32);
    its.for_each(|seat| seat.gives_up.store(true, Relaxed));
}
