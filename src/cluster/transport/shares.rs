//! Accounting of connection shares in shared memory. `budget` queues sessions for them.

use super::capacity::Capacity;
use super::turn::Turn;
use crate::cluster::metadata::{map, settings};
use crate::pg::server::shmem::Area;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering::*};
use std::time::Duration;

/// Further sessions are not counted.
pub const MAX_SESSIONS: usize = 4_096;

/// A session that has a share, or waits for one.
#[derive(Default)]
pub struct SessionSlot {
    pub session: AtomicU32,
    /// 1 while it has connections, 2 with side links for nested statements, else 0.
    pub shares: AtomicU32,
    /// In a transaction that uses other nodes.
    pub is_busy: AtomicBool,
    /// Its position in the queue, or 0; and when it joined, in microseconds of the workers' clock.
    pub ticket: AtomicU64,
    pub since: AtomicI64,
    /// Others wait for its locks.
    pub is_canceled: AtomicBool,
    pub is_urgent: AtomicBool,
}

/// The shares of this server's sessions.
pub struct Shares {
    pub taken: AtomicU32,
    pub waiting: AtomicU32,
    pub urgent: AtomicU32,
    /// The last result of [`budget`].
    pub limit: AtomicU32,
    pub capacity: Capacity,
    /// No later slot has ever been used.
    pub used: AtomicUsize,
    pub slots: [SessionSlot; MAX_SESSIONS],
}

impl Default for Shares {
    fn default() -> Self {
        let slots = std::array::from_fn(|_| SessionSlot::default());
        let (taken, waiting, urgent, limit, capacity, used) = Default::default();
        Self { taken, waiting, urgent, limit, capacity, used, slots }
    }
}

pub static AREA: Area<Shares> = Area::new(c"orochi node connections");

thread_local! {
    pub static OWN_SLOT: Cell<Option<&'static SessionSlot>> = const { Cell::new(None) };
    pub static TURN: Cell<Option<Turn>> = const { Cell::new(None) };
}

/// How many connections there may be to a node.
pub fn budget() -> u32 {
    match settings::max_node_connections() {
        0 => AREA.get().map_or(1, |shares| shares.capacity.per_node()),
        set => set,
    }
}

/// Records what a node has reported in a handshake.
pub fn note_spare_slots(node: map::NodeId, slots: u32) {
    AREA.get().inspect(|shares| shares.capacity.record(node, slots));
}

/// Extends the session's turn by this much work.
pub fn charge(work: Duration) {
    TURN.set(TURN.get().map(|turn| turn.with_more_work(work)));
}

/// Counts the session's side links as a second share. It does not wait, because a participant is suspended; later sessions do.
pub fn take_side_share() {
    if let Some((shares, slot)) = AREA.get().zip(OWN_SLOT.get()).filter(|(_, slot)| slot.shares.load(Relaxed) == 1) {
        slot.shares.store(2, Relaxed);
        shares.taken.fetch_add(1, AcqRel);
    }
}

pub fn has_side_share() -> bool {
    OWN_SLOT.get().is_some_and(|slot| slot.shares.load(Relaxed) == 2)
}
