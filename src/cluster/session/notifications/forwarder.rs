//! The worker that delivers the outbox. It starts on demand, and exits when idle.
//!
//! Ids are not in commit order across sessions, so it deletes delivered rows instead of keeping a position.

use super::subscribers::Subscription;
use super::{Channels, Notification, listeners, outbox};
use crate::cluster::metadata::map::{self, ClusterMap, NodeId, Version};
use crate::cluster::metadata::settings::Scope;
use crate::cluster::session;
use crate::cluster::transport::{self, failover};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::server::shmem::Area;
use crate::pg::server::worker::{self, WorkMemory, WorkerSpec};
use crate::pg::server::{self, database, process};
use crate::pg::spi;
use crate::pg::transaction::commit_guard;
use crate::workers;
use pgrx::pg_guard;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ffi::CString;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64};
use std::time::{Duration, Instant};

/// Bounds the memory of one round to about 64 MB of payloads.
const ROWS_PER_ROUND: i64 = 128;
const IDLE_TIME: Duration = Duration::from_secs(60);
/// Between attempts to start the worker. A node that fails is skipped for this long, and for three times what the attempt took.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

const READ: &str =
    "SELECT id, notifications FROM orochi_internal.notification_outbox WHERE node = $1 ORDER BY id LIMIT $2";
const DELETE: &str = "DELETE FROM orochi_internal.notification_outbox WHERE node = $1 AND id = ANY ($2)";
/// Whether the outbox is as large as PostgreSQL's own queue may get. Before version 17, that limit is fixed.
const IS_FULL: &str = "SELECT pg_catalog.pg_total_relation_size('orochi_internal.notification_outbox')
    >= 8192 * coalesce(pg_catalog.current_setting('max_notify_queue_pages', true)::int8, 1048576)";
const FORGET_REMOVED: &str =
    "WITH receipts AS (DELETE FROM orochi_internal.notification_receipt WHERE node <> ALL ($1))
    DELETE FROM orochi_internal.notification_outbox WHERE node <> ALL ($1)";

pub struct Forwarder {
    pid: AtomicI32,
    /// The outbox may have rows that the worker has not seen.
    is_due: AtomicBool,
    /// By the workers' clock.
    next_start: AtomicI64,
    lacks_slot: AtomicBool,
    is_full: AtomicBool,
    last_id: AtomicI64,
}

impl Default for Forwarder {
    fn default() -> Self {
        let (pid, next_start, lacks_slot, is_full, last_id) = Default::default();
        Self { pid, is_due: Path::new(map::FILE).exists().into(), next_start, lacks_slot, is_full, last_id }
    }
}

pub static AREA: Area<Forwarder> = Area::new(c"orochi notifier");

/// An id for an outbox row. It follows the WAL position, so it keeps increasing after a crash or failover.
pub fn next_id() -> i64 {
    // SAFETY: reads shared memory. Only a primary writes to the outbox.
    let position = (unsafe { pg_sys::GetXLogInsertRecPtr() } << 8).cast_signed();
    AREA.get().map_or(position, |shared| {
        shared.last_id.fetch_max(position, SeqCst);
        shared.last_id.fetch_add(1, SeqCst)
    })
}

/// Fails if the outbox takes no more rows.
pub fn require_space() -> Result<(), OrochiError> {
    if !AREA.get().is_some_and(|shared| shared.is_full.load(SeqCst)) {
        return Ok(());
    }
    Err(OrochiError::OperationFailed {
        what: "too many notifications are waiting for an unreachable node".into(),
        sqlstate: pgrx::PgSqlErrorCode::ERRCODE_PROGRAM_LIMIT_EXCEEDED,
        detail: "They are kept until it returns, because its listeners may still be connected.".into(),
        hint: Some("Repair or remove the node. Check orochi.cluster_health()."),
    })
}

/// After a commit that wrote to the outbox. Raises nothing.
pub fn wake() {
    let Some(shared) = AREA.get() else { return };
    shared.is_due.store(true, SeqCst);
    match shared.pid.load(SeqCst) {
        0 => start(shared, database::current),
        pid => process::wake(pid),
    }
}

/// Starts the worker if work was left over. For background workers, between transactions.
pub fn supervise(map: &ClusterMap) {
    let Some(shared) = AREA.get().filter(|_| map.cluster_version >= Version::V2 && map.nodes.len() > 1) else { return };
    if server::in_recovery() {
        shared.is_due.store(true, SeqCst);
    } else if shared.pid.load(SeqCst) == 0 && (shared.is_due.load(SeqCst) || listeners::is_announcement_due(map)) {
        let name = CString::new(map.database.as_str()).unwrap_or_default();
        start(shared, || worker::in_transaction(|| database::find(&name).unwrap_or_default()));
    }
}

fn start(shared: &Forwarder, database: impl FnOnce() -> Oid) {
    let now = workers::now();
    let postpone = |next| (next <= now).then_some(now + RETRY_INTERVAL.as_micros() as i64);
    if shared.next_start.try_update(SeqCst, SeqCst, postpone).is_ok() {
        let argument = database().to_u32().into();
        let is_started = WorkerSpec { kind: "orochi notifier", function: "orochi_notifier_main", argument }.start_now();
        if !shared.lacks_slot.swap(!is_started, SeqCst) && !is_started {
            pgrx::log!("notifications for other nodes are delayed, because max_worker_processes leaves no free slot");
        }
    }
}

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_notifier_main(argument: Datum) {
    let claim = |shared: &&Forwarder| shared.pid.compare_exchange(0, server::my_pid(), SeqCst, SeqCst).is_ok();
    let Some(shared) = AREA.get().filter(claim) else { return };
    process::at_exit_once(|| {
        // The worker was terminated, so another one has to finish its work.
        if let Some(shared) = AREA.get().filter(|shared| shared.pid.load(SeqCst) == server::my_pid()) {
            listeners::request_announcement();
            shared.is_due.store(true, SeqCst);
            shared.pid.store(0, SeqCst);
        }
    });
    worker::begin(Some(Oid::from(argument.value() as u32)));
    let (memory, mut state) = (WorkMemory::new(), State::default());
    loop {
        worker::reload_settings();
        shared.is_due.store(false, SeqCst);
        let Some(map) = worker::in_transaction(|| session::cluster_for(Scope::Cluster)) else { break };
        let has_more = failover::without_waiting(|| state.round(&map, &memory));
        worker::report_statistics();
        if has_more || shared.is_due.load(SeqCst) {
            continue;
        }
        if state.retry_at.is_empty() && state.delivered_at.is_none_or(|at| at.elapsed() > IDLE_TIME) {
            break;
        }
        process::wait_or_exit(if state.retry_at.is_empty() { IDLE_TIME } else { RETRY_INTERVAL }, 0);
    }
    shared.is_full.store(false, SeqCst);
    shared.pid.store(0, SeqCst);
}

#[derive(Default)]
struct State {
    /// The nodes of the last round.
    nodes: Vec<i32>,
    /// Those that still have to be told this node's channels.
    unannounced: BTreeSet<NodeId>,
    /// Those whose last attempt failed.
    retry_at: BTreeMap<NodeId, Instant>,
    delivered_at: Option<Instant>,
}

impl State {
    /// Serves each node once. True if rows may be left that can be sent at once.
    fn round(&mut self, map: &ClusterMap, memory: &WorkMemory) -> bool {
        let nodes: Vec<_> = map.others().map(|node| node.id.cast_signed()).collect();
        if self.nodes != nodes {
            let forget = || spi::run_with(FORGET_REMOVED, &[nodes.clone().into()]);
            if memory.guarded(|| server::transaction(forget)).is_ok() {
                self.nodes = nodes;
            }
            self.retry_at.retain(|node, _| map.node(*node).is_some());
        }
        if listeners::is_announcement_due(map) {
            listeners::set_announced(map.version);
            self.unannounced = map.others().map(|node| node.id).collect();
        }
        let mut has_more = false;
        for node in map.others().map(|node| node.id) {
            let began = Instant::now();
            if self.retry_at.get(&node).is_some_and(|at| began < *at) {
                continue;
            }
            let mut serve = || {
                if self.unannounced.contains(&node) {
                    listeners::announce(map, node, listeners::channels())?;
                    self.unannounced.remove(&node);
                }
                forward(map.me, node)
            };
            match memory.guarded(|| server::transaction(|| serve().or_raise())) {
                Ok(rows) => {
                    self.retry_at.remove(&node);
                    self.delivered_at = if rows > 0 { Some(began) } else { self.delivered_at };
                    has_more |= rows as i64 == ROWS_PER_ROUND;
                }
                Err(failure) => {
                    if self.retry_at.insert(node, Instant::now() + RETRY_INTERVAL + 3 * began.elapsed()).is_none() {
                        pgrx::log!("could not forward notifications to node {node}: {}", failure.message);
                    }
                }
            }
        }
        self.limit_backlog(memory);
        has_more
    }

    /// Stops senders while the notifications for unreachable nodes take too much space.
    fn limit_backlog(&self, memory: &WorkMemory) {
        let measure = || server::transaction(|| server::with_system_names(|| spi::one(IS_FULL, &[])));
        let is_full = !self.retry_at.is_empty() && matches!(memory.guarded(measure), Ok(Some(true)));
        AREA.get().inspect(|shared| shared.is_full.store(is_full, SeqCst));
    }
}

type Row = (i64, Vec<Notification>);

/// Delivers and deletes a node's oldest rows, and returns their number.
fn forward(me: NodeId, node: NodeId) -> Result<usize, OrochiError> {
    let rows = read(node);
    let Some(&(oldest, _)) = rows.first() else { return Ok(0) };
    outbox::await_participants();
    let mut rest = &rows[..];
    while !rest.is_empty() {
        // PostgreSQL would merge equal notifications of different transactions if one transaction issued them.
        let mut seen = HashSet::new();
        let distinct = rest.iter().take_while(|(_, row)| row.iter().all(|it| seen.insert(it))).count();
        let (batch, later) = rest.split_at(distinct.max(1));
        deliver(me, node, oldest, batch)?;
        rest = later;
    }
    let ids: Vec<i64> = rows.iter().map(|(id, _)| *id).collect();
    spi::run_with(DELETE, &[node.cast_signed().into(), ids.into()]);
    // The next round lets the node drop its receipts for these rows.
    commit_guard::force_synchronous();
    Ok(rows.len())
}

fn read(node: NodeId) -> Vec<Row> {
    spi::rows(READ, &[node.cast_signed().into(), ROWS_PER_ROUND.into()], |row| {
        Some((row.value(1), serde_json::from_str(&row.value::<String>(2)).unwrap_or_default()))
    })
}

fn deliver(me: NodeId, node: NodeId, oldest: i64, batch: &[Row]) -> Result<(), OrochiError> {
    let subscription = Subscription::of(node);
    let parameters = [me.to_string(), oldest.to_string(), serde_json::to_string(batch).unwrap_or_default()];
    let reply = transport::to_autocommit(node)?.query_reading(
        "SELECT orochi_internal.receive_notifications($1, $2, $3)",
        &parameters.map(|text| CString::new(text).ok()),
    )?;
    let mut channels = None;
    while let Some(answer) = reply.next()? {
        channels = channels.or_else(|| (answer.rows() > 0).then(|| answer.value(0, 0))??.to_str().ok()?.parse().ok());
    }
    subscription.replace(channels.map_or(Channels::ALL, Channels));
    Ok(())
}
