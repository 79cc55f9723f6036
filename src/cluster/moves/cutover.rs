//! The distributed transaction that moves a shard. The source coordinates it, so the source's commit is the decision.
//!
//! [`crate::cluster::placement::cutover`] is the side of the statements that meet it.

use super::locking::quiet_wait;
use super::progress::{self, Phase};
use super::published;
use super::request::Request;
use super::transfer::Transfer;
use super::{catalog, now, restart, settings};
use crate::cluster::map::moves::Move;
use crate::cluster::map::{self, NodeId};
use crate::cluster::tables::AllNodes;
use crate::cluster::tables::sequences::placement;
use crate::cluster::transaction::ddl_lock;
use crate::pg::catalog::unsharded;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::server::worker;
use crate::pg::transaction::subtransaction;
use std::time::{Duration, Instant};

/// After a round of replay that was this short, the one in the cutover will be, too.
const CAUGHT_UP: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Does everything but commit. Returns when statements began to wait.
pub fn run(running: &Move) -> Result<Instant, OrochiError> {
    settings::limit_lock_waits(Duration::ZERO);
    ddl_lock::acquire_for_move()?;
    let map = AllNodes::connect()?.ok_or_else(|| restart("This server has left the cluster."))?.map;
    let nodes: Vec<_> = map.nodes.iter().map(|node| node.id).collect();
    Request::Begin { version: map.version }.broadcast(&nodes)?;
    let begun =
        catalog::shards(running)?.into_iter().map(|(table, shard)| Transfer::begin(table, shard, running.target));
    let mut transfers = begun.collect::<Result<Vec<_>, _>>()?;
    let counters = placement::counters_of_group(&map, &running.group);
    let move_counters = |()| placement::move_counters(&map, &counters, running.target);
    let mut backoff = settings::lock_timeout().min(MAX_BACKOFF);
    loop {
        let _scratch = ScratchContext::enter();
        progress::enter(Phase::CatchingUp);
        worker::reload_settings();
        // A lagging consumer or a long transaction would make the cutover block others in vain.
        let is_quiet = within(quiet_wait(), || published::hand_over(running))
            && within(quiet_wait(), || Request::AwaitTransactions { group: running.group.clone() }.broadcast(&nodes));
        catch_up(&mut transfers)?;
        if map::current()?.is_none_or(|map| map.moves.running() != Some(running)) || running.is_overdue(now()) {
            return Err(restart("The move was still waiting for transactions that use its tables."));
        }
        if is_quiet {
            progress::enter(Phase::Switching);
            let paused_at = Instant::now();
            if within(settings::lock_timeout(), || switch(running, &nodes, transfers.clone()).map(move_counters)) {
                progress::enter(Phase::Committing);
                return Ok(paused_at);
            }
            progress::enter(Phase::CatchingUp);
            super::sleep(backoff);
            backoff = MAX_BACKOFF.min(2 * backoff);
        }
    }
}

/// Runs `step` in a subtransaction. False if that was rolled back after a lock timeout.
fn within(limit: Duration, step: impl FnOnce() -> Result<(), OrochiError>) -> bool {
    let outcome = subtransaction::attempt(|| {
        settings::limit_lock_waits(limit);
        step().or_raise();
        settings::limit_lock_waits(Duration::ZERO);
    });
    match outcome {
        Err(failure) if !subtransaction::is_locked(&failure) => failure.raise_as("the cutover failed".into()),
        outcome => outcome.is_ok(),
    }
}

/// Replays until a round is short, or no shorter than the one before.
fn catch_up(transfers: &mut [Transfer]) -> Result<(), OrochiError> {
    let mut previous = Duration::MAX;
    loop {
        let start = Instant::now();
        transfers.iter_mut().try_for_each(Transfer::catch_up)?;
        let elapsed = start.elapsed();
        if elapsed < CAUGHT_UP || elapsed >= std::mem::replace(&mut previous, elapsed) {
            return Ok(());
        }
    }
}

fn switch(running: &Move, nodes: &[NodeId], transfers: Vec<Transfer>) -> Result<(), OrochiError> {
    let group = || running.group.clone();
    Request::CloseGate { group: group() }.broadcast(nodes)?;
    Request::Drain { group: group(), within: settings::lock_timeout() }.broadcast(nodes)?;
    // Only a transaction that has bypassed the gate can be in the way now, and it may be waiting for this one.
    settings::limit_lock_waits(settings::lock_timeout() / 4);
    Request::Lock { group: group(), token: running.token() }.broadcast(nodes)?;
    transfers.into_iter().try_for_each(|transfer| transfer.switch(running.shard))?;
    if catalog::tables(&running.group).into_iter().any(unsharded::is) {
        for node in [running.target, running.source] {
            Request::PlaceUnsharded { group: group(), is_here: node == running.target }.run(node)?;
        }
    }
    // Last, when even the writers that name a shard directly are locked out.
    published::hand_over(running)
}
