//! A short-lived worker that fetches the statistics that differ from their owners', once per `autovacuum_naptime`.

use crate::cluster::metadata::map::{self, ClusterMap, NodeId, Version};
use crate::cluster::transport::{failover, node_query};
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server::shmem::Area;
use crate::pg::server::worker::{self, WorkMemory, WorkerSpec};
use crate::pg::server::{self, database, process};
use crate::pg::spi;
use crate::workers;
use const_format::formatcp;
use pgrx::pg_guard;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::SeqCst};
use std::time::Duration;

/// The next run continues with what is left.
const MAX_RUNTIME: Duration = Duration::from_secs(60);
/// Covers the tables whose rows are `$1`. It omits the sampled values, which are costly to print and rarely change alone.
const FINGERPRINTS: &str = formatcp!(
    "SELECT json_object_agg(c.oid::regclass::text, md5(ROW(relpages, reltuples, ARRAY(
        SELECT ROW(stanullfrac, stawidth, stadistinct, stanumbers1, stanumbers2, stanumbers3)
        FROM pg_statistic WHERE starelid = c.oid ORDER BY staattnum, stainherit))::text))::text
    FROM {CLUSTER_TABLES} l JOIN pg_class c ON c.oid = l.objoid WHERE l.rows_are = $1"
);

#[derive(Default)]
pub struct Schedule {
    /// By the workers' clock; 0 until the worker is needed.
    last_start: AtomicI64,
    is_running: AtomicBool,
}

pub static AREA: Area<Schedule> = Area::new(c"orochi statistics copier");

fn other_owners(map: &ClusterMap) -> BTreeSet<NodeId> {
    map.groups.values().filter(|shards| shards.len() == 1).flatten().copied().filter(|node| *node != map.me).collect()
}

/// Starts the worker if it is due. For background workers, between transactions.
pub fn supervise(map: &ClusterMap) {
    let Some(shared) = AREA.get().filter(|_| map.cluster_version >= Version::V2 && !server::in_recovery()) else {
        return;
    };
    let (now, interval) = (workers::now(), worker::autovacuum_interval().as_micros() as i64);
    let last =
        shared.last_start.try_update(SeqCst, SeqCst, |last| (last == 0 || last + interval <= now).then_some(now));
    if last.is_ok_and(|last| last != 0) && !shared.is_running.load(SeqCst) && !other_owners(map).is_empty() {
        let name = CString::new(map.database.as_str()).unwrap_or_default();
        let argument = worker::in_transaction(|| database::find(&name).unwrap_or_default()).to_u32().into();
        WorkerSpec { kind: "orochi statistics copier", function: "orochi_statistics_main", argument }.start_now();
    }
}

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_statistics_main(argument: Datum) {
    if AREA.get().is_none_or(|shared| shared.is_running.swap(true, SeqCst)) {
        return;
    }
    process::at_exit_once(|| AREA.get().into_iter().for_each(|shared| shared.is_running.store(false, SeqCst)));
    worker::begin(Some(Oid::from(argument.value() as u32)));
    worker::set(&[(c"jit", c"off")]);
    worker::terminate_after(MAX_RUNTIME);
    let (memory, Ok(Some(map))) = (WorkMemory::new(), worker::in_transaction(map::current)) else { return };
    for node in other_owners(&map) {
        let copy = |name: &String| {
            memory.guarded(|| server::transaction(|| super::copy(&map, name, node, &[map.me]).or_raise()))
        };
        let outcome = failover::without_waiting(|| {
            memory.guarded(|| server::transaction(|| outdated(node)))?.iter().try_for_each(copy)
        });
        if let Err(failure) = outcome {
            pgrx::log!("could not fetch statistics from node {node}: {}", failure.message);
        }
    }
}

fn outdated(owner: NodeId) -> Vec<String> {
    let parse = |json: String| serde_json::from_str::<BTreeMap<String, String>>(&json).ok();
    server::with_portable_settings(|| {
        let own = spi::one(FINGERPRINTS, &["elsewhere".into()]).and_then(parse)?;
        let current = node_query::scalar(owner, FINGERPRINTS, &["here"]).or_raise().and_then(parse)?;
        Some(
            current
                .into_iter()
                .filter(|(name, fingerprint)| own.get(name) != Some(fingerprint))
                .map(|(name, _)| name)
                .collect(),
        )
    })
    .unwrap_or_default()
}
