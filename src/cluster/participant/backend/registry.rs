//! The participants of this server in shared memory, and whom each one serves.

use crate::cluster::participant::protocol::Incarnation;
use crate::pg::server::shmem::Area;
use crate::pg::server::{self, process};
use std::cell::Cell;
use std::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, AtomicUsize, Ordering::SeqCst};

/// Further participants outlive their coordinator until TCP notices.
const SLOTS: usize = 8_192;

#[derive(Default)]
struct Slot {
    pid: AtomicI32,
    /// The coordinator; 0 while the slot is incomplete.
    node: AtomicU32,
    epoch: AtomicU64,
    /// The coordinator's answer to the last callback.
    answer: AtomicU64,
}

pub struct Participants {
    /// No later slot has ever been used.
    used: AtomicUsize,
    slots: [Slot; SLOTS],
}

impl Default for Participants {
    fn default() -> Self {
        Self { used: AtomicUsize::new(0), slots: std::array::from_fn(|_| Slot::default()) }
    }
}

pub static AREA: Area<Participants> = Area::new(c"orochi participants");

thread_local! {
    static OWN_SLOT: Cell<Option<&'static Slot>> = const { Cell::new(None) };
}

fn slots() -> impl Iterator<Item = &'static Slot> {
    AREA.get().into_iter().flat_map(|all| &all.slots[..all.used.load(SeqCst)])
}

pub fn count() -> usize {
    slots().filter(|slot| slot.pid.load(SeqCst) != 0).count()
}

pub fn enter(coordinator: Incarnation) {
    let Some(all) = AREA.get() else { return };
    process::at_exit_once(leave);
    let claim = |slot: &Slot| slot.pid.compare_exchange(0, server::my_pid(), SeqCst, SeqCst).is_ok();
    if let Some(index) = all.slots.iter().position(claim) {
        let slot = &all.slots[index];
        slot.epoch.store(coordinator.epoch, SeqCst);
        slot.node.store(coordinator.node, SeqCst);
        all.used.fetch_max(index + 1, SeqCst);
        OWN_SLOT.set(Some(slot));
    }
}

fn leave() {
    if let Some(slot) = OWN_SLOT.take() {
        slot.node.store(0, SeqCst);
        slot.pid.store(0, SeqCst);
    }
}

/// `None` if this participant has no slot.
pub fn answer() -> Option<u64> {
    OWN_SLOT.get().map(|slot| slot.answer.load(SeqCst))
}

pub fn set_answer(pid: i32, answer: u64) {
    if let Some(slot) = slots().find(|slot| slot.pid.load(SeqCst) == pid) {
        slot.answer.store(answer, SeqCst);
        process::wake(pid);
    }
}

/// Terminates the participants of coordinators that have failed over. A frozen one would keep their locks forever.
pub fn terminate_superseded() {
    for slot in slots() {
        let pid = slot.pid.load(SeqCst);
        if super::is_superseded(slot.node.load(SeqCst), slot.epoch.load(SeqCst)) && slot.pid.load(SeqCst) == pid {
            process::terminate(pid);
        }
    }
}
