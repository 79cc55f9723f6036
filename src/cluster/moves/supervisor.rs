//! The maintenance job that starts and interrupts this node's mover, and runs the background rebalancer.

use super::launch;
use super::rebalance;
use super::{capture, now, progress, propose, settings};
use crate::audit;
use crate::cluster::membership::state::moves::Change;
use crate::cluster::metadata::map::moves::{Ending, MoveResult};
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::cluster::metadata::placement::cutover::has_committed;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::subtransaction;
use crate::pg::{server, spi};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use serde_json::json;
use std::cell::Cell;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);
const STALL_LIMIT: Duration = Duration::from_secs(120);

thread_local! {
    /// The map version at which this node had nothing left of any move.
    static CLEAN_AT: Cell<Option<u64>> = const { Cell::new(None) };
    /// The move whose cutover had committed at the previous run.
    static UNREPORTED: Cell<Option<u64>> = const { Cell::new(None) };
    static REBALANCED_AT: Cell<Instant> = Cell::new(Instant::now());
}

pub fn register() {
    jobs::register(JobSpec { name: "shard moves", interval: || INTERVAL, stall_limit: STALL_LIMIT, run });
}

fn run(context: &JobContext) -> Result<JobReport, JobError> {
    let may_have_work = !map::is_absent() || CLEAN_AT.get().is_none();
    if may_have_work && !server::in_recovery() {
        context.attempt("supervising shard moves", || {
            let Ok(map) = map::current() else { return };
            // This worker also resolves prepared transactions, so it must not wait for their locks.
            match subtransaction::probe(|| supervise(&map.unwrap_or_default()).or_raise()) {
                Err(failure) if !subtransaction::is_locked(&failure) => {
                    failure.raise_as("could not supervise shard moves".into())
                }
                _ => {}
            }
        });
        super::audit::record_finished_moves(context);
    }
    Ok(JobReport::default())
}

fn supervise(map: &ClusterMap) -> Result<(), OrochiError> {
    // A split captures changes on all nodes.
    let is_capturing = map.moves.running().is_some_and(|running| running.is_split() && running.source != map.me);
    if !is_capturing && CLEAN_AT.get() != Some(map.version) && progress::mover().is_none() {
        match map.moves.queue.iter().any(|queued| queued.source == map.me) || capture::has_leftovers() {
            true => launch::start()?,
            false => CLEAN_AT.set(Some(map.version)),
        }
    }
    let Some(running) = map.moves.running() else { return rebalance_if_due(map) };
    if (running.is_cancelled || running.is_overdue(now())) && progress::is_interruptible(running.id) {
        spi::run_with("SELECT pg_catalog.pg_cancel_backend($1)", &[progress::mover().into()]);
    }
    // The source may have crashed after the commit.
    if running.source != map.me && has_committed(running) && UNREPORTED.replace(Some(running.id)) == Some(running.id) {
        let ending = Ending { at: now(), result: MoveResult::Done { rows: None, pause_ms: None } };
        propose(Change::Finish { id: running.id, epoch: 0, ending })?;
    }
    Ok(())
}

/// A move needs all nodes, so it is enough that the first one plans.
fn rebalance_if_due(map: &ClusterMap) -> Result<(), OrochiError> {
    let is_due = settings::rebalance_interval().is_some_and(|interval| REBALANCED_AT.get().elapsed() >= interval);
    if !is_due || map.nodes.len() < 2 || map.others().any(|node| node.id < map.me) {
        return Ok(());
    }
    REBALANCED_AT.set(Instant::now());
    server::as_user(launch::cluster_user(), || {
        let moves = rebalance::plan_in_background(map)?;
        if !moves.is_empty() {
            audit::immediate("rebalance_shards", |operation| {
                operation.details(json!({"wait": false}));
                rebalance::enqueue(moves).or_raise()
            });
        }
        Ok(())
    })
}
