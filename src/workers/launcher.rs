//! The launcher: one process per server that starts maintenance workers in the databases that need one.
//!
//! It is connected to no database, so it cannot see where the extension is. It starts a worker in each database;
//! a worker that does not find the extension says so and ends, and so does one that has nothing to do while others wait.

use super::plan::{Action, Planner, Situation};
use super::process::{self, PERIOD};
use super::registry::{self, LAUNCHER, Registry};
use super::slot::{State, View};
use super::watcher::Watcher;
use super::{Argument, clock, detached, maintenance, services, xid_history};
use crate::pg::server::worker::{self, WorkMemory, WorkerSpec};
use crate::pg::server::{self, database};
use crate::workers::settings;
use std::time::{Duration, Instant};

/// Entry function, as the postmaster looks it up.
const FUNCTION: &str = "orochi_launcher_main";
/// A killed launcher is back well within 10 seconds of its last sign of life.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// How often `pg_database` is read without a request.
const LISTING_PERIOD: Duration = Duration::from_secs(10);
/// The retry delay when no worker slot was free.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
/// The log says that databases wait for a process when the first has waited this long, and once an hour as long as that lasts.
const LONG_WAIT: Duration = Duration::from_secs(60);
const REPORT_PERIOD: Duration = Duration::from_secs(3600);

/// Has the postmaster start the launcher. Only while preloading.
pub fn register() {
    WorkerSpec { kind: "orochi launcher", function: FUNCTION, argument: 0 }
        .start_with_server(RESTART_AFTER, services::for_recovery().is_some());
}

/// The process. Returning would end it for good, so it never does: SIGTERM and errors end it by raising.
pub fn run() {
    let Some(registry) = registry::get() else { return };
    let Some(generation) = registry.prepare(LAUNCHER, 0) else { return };
    let Some(slot) = process::enter(registry, LAUNCHER, generation) else { return };
    crate::monitor::health::standby_limit::announce();
    worker::begin(None);
    process::start_heartbeat();
    let memory = WorkMemory::new();
    let mut launcher = Launcher::new(registry);
    loop {
        if let Err(failure) = memory.guarded(|| launcher.round()) {
            process::record(registry, LAUNCHER, "orochi launcher", failure);
            launcher.listed_at = None;
        }
        process::turn(slot, PERIOD);
    }
}

struct Launcher {
    registry: &'static Registry,
    planner: Planner,
    watcher: Watcher,
    databases: Vec<u32>,
    listed_at: Option<Instant>,
    refused_at: Option<Instant>,
    reported_at: Option<Instant>,
    clock_correction: i64,
    reloaded_at: i64,
}

impl Launcher {
    fn new(registry: &'static Registry) -> Self {
        Self {
            registry,
            planner: Planner::default(),
            watcher: Watcher::default(),
            databases: Vec::new(),
            listed_at: None,
            refused_at: None,
            reported_at: None,
            clock_correction: clock::correction(),
            reloaded_at: server::config_files::loaded_at(),
        }
    }

    fn round(&mut self) {
        self.registry.release_orphans();
        self.watcher.round(self.registry, |view| view.slot != LAUNCHER);
        if server::in_recovery() {
            return services::for_recovery().into_iter().for_each(services::ensure);
        }
        services::round(self.registry);
        self.follow_server();
        let kicks = self.registry.take_kicks();
        self.planner.note(&kicks, clock::now());
        if kicks.may_be_unlisted() || self.listed_at.is_none_or(|at| at.elapsed() >= LISTING_PERIOD) {
            self.list_databases();
        }
        let (slots, held) = (self.registry.views(), self.registry.held());
        let situation = Situation {
            now: clock::now(),
            databases: &self.databases,
            slots: &slots,
            held: &held,
            processes: usize::try_from(server::max_worker_processes()).unwrap_or(0),
            others: worker::in_transaction(|| others(&slots)),
        };
        xid_history::note(server::next_transaction_id(), settings::old_snapshot_warn());
        let (actions, waiting) = self.planner.plan(&situation);
        self.registry.set_waiting(waiting);
        self.report(waiting.since);
        for action in actions {
            match action {
                Action::Free { slot } => self.free(slot),
                Action::Stop { slot } => self.stop(slot),
                Action::Start { database, slot } => self.start(database, slot),
            }
        }
        detached::start_next(self.registry, &self.databases);
    }

    /// Wakes all databases after a reload or a change of the wall clock, because their jobs may now be due at other times.
    fn follow_server(&mut self) {
        let (correction, reloaded_at) = (clock::correction(), server::config_files::loaded_at());
        if (correction - self.clock_correction).abs() > clock::micros(2 * PERIOD) || reloaded_at != self.reloaded_at {
            (self.clock_correction, self.reloaded_at) = (correction, reloaded_at);
            self.registry.ask_all();
        }
    }

    /// Says in the log that a database has waited for a process since some time.
    fn report(&mut self, since: i64) {
        let waited = clock::between(since, clock::now());
        if since != 0 && waited >= LONG_WAIT && self.reported_at.is_none_or(|at| at.elapsed() >= REPORT_PERIOD) {
            self.reported_at = Some(Instant::now());
            pgrx::log!(
                "a database has waited for an orochi maintenance worker for {} s: max_worker_processes is too small",
                waited.as_secs()
            );
        }
    }

    fn list_databases(&mut self) {
        let databases = worker::in_transaction(database::list);
        self.databases = databases.iter().filter(|db| db.connectable).map(|db| db.oid.to_u32()).collect();
        self.listed_at = Some(Instant::now());
    }

    fn free(&self, index: usize) {
        if let Some(slot) = self.registry.slot(index) {
            slot.free();
        }
    }

    fn stop(&self, index: usize) {
        if let Some(slot) = self.registry.slot(index) {
            slot.request_stop();
            server::process::wake(slot.pid());
        }
    }

    fn start(&mut self, database: u32, slot: Option<usize>) {
        if self.refused_at.is_some_and(|at| at.elapsed() < REFUSAL_PAUSE) {
            return;
        }
        let Some(index) = slot.or_else(|| self.registry.free_slot()).or_else(|| self.displace()) else { return };
        let before = self.registry.slot(index).map(|slot| slot.view(index));
        let Some(generation) = self.registry.prepare(index, database) else { return };
        let argument = Argument { slot: index, generation }.pack();
        let spec = WorkerSpec { kind: maintenance::KIND, function: maintenance::FUNCTION, argument };
        if spec.start_now() {
            self.refused_at = None;
        } else if let Some(slot) = self.registry.slot(index) {
            // Somebody was faster. The database goes on waiting.
            self.refused_at = Some(Instant::now());
            match before.filter(|view| view.database == database) {
                Some(view) => slot.put_back(&view),
                None => slot.free(),
            }
        }
    }

    /// Takes the slot of the resting worker that is wanted last.
    fn displace(&mut self) -> Option<usize> {
        let views = self.registry.views();
        let resting = views.iter().filter(|view| view.state == State::Resting);
        let last = resting.max_by_key(|view| view.wake_at)?;
        self.planner.displace(last);
        self.registry.slot(last.slot)?.free();
        Some(last.slot)
    }
}

/// Worker processes of the server that are neither the launcher nor maintenance workers.
fn others(slots: &[View]) -> usize {
    let ours = |pid: &i32| slots.iter().any(|view| view.pid == *pid);
    server::process::background_workers().iter().filter(|pid| !ours(pid)).count()
}
