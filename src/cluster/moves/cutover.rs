//! The distributed transaction of a move. The source coordinates it, so the source's commit is the decision.
//!
//! [`crate::cluster::metadata::placement::cutover`] is the side of the statements that meet it.

use super::locking::{Scope, quiet_wait};
use super::progress::{self, Phase};
use super::request::Request;
use super::{now, restart, settings};
use crate::cluster::ddl::AllNodes;
use crate::cluster::metadata::map::moves::Move;
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::transaction::ddl_lock;
use crate::cluster::transport::rpc::Rpc;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::memory::ScratchContext;
use crate::pg::server::worker;
use crate::pg::transaction::subtransaction;
use std::time::{Duration, Instant};

/// After a round of replay that was this short, the one in the cutover will be, too.
const CAUGHT_UP: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// A move whose rows have been copied.
pub trait Operation {
    fn scope(&self) -> Scope;

    /// Replays the changes that have committed.
    fn catch_up(&mut self) -> Result<(), OrochiError>;

    /// Waits for the consumers of rows that leave this node.
    fn hand_over(&self) -> Result<(), OrochiError> {
        Ok(())
    }

    /// Calls `lock` for the scope, replays the rest, and replaces the originals with the copies. May be rolled back and repeated.
    fn switch(&self, lock: impl FnOnce() -> Result<(), OrochiError>) -> Result<(), OrochiError>;
}

pub fn node_ids(map: &ClusterMap) -> Vec<NodeId> {
    map.nodes.iter().map(|node| node.id).collect()
}

/// Excludes DDL, and waits until all nodes know of the move.
pub fn begin() -> Result<AllNodes, OrochiError> {
    settings::limit_lock_waits(Duration::ZERO);
    ddl_lock::acquire_for_move()?;
    let nodes = AllNodes::connect()?.ok_or_else(|| restart("This server has left the cluster."))?;
    Request::Begin { version: nodes.map.version }.broadcast(&node_ids(&nodes.map))?;
    Ok(nodes)
}

/// Does everything else but commit. Returns when statements began to wait.
pub fn run(running: &Move, map: &ClusterMap, mut operation: impl Operation) -> Result<Instant, OrochiError> {
    let (nodes, scope) = (node_ids(map), operation.scope());
    let mut backoff = settings::lock_timeout().min(MAX_BACKOFF);
    loop {
        let _scratch = ScratchContext::enter();
        progress::enter(Phase::CatchingUp);
        worker::reload_settings();
        // A lagging consumer or a long transaction would make the cutover block others in vain.
        let is_quiet = within(quiet_wait(), || operation.hand_over())
            && within(quiet_wait(), || Request::AwaitTransactions(scope.clone()).broadcast(&nodes));
        catch_up(&mut operation)?;
        if map::current()?.is_none_or(|map| map.moves.running() != Some(running)) || running.is_overdue(now()) {
            return Err(restart("The move was still waiting for transactions that use its tables."));
        }
        if is_quiet {
            progress::enter(Phase::Switching);
            let paused_at = Instant::now();
            if within(settings::lock_timeout(), || operation.switch(|| lock(running, &nodes, &scope))) {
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
fn catch_up(operation: &mut impl Operation) -> Result<(), OrochiError> {
    let mut previous = Duration::MAX;
    loop {
        let start = Instant::now();
        operation.catch_up()?;
        let elapsed = start.elapsed();
        if elapsed < CAUGHT_UP || elapsed >= std::mem::replace(&mut previous, elapsed) {
            return Ok(());
        }
    }
}

fn lock(running: &Move, nodes: &[NodeId], scope: &Scope) -> Result<(), OrochiError> {
    Request::CloseGate(scope.clone()).broadcast(nodes)?;
    Request::Drain { scope: scope.clone(), within: settings::lock_timeout() }.broadcast(nodes)?;
    // Only a transaction that has bypassed the gate can be in the way now, and it may be waiting for this one.
    settings::limit_lock_waits(settings::lock_timeout() / 4);
    Request::Lock { scope: scope.clone(), token: running.token() }.broadcast(nodes)
}
