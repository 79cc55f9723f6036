//! The Raft worker, one process per member. Its main thread interacts with PostgreSQL, and a second thread runs Raft.

use super::configuration::drift;
use super::directory::Directory;
use super::link::Link;
use super::message::Departure;
use super::resume;
use crate::cluster::failover::executor::Executor;
use crate::cluster::failover::fence::peers::Peers;
use crate::cluster::failover::fence::{self, Mode};
use crate::cluster::failover::slots;
use crate::cluster::sys::client::host_cache::{self, Resolver};
use crate::cluster::sys::client::libpq;
use crate::cluster::transaction;
use crate::pg::error::Failure;
use crate::pg::pg_sys;
use crate::pg::server::worker::{self, WorkMemory};
use crate::pg::server::{process, threads};
use crate::workers::services::{self, Service, ServiceSlot};
use orochi_raft::failover::Exchange;
use orochi_raft::runtime::lock;
use orochi_raft::server::{Server, TICK};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The worker's name in `orochi.workers()`.
pub const NAME: &str = "cluster";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A persistent failure is logged this often.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Makes the worker known. Once, in `_PG_init`.
pub fn register() {
    services::register(Service {
        name: NAME,
        process: "orochi cluster",
        function: "orochi_cluster_main",
        wanted: || Directory::default().is_in_use(),
    });
    if Directory::default().is_in_use() {
        services::run_in_recovery(NAME);
    }
}

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_cluster_main(argument: pg_sys::Datum) {
    let Some(seat) = services::enter(argument.value() as u64) else { return };
    worker::begin(None);
    services::start_heartbeat();
    threads::skip_destructors_at_exit();
    let (directory, memory) = (Directory::default(), WorkMemory::new());
    let mut result = libpq::load().map_err(|error| io::Error::other(error.to_string()));
    while result.is_ok() && directory.is_in_use() {
        if directory.check_startable().is_ok() {
            result = run_member(&seat, &directory, &memory);
        } else {
            // Waits for resume_node(). Another server may be accepting writes to the same local tables.
            let must_close = directory.is_retired() || Peers::read().is_some_and(|peers| peers.is_replicated());
            fence::set(if must_close { Mode::Detached } else { Mode::Open }, None);
            host_cache::clear();
            if !seat.turn(POLL_INTERVAL) && directory.is_in_use() {
                return;
            }
        }
    }
    match result {
        Ok(()) => fence::set(Mode::Open, None),
        Err(error) => {
            let failure = Failure::new(PgSqlErrorCode::ERRCODE_IO_ERROR, error.to_string());
            seat.record("Raft worker", failure);
        }
    }
}

/// Carries out the Raft thread's instructions until the member has left the cluster.
fn run_member(seat: &ServiceSlot, directory: &Directory, memory: &WorkMemory) -> io::Result<()> {
    directory.prepare()?;
    let resolver =
        Resolver::start(|| Peers::read().unwrap_or_default().members.into_iter().map(|peer| peer.host).collect())?;
    let mut executor = Executor::new(directory.identity()?)?;
    let exchange = Arc::new(Mutex::new(Exchange { observation: executor.observe(), ..Exchange::default() }));
    let shared = exchange.clone();
    let thread = process::spawn_thread("orochi cluster", move || serve(shared))?;
    let mut logged_at: Option<Instant> = None;
    let mut attempt = |step: &mut dyn FnMut()| {
        if let Err(failure) = memory.guarded(step)
            && logged_at.is_none_or(|at| at.elapsed() > LOG_INTERVAL)
        {
            logged_at = Some(Instant::now());
            seat.record("configuring replication", failure);
        }
    };
    let mut settings = drift::Monitor::default();
    let started = Instant::now();
    while !thread.is_finished() {
        attempt(&mut || settings.refresh(&exchange));
        let instructions = lock(&exchange).instructions.clone();
        if let Some(instructions) = &instructions {
            attempt(&mut || executor.execute(instructions));
            attempt(&mut || executor.disconnect_blocked_clients());
            attempt(&mut || slots::maintain(instructions));
            attempt(&mut || executor.maintain_settings(instructions));
            attempt(&mut || executor.archive.maintain(instructions));
            attempt(&mut || executor.repair(instructions));
            crate::cluster::session::set_lacks_majority(instructions.lacks_majority);
            attempt(&mut transaction::supervise);
        }
        attempt(&mut fence::sessions::complete_smart_shutdown);
        let observation = executor.observe();
        attempt(&mut || executor.save_acknowledged_position());
        lock(&exchange).observation = observation;
        let is_busy = instructions.map_or(started.elapsed() < LOG_INTERVAL, |it| !it.standbys.is_empty());
        if !seat.turn(if is_busy { TICK } else { POLL_INTERVAL }) {
            return Err(io::Error::other("shutdown was requested"));
        }
    }
    drop(resolver);
    match thread.join().unwrap_or_else(|_| Err(io::Error::other("the Raft thread panicked")))? {
        Departure::Retired => directory.retire(),
        Departure::Removed => {
            attempt(&mut || executor.release());
            resume::note_departure()?;
            directory.remove()
        }
    }
}

/// Takes part in the cluster until this server is removed from it.
fn serve(exchange: Arc<Mutex<Exchange>>) -> io::Result<Departure> {
    let directory = Directory::default();
    let identity = directory.identity()?;
    let member = identity.member;
    let server = Server {
        identity: identity.clone(),
        release: env!("CARGO_PKG_VERSION"),
        log: directory.log()?,
        socket: directory.socket(),
        publish: Arc::new(move |state| directory.publish(state, member)),
        connect: Arc::new(move |address| Box::new(Link::new(address.clone(), &identity))),
        exchange,
    };
    server.run()
}
