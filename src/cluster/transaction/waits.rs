//! Shared memory through which sessions publish their remote waits, and the deadlock detector notifies its victims.

use crate::cluster::metadata::map::NodeId;
use crate::pg::error::OrochiError;
use crate::pg::server::shmem::Area;
use crate::pg::server::{self, process};
use crate::workers;
use pgrx::PgSqlErrorCode;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};

/// The number of tracked connections. Deadlocks of further ones are not detected.
const SLOTS: usize = 4_096;

/// How long a stall counts as recent, in microseconds. Sessions report it each second.
const RECENT: i64 = 5_000_000;

/// A process of another node that works for a session.
#[derive(Default)]
struct Slot {
    /// The session, 0 if there is none.
    session: AtomicU32,
    node: AtomicU32,
    process: AtomicU32,
    /// The session was chosen as a deadlock victim.
    is_victim: AtomicBool,
}

/// Which processes of other nodes work for sessions.
pub static AREA: Area<Links> = Area::new(c"orochi links");

/// The shared table.
pub struct Links {
    slots: [Slot; SLOTS],
    /// When a session last reported a stall, in microseconds of the workers' clock.
    stalled_at: AtomicI64,
}

impl Default for Links {
    fn default() -> Self {
        Self { slots: std::array::from_fn(|_| Slot::default()), stalled_at: AtomicI64::new(0) }
    }
}

fn me() -> u32 {
    server::my_pid() as u32
}

fn slots() -> std::slice::Iter<'static, Slot> {
    AREA.get().map_or(&[][..], |links| &links.slots).iter()
}

/// Reports that this session has been waiting for another node.
pub fn note_stall() {
    if let Some(links) = AREA.get() {
        links.stalled_at.store(workers::now(), Ordering::Relaxed);
    }
}

/// Whether any session has recently reported a stall.
pub fn has_stalled() -> bool {
    let at = AREA.get().map_or(0, |links| links.stalled_at.load(Ordering::Relaxed));
    at != 0 && workers::now().saturating_sub(at) < RECENT
}

fn own_slots() -> impl Iterator<Item = &'static Slot> {
    slots().filter(|slot| slot.session.load(Ordering::Acquire) == me())
}

/// Publishes a connection, until `forget` is called or the process exits.
pub fn add(node: NodeId, process: i32) {
    process::at_exit_once(|| own_slots().for_each(clear));
    let claim = |slot: &&Slot| slot.session.compare_exchange(0, me(), Ordering::AcqRel, Ordering::Relaxed).is_ok();
    if let Some(slot) = slots().find(claim) {
        slot.node.store(node, Ordering::Relaxed);
        slot.process.store(process as u32, Ordering::Release);
    }
}

/// The connection is closed.
pub fn forget(node: NodeId, process: i32) {
    let matches = |slot: &&Slot| {
        slot.node.load(Ordering::Relaxed) == node && slot.process.load(Ordering::Acquire) == process as u32
    };
    if let Some(slot) = own_slots().find(matches) {
        clear(slot);
    }
}

fn clear(slot: &'static Slot) {
    slot.process.store(0, Ordering::Relaxed);
    slot.is_victim.store(false, Ordering::Relaxed);
    slot.session.store(0, Ordering::Release);
}

/// All connections of this server's sessions: session, node, process there.
pub fn all() -> Vec<(u32, NodeId, u32)> {
    let read = |slot: &Slot| {
        let process = slot.process.load(Ordering::Acquire); // First: it publishes the other fields.
        (slot.session.load(Ordering::Acquire), slot.node.load(Ordering::Relaxed), process)
    };
    slots().map(read).filter(|(session, _, process)| *session != 0 && *process != 0).collect()
}

/// Marks a session as a deadlock victim, before it is cancelled.
pub fn mark(session: i32) {
    let of_session = slots().filter(|slot| slot.session.load(Ordering::Acquire) == session as u32);
    of_session.for_each(|slot| slot.is_victim.store(true, Ordering::Release));
}

/// Returns and clears this session's victim mark.
pub fn take_mark() -> bool {
    own_slots().fold(false, |found, slot| slot.is_victim.swap(false, Ordering::AcqRel) | found)
}

/// Raises the deadlock error if this session was cancelled as a victim.
pub fn check() {
    if server::is_interrupted() && take_mark() {
        server::clear_cancel();
        OrochiError::OperationFailed {
            what: "deadlock detected".into(),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_DEADLOCK_DETECTED,
            detail: "The wait cycle spans multiple nodes.".into(),
            hint: Some("Retry the transaction."),
        }
        .raise();
    }
}
