//! Fencing: a server that may have been superseded as its node's primary answers no statement.
//!
//! Synchronous replication already keeps it from acknowledging commits. The fence adds reads, and turns endless waits into errors. The Raft worker opens it until
//! a deadline, the lease, so it closes by itself if that worker stalls. It covers every database of the server.

mod enforce;
pub(super) mod isolation;
pub(in crate::cluster) mod sessions;
pub(in crate::cluster) mod settings;

pub use enforce::{ADMITTED_APPLICATIONS, check_copy, check_plan};
pub use orochi_raft::peers;

use crate::cluster::metadata::map::{self, NodeId};
use crate::pg::error::OrochiError;
use crate::pg::server::shmem::{self, Area};
use crate::pg::server::{self, backend, process, replication};
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::commit_guard;
use peers::Peers;
use pgrx::PgSqlErrorCode;
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The longest time that a starting node without standbys waits to learn whether it has been replaced.
const PROBATION: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Nothing is known yet.
    Unset,
    /// No other server can take over.
    Open,
    /// Open until the deadline.
    Leased,
    /// The same, but only for transactions that have begun: a switchover follows.
    Draining,
    /// Closed until the deadline.
    Probation,
    /// Closed until the standby or the Raft majority confirms this primary.
    Unconfirmed,
    /// The same, but it reaches neither, so clients should not wait.
    Isolated,
    /// Another server is the primary.
    Superseded,
    /// A copy of a member's data directory.
    Detached,
}

impl Mode {
    const ALL: [Self; 9] = {
        use Mode::*;
        [Unset, Open, Leased, Draining, Probation, Unconfirmed, Isolated, Superseded, Detached]
    };
}

/// The mode in the lowest four bits. Above them, in milliseconds of the monotonic clock: its deadline, or else when it began.
static AREA: Area<AtomicU64> = Area::new(c"orochi fence");

thread_local! {
    /// The current transaction has passed the fence before.
    static IS_ADMITTED: Cell<bool> = const { Cell::new(false) };
    /// The current transaction repairs this server.
    static IS_EXEMPT: PerTransaction<bool> = PerTransaction::default();
    static IS_TREATED_AS_CLIENT: Cell<bool> = const { Cell::new(false) };
}

/// Once, in `_PG_init`, after the callback of distributed transactions: the fence is checked before other nodes commit.
pub fn register() {
    settings::define();
    shmem::register(&AREA);
    enforce::register();
    commit_guard::disconnect_when(is_isolated);
}

/// The monotonic clock, which all processes share.
pub fn now() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: writes to a local variable, and cannot fail for this clock.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut time) };
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

fn pack(mode: Mode, time: Duration) -> u64 {
    (time.as_millis() as u64) << 4 | mode as u64
}

fn unpack(word: u64) -> (Mode, Duration) {
    (Mode::ALL[(word & 15) as usize], Duration::from_millis(word >> 4))
}

/// For the Raft worker.
pub fn set(mode: Mode, deadline: Option<Duration>) {
    if let Some(word) = AREA.get()
        && (deadline.is_some() || unpack(word.load(Ordering::SeqCst)).0 != mode)
    {
        word.store(pack(mode, deadline.unwrap_or_else(now)), Ordering::SeqCst);
    }
}

fn load() -> (Mode, Duration) {
    let Some(word) = AREA.get() else { return (Mode::Open, Duration::ZERO) };
    if word.load(Ordering::Relaxed) == 0 {
        let initial = match Peers::read().filter(|_| !server::binary_upgrade() && replication::has_postmaster()) {
            None => pack(Mode::Open, now()),
            Some(peers) if peers.is_replicated() => pack(Mode::Unconfirmed, now()),
            Some(_) => pack(Mode::Probation, now() + PROBATION),
        };
        // The worker may have been faster.
        let _ = word.compare_exchange(0, initial, Ordering::SeqCst, Ordering::Relaxed);
    }
    unpack(word.load(Ordering::SeqCst))
}

/// Why the current transaction cannot proceed, and until when waiting is worthwhile. Raises nothing.
fn closure() -> Option<(Mode, Duration)> {
    let (mode, time) = load();
    let is_open = match mode {
        Mode::Open => true,
        Mode::Leased => now() < time,
        Mode::Draining => IS_ADMITTED.get() && now() < time,
        Mode::Probation => now() >= time,
        _ => false,
    };
    if is_open || PerTransaction::get(&IS_EXEMPT) || server::in_recovery() || !settings::FENCING.get() {
        return None;
    }
    let is_final = matches!(mode, Mode::Isolated | Mode::Superseded | Mode::Detached);
    Some((mode, if is_final { time } else { time + 2 * settings::failover_timeout() }))
}

/// Whether statements must wait or fail at this moment. A standby is not fenced. Raises nothing.
#[inline]
pub fn is_closed() -> bool {
    if map::is_absent() {
        return false;
    }
    let is_closed = closure().is_some();
    IS_ADMITTED.set(IS_ADMITTED.get() || !is_closed);
    is_closed
}

/// Async-signal-safe.
fn is_isolated() -> bool {
    AREA.get().is_some_and(|word| unpack(word.load(Ordering::SeqCst)).0 == Mode::Isolated)
}

/// Whether this session should stop waiting for other nodes. Raises nothing.
pub fn is_isolated_client() -> bool {
    is_isolated() && is_client() && closure().is_some()
}

/// Returns a test of whether this primary has lost its lease, which any thread may call.
pub fn watch() -> impl Fn() -> bool + Send {
    let word = AREA.get().filter(|_| settings::FENCING.get());
    move || match word.map(|word| unpack(word.load(Ordering::SeqCst))) {
        Some((Mode::Leased | Mode::Draining, deadline)) => now() >= deadline,
        other => matches!(other, Some((Mode::Unconfirmed | Mode::Isolated | Mode::Superseded | Mode::Detached, _))),
    }
}

/// Waits while the fence may still open, then fails. Background workers wait without limit, so that jobs and pipelines pause.
pub fn check() -> Result<(), OrochiError> {
    while let Some((mode, until)) = closure() {
        if now() < until {
            process::wait(POLL_INTERVAL);
        } else if is_client() {
            return Err(error(mode));
        } else {
            process::wait(20 * POLL_INTERVAL);
        }
    }
    IS_ADMITTED.set(true);
    Ok(())
}

/// Lets this background worker report on a fenced server, instead of pausing it.
pub fn treat_as_client() {
    IS_TREATED_AS_CLIENT.set(true);
}

fn is_client() -> bool {
    IS_TREATED_AS_CLIENT.get() || backend::is_client_backend()
}

/// Lets the current transaction through.
pub fn exempt_transaction() {
    PerTransaction::set(&IS_EXEMPT, true);
}

/// Why this server is fenced, and the repair.
pub fn reason() -> Option<(&'static str, &'static str)> {
    closure().filter(|(mode, _)| *mode != Mode::Probation).map(|(mode, _)| explain(mode))
}

const MESSAGE: &str = "this server is not confirmed as the primary of its node";

fn explain(mode: Mode) -> (&'static str, &'static str) {
    match mode {
        Mode::Superseded => (
            "Another server is the primary.",
            "Connect to that server. To make this one its standby, run orochi_ctl prestart before starting it.",
        ),
        Mode::Detached => (
            "It is a copy of the node, was promoted by hand, or has been replaced.",
            "Connect to another server. If the node's primary is lost, call orochi.resume_node() here.",
        ),
        _ => (
            "Neither its standby nor a majority of the voters has confirmed it, or a switchover is in progress.",
            "Connect to another server, or restore the connection to the other machines. Sessions with application_name \"orochi admin\" can call orochi.health().",
        ),
    }
}

fn error(mode: Mode) -> OrochiError {
    let (detail, hint) = explain(mode);
    let sqlstate = match mode {
        Mode::Detached => PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        _ => PgSqlErrorCode::ERRCODE_CANNOT_CONNECT_NOW,
    };
    OrochiError::OperationFailed { what: MESSAGE.into(), sqlstate, detail: detail.into(), hint: Some(hint) }
}

/// Whether an unreachable node may come back by failover. Reads a file.
pub fn has_standby(node: NodeId) -> bool {
    Peers::read().is_some_and(|peers| peers.standbys_of(node).next().is_some())
}
