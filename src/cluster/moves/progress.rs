//! The state of this server's mover, in shared memory.

use crate::pg::server::shmem::Area;
use crate::pg::server::{self, process};
use std::sync::atomic::{AtomicI32, AtomicU64, AtomicUsize, Ordering::SeqCst};

pub static AREA: Area<Progress> = Area::new(c"orochi shard mover");

#[derive(Default)]
pub struct Progress {
    /// 0 without a mover.
    pid: AtomicI32,
    move_id: AtomicU64,
    phase: AtomicUsize,
    rows: AtomicU64,
}

#[derive(Clone, Copy)]
pub enum Phase {
    Preparing,
    Copying,
    Indexing,
    CatchingUp,
    AwaitingConsumers,
    Switching,
    Committing,
    Retrying,
}

const PHASE_NAMES: [&str; 8] =
    ["preparing", "copying", "indexing", "catching up", "waiting for consumers", "switching", "committing", "retrying"];

fn update(change: impl FnOnce(&Progress)) {
    if let Some(progress) = AREA.get() {
        change(progress);
    }
}

/// Makes this process the mover until it exits. False if there is one.
pub fn claim() -> bool {
    let is_claimed =
        AREA.get().is_some_and(|progress| progress.pid.compare_exchange(0, server::my_pid(), SeqCst, SeqCst).is_ok());
    if is_claimed {
        process::at_exit_once(|| {
            begin(0);
            update(|progress| progress.pid.store(0, SeqCst));
        });
    }
    is_claimed
}

pub fn mover() -> Option<i32> {
    Some(AREA.get()?.pid.load(SeqCst)).filter(|pid| *pid != 0)
}

pub fn begin(move_id: u64) {
    update(|progress| {
        progress.move_id.store(move_id, SeqCst);
        progress.rows.store(0, SeqCst);
    });
    enter(Phase::Preparing);
}

pub fn enter(phase: Phase) {
    update(|progress| progress.phase.store(phase as usize, SeqCst));
}

/// Shows a phase while `body` runs.
pub fn during<R>(phase: Phase, body: impl FnOnce() -> R) -> R {
    let before = AREA.get().map_or(0, |progress| progress.phase.swap(phase as usize, SeqCst));
    let result = body();
    update(|progress| progress.phase.store(before, SeqCst));
    result
}

pub fn add_rows(rows: u64) {
    update(|progress| progress.rows.store(progress.rows.load(SeqCst) + rows, SeqCst));
}

fn of(move_id: u64) -> Option<&'static Progress> {
    AREA.get().filter(|progress| progress.move_id.load(SeqCst) == move_id)
}

/// The phase of a move and the rows copied, if the mover is working on it.
pub fn report(move_id: u64) -> Option<(&'static str, u64)> {
    let progress = of(move_id)?;
    Some((PHASE_NAMES.get(progress.phase.load(SeqCst))?, progress.rows.load(SeqCst)))
}

pub fn is_interruptible(move_id: u64) -> bool {
    of(move_id).is_some_and(|progress| progress.phase.load(SeqCst) < Phase::Switching as usize)
}
