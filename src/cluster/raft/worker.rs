//! The Raft worker, one process per member. Its main thread interacts with PostgreSQL, and a second thread runs Raft.

use super::directory::{Directory, Identity};
use super::failover::{Exchange, executor::Executor};
use super::link::Link;
use super::member::{Member, Pace, TICK};
use super::message::{Departure, LIMIT, Message, frame};
use super::network::{Channel, Channels};
use super::resume;
use super::runtime::lock;
use super::types::Address;
use crate::cluster::fence::{self, Mode, peers::Peers};
use crate::cluster::transaction;
use crate::pg::client::libpq;
use crate::pg::server::worker::{self, Failure, WorkMemory};
use crate::pg::server::{process, threads};
use crate::workers::services::{self, Seat, Service};
use pgrx::{PgSqlErrorCode, pg_guard, pg_sys};
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};

/// What `orochi.workers()` calls it.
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
    threads::end_without_waiting();
    let (directory, memory) = (Directory::default(), WorkMemory::new());
    let mut result = libpq::load().map_err(|error| io::Error::other(error.to_string()));
    while result.is_ok() && directory.is_in_use() {
        if directory.check_startable().is_ok() {
            result = run_member(&seat, &directory, &memory);
        } else {
            // Waits for resume_node(). Another server may be accepting writes to the same local tables.
            let must_close = directory.is_retired() || Peers::read().is_some_and(|peers| peers.is_replicated());
            fence::set(if must_close { Mode::Detached } else { Mode::Open }, None);
            if !seat.turn(POLL_INTERVAL) && directory.is_in_use() {
                return;
            }
        }
    }
    match result {
        Ok(()) => fence::set(Mode::Open, None),
        Err(error) => {
            let failure =
                Failure { sqlstate: PgSqlErrorCode::ERRCODE_IO_ERROR, message: error.to_string(), detail: None };
            seat.record("Raft worker", failure);
        }
    }
}

/// Carries out the Raft thread's instructions until the member has left the cluster.
fn run_member(seat: &Seat, directory: &Directory, memory: &WorkMemory) -> io::Result<()> {
    directory.prepare()?;
    let mut executor = Executor::new(directory.identity()?);
    let exchange = Arc::new(Mutex::new(Exchange { observation: executor.observe(), instructions: None }));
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
    let started = Instant::now();
    while !thread.is_finished() {
        let instructions = lock(&exchange).instructions.clone();
        if let Some(instructions) = &instructions {
            attempt(&mut || executor.execute(instructions));
            attempt(&mut || executor.maintain_slots(instructions));
            attempt(&mut transaction::supervise);
        }
        let observation = executor.observe();
        lock(&exchange).observation = observation;
        let is_busy = instructions.map_or(started.elapsed() < LOG_INTERVAL, |it| !it.standbys.is_empty());
        if !seat.turn(if is_busy { TICK } else { POLL_INTERVAL }) {
            return Err(io::Error::other("shutdown was requested"));
        }
    }
    match thread.join().unwrap_or_else(|_| Err(io::Error::other("the Raft thread panicked")))? {
        Departure::Retired => directory.retire(),
        Departure::Removed => {
            attempt(&mut || executor.release());
            resume::note_departure()?;
            directory.remove()
        }
    }
}

/// Opens connections of PostgreSQL.
#[derive(Clone)]
struct Links(Arc<Identity>);

impl Channels for Links {
    type Channel = Link;

    fn open(&self, address: &Address) -> Link {
        Link::new(address.clone(), &self.0)
    }
}

impl Channel for Link {
    async fn exchange(&self, message: Vec<u8>) -> io::Result<Vec<u8>> {
        Link::exchange(self, message).await
    }
}

/// Takes part in the cluster until this server was removed from it.
fn serve(exchange: Arc<Mutex<Exchange>>) -> io::Result<Departure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let directory = Directory::default();
    let result = runtime.block_on(async {
        let links = Links(Arc::new(directory.identity()?));
        let member = Member::start(&directory, links, exchange, Pace::default()).await?;
        let listener = listen(&directory)?;
        let sessions = tokio::spawn(accept(listener, member.clone()));
        let result = member.run().await;
        sessions.abort();
        result
    });
    // Threads may wait for a member that does not answer.
    runtime.shutdown_background();
    result
}

fn listen(directory: &Directory) -> io::Result<UnixListener> {
    let path = directory.socket();
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(&path)?;
    // Nobody else can enter the directory; this is for who changes that.
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    Ok(listener)
}

async fn accept(listener: UnixListener, member: Member<Links>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(talk(stream, member.clone()))),
            // There are too many open files; some will be closed.
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Answers one session until it ends.
async fn talk(mut stream: UnixStream, member: Member<Links>) -> io::Result<()> {
    loop {
        let length = stream.read_u32().await? as usize;
        if length > LIMIT {
            return Err(ErrorKind::InvalidData.into());
        }
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).await?;
        let message: Message = serde_json::from_slice(&bytes)?;
        let reply = member.answer(message).await;
        stream.write_all(&frame(&reply)?).await?;
    }
}
