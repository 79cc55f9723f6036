//! The registry of workers in shared memory.

use super::clock;
use super::services::SERVICES;
use super::slot::{Slot, State, View};
use crate::pg::server::lwlock::LwLock;
use crate::pg::server::process;
use crate::pg::server::shmem::Area;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU32, Ordering};

const ORDER: Ordering = Ordering::SeqCst;

/// Slots: the launcher and 63 databases.
pub const SLOTS: usize = 64;
/// The launcher's slot.
pub const LAUNCHER: usize = 0;
/// The slot of the detached worker, after those of the services.
pub const DETACHED: usize = SLOTS + SERVICES;
/// Sessions that can hold back the worker of a database at the same time.
const HOLDS: usize = 32;
/// The capacity of the launcher's request queue. After an overflow, it checks all databases.
const KICKS: usize = 32;

/// Guards what spans several words: error texts, and starting a worker against holding it back.
pub static LOCK: LwLock = LwLock::new(c"orochi_workers");

/// A session keeps the worker of a database from being started.
#[derive(Default)]
struct Hold {
    database: AtomicU32,
    pid: AtomicI32,
}

/// The registry of workers.
pub static AREA: Area<Registry> = Area::new(c"orochi workers");

/// The shared registry.
pub struct Registry {
    slots: [Slot; SLOTS],
    /// Their indexes follow those of the slots above.
    services: [Slot; SERVICES],
    detached: Slot,
    holds: [Hold; HOLDS],
    kicks: [AtomicU32; KICKS],
    kick_all: AtomicBool,
    kick_displaced: AtomicBool,
    /// Since when health() has missed a launcher that was never there; 0 if it has not.
    missed_since: AtomicI64,
    /// As many workers are to end as soon as they can, for databases that wait.
    wanted: AtomicU32,
    /// Databases that wait for a process.
    waiting: AtomicU32,
    /// Since when one of them has waited; 0 if none waits.
    waiting_since: AtomicI64,
    /// Worker slots are scarce, so idle workers should exit.
    pressed: AtomicBool,
}

impl Default for Registry {
    fn default() -> Self {
        Self {
            slots: std::array::from_fn(|_| Slot::default()),
            services: std::array::from_fn(|_| Slot::default()),
            detached: Slot::default(),
            holds: std::array::from_fn(|_| Hold::default()),
            kicks: std::array::from_fn(|_| AtomicU32::new(0)),
            kick_all: AtomicBool::new(false),
            kick_displaced: AtomicBool::new(false),
            missed_since: AtomicI64::new(0),
            wanted: AtomicU32::new(0),
            waiting: AtomicU32::new(0),
            waiting_since: AtomicI64::new(0),
            pressed: AtomicBool::new(false),
        }
    }
}

/// The registry, or None where the library is not preloaded.
pub fn get() -> Option<&'static Registry> {
    AREA.get()
}

impl Registry {
    /// A slot by index.
    pub fn slot(&self, index: usize) -> Option<&Slot> {
        match index {
            ..SLOTS => self.slots.get(index),
            DETACHED => Some(&self.detached),
            _ => self.services.get(index - SLOTS),
        }
    }

    /// Values of the detached worker's slot.
    pub fn detached_view(&self) -> View {
        let _lock = LOCK.shared();
        self.detached.view(DETACHED)
    }

    /// The launcher's slot.
    pub fn launcher(&self) -> &Slot {
        &self.slots[LAUNCHER]
    }

    /// Values of all slots that are in use; the launcher's always is.
    pub fn views(&self) -> Vec<View> {
        let _lock = LOCK.shared();
        let used = |(index, slot): &(usize, &Slot)| *index == LAUNCHER || slot.state() != State::Free;
        self.slots.iter().enumerate().filter(used).map(|(index, slot)| slot.view(index)).collect()
    }

    /// The slot of a database.
    fn slot_of(&self, database: u32) -> Option<&Slot> {
        self.slots[LAUNCHER + 1..].iter().find(|slot| slot.database() == database && slot.state() != State::Free)
    }

    /// True if a worker of the database runs, or will do so when it is needed.
    pub fn has_worker(&self, database: u32) -> bool {
        self.slot_of(database).is_some_and(|slot| slot.state().is_live() || slot.state() == State::Resting)
    }

    /// First free slot for a database.
    pub fn free_slot(&self) -> Option<usize> {
        (LAUNCHER + 1..SLOTS).find(|index| self.slots[*index].state() == State::Free)
    }

    /// Takes a slot for the worker of a database. Returns the start's generation, or None if a session holds the
    /// database's worker back.
    pub fn prepare(&self, index: usize, database: u32) -> Option<u32> {
        let _lock = LOCK.exclusive();
        let held = index != LAUNCHER && self.holds.iter().any(|hold| hold.database.load(ORDER) == database);
        self.slot(index).filter(|_| !held).map(|slot| slot.prepare(database, clock::now()))
    }

    /// When a launcher that has never started was first found missing.
    pub fn missed_since(&self, now: i64) -> i64 {
        match self.missed_since.compare_exchange(0, now, ORDER, ORDER) {
            Ok(_) => now,
            Err(since) => since,
        }
    }

    /// Publishes how many databases wait for a worker, since when, and whether slots are scarce.
    pub fn set_waiting(&self, waiting: Waiting) {
        self.wanted.store(waiting.wanted, ORDER);
        self.waiting.store(waiting.databases, ORDER);
        self.waiting_since.store(waiting.since, ORDER);
        self.pressed.store(waiting.pressed, ORDER);
    }

    /// How many databases wait for a process, and since when the first has.
    pub fn waiting(&self) -> (usize, i64) {
        (self.waiting.load(ORDER) as usize, self.waiting_since.load(ORDER))
    }

    /// True if a database waits for the process of a worker, which then has to end: nobody else will.
    pub fn take_wanted(&self) -> bool {
        self.wanted.try_update(ORDER, ORDER, |wanted| wanted.checked_sub(1)).is_ok()
    }

    /// Whether an idle worker should free its slot.
    pub fn is_pressed(&self) -> bool {
        self.pressed.load(ORDER)
    }

    /// Lets a worker rest until a time. Unless it `must`, the last one stays: it watches the launcher.
    pub fn rest(&self, index: usize, until: i64, must: bool) -> bool {
        let _lock = LOCK.exclusive();
        let mut others = self.slots.iter().enumerate().skip(LAUNCHER + 1).filter(|(other, _)| *other != index);
        let may = must || others.any(|(_, slot)| slot.pid() != 0 && slot.stays());
        if may {
            self.slots[index].rest_until(until);
        }
        may
    }

    /// Stores a worker's error.
    pub fn record_error(&self, index: usize, message: &str) {
        let _lock = LOCK.exclusive();
        if let Some(slot) = self.slot(index) {
            slot.set_error(message, clock::now());
        }
    }

    /// Keeps the worker of `database` from being started. None if too many sessions do so already.
    pub fn hold(&self, database: u32, pid: i32) -> Option<usize> {
        let _lock = LOCK.exclusive();
        let index = self.holds.iter().position(|hold| hold.database.load(ORDER) == 0)?;
        self.holds[index].pid.store(pid, ORDER);
        self.holds[index].database.store(database, ORDER);
        Some(index)
    }

    /// Ends a hold of process `pid`.
    pub fn release(&self, index: usize, pid: i32) {
        if let Some(hold) = self.holds.get(index)
            && hold.pid.compare_exchange(pid, 0, ORDER, ORDER).is_ok()
        {
            hold.database.store(0, ORDER);
        }
    }

    /// Ends holds whose process is gone: a FATAL error runs no destructors.
    pub fn release_orphans(&self) {
        for (index, hold) in self.holds.iter().enumerate() {
            let pid = hold.pid.load(ORDER);
            if pid != 0 && !process::is_server_process(pid) {
                self.release(index, pid);
            }
        }
    }

    /// Databases whose worker is held back.
    pub fn held(&self) -> Vec<u32> {
        self.holds.iter().map(|hold| hold.database.load(ORDER)).filter(|database| *database != 0).collect()
    }

    /// Queues a database for the launcher's next round. False if it is queued already.
    fn remember_kick(&self, database: u32) -> bool {
        if self.kicks.iter().any(|kick| kick.load(ORDER) == database) {
            return false;
        }
        let place = |kick: &AtomicU32| kick.compare_exchange(0, database, ORDER, ORDER).is_ok();
        self.kicks.iter().any(place) || !self.kick_all.swap(true, ORDER)
    }

    /// Notifies a database's worker of a change. True if the launcher has to start it.
    pub fn ask(&self, database: u32) -> bool {
        match self.slot_of(database) {
            Some(slot) if slot.state() != State::NoExtension => slot.ask(clock::now()),
            _ => self.remember_kick(database),
        }
    }

    /// Notifies all workers. The launcher starts the resting ones in its next round.
    pub fn ask_all(&self) {
        self.slots[LAUNCHER + 1..].iter().for_each(|slot| _ = slot.ask(clock::now()));
        self.kick_displaced.store(true, ORDER);
    }

    /// The database may have got the extension, or a worker may come back to it. One that runs already may have looked too early.
    pub fn ask_for_look(&self, database: u32) {
        self.remember_kick(database);
        self.ask(database);
    }

    /// Has the launcher's next round begin now.
    pub fn wake_launcher(&self) {
        process::wake(self.launcher().pid());
    }

    /// Takes the databases that are queued for a check.
    pub fn take_kicks(&self) -> Kicks {
        let databases = self.kicks.iter().map(|kick| kick.swap(0, ORDER)).filter(|database| *database != 0);
        let (all, displaced) = (self.kick_all.swap(false, ORDER), self.kick_displaced.swap(false, ORDER));
        Kicks { databases: databases.collect(), all, displaced }
    }
}

/// What the launcher asks of workers.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Waiting {
    /// Workers that are to end for others.
    pub wanted: u32,
    /// Databases that wait for a process.
    pub databases: u32,
    /// Since when the first of them has.
    pub since: i64,
    /// Other processes need worker slots.
    pub pressed: bool,
}

/// Databases that wait for the launcher's attention.
#[derive(Debug, Default, Clone)]
pub struct Kicks {
    /// One by one.
    pub databases: Vec<u32>,
    /// All of them.
    pub all: bool,
    /// Those whose resting worker lost its slot to another database.
    pub displaced: bool,
}

impl Kicks {
    /// Whether one of them may be missing from the launcher's list. Displaced databases are always in it.
    pub fn may_be_unlisted(&self) -> bool {
        self.all || !self.databases.is_empty()
    }
}
