//! Online shard moves and the rebalancer (docs/guides/rebalancing.md).
//!
//! - [`sql`]: the functions that queue moves in Raft. [`rebalance`]: measures shards for the [`planner`] and the [`joint_planner`], which are free of PostgreSQL.
//! - [`supervisor`]: each node's job, which starts the [`mover`] on the source of a move. [`progress`]: what they share.
//! - [`transfer`]: copies a shard, and replays what [`capture`] has logged. [`cold`]: chunks in the object store. [`cutover`]: the switch, with [`locking`] on each node.
//! - The kinds of move: [`shard_move`] to another node, and [`resharding`] into new shards, with [`routing`] by hash.
//! - [`request`]: what nodes ask of each other. [`staging`], [`replay`]: the target's side. [`catalog`]: what a shard consists of.
//! - [`unsharded`]: single-shard tables that have no shard. [`published`]: logical replication.
//! - [`relocation`]: sends rows to their nodes when a table's distribution changes.

mod audit;
pub mod capture;
pub mod catalog;
mod cold;
mod cold_transfer;
mod cutover;
mod joint_planner;
mod launch;
mod locking;
mod measurement;
mod mover;
mod planner;
mod progress;
mod published;
mod rebalance;
pub mod relocation;
mod replay;
mod request;
mod resharding;
mod routing;
mod settings;
mod shard_move;
mod sql;
mod staging;
mod supervisor;
mod transfer;
mod unsharded;

use super::membership::state::moves::Change;
use super::membership::state::{Command, Outcome};
use super::membership::{self, client};
use crate::pg::error::OrochiError;
use crate::pg::server::{backend, process};
use pgrx::PgSqlErrorCode;
use std::time::{Duration, Instant};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Once, in `_PG_init`.
pub fn register() {
    settings::define();
    crate::pg::server::shmem::register(&progress::AREA);
    supervisor::register();
}

fn propose(change: Change) -> Result<(), OrochiError> {
    match client::propose(Command::Moves(change), PROPOSAL_TIMEOUT)? {
        Outcome::Done => Ok(()),
        outcome => Err(membership::changes::refused(outcome)),
    }
}

fn now() -> i64 {
    backend::clock_timestamp()
}

/// An error after which the move starts over.
fn restart(detail: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: "shard move interrupted".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        detail: detail.into(),
        hint: None,
    }
}

/// Sleeps even if the latch is set.
fn sleep(duration: Duration) {
    let start = Instant::now();
    while let Some(left) = duration.checked_sub(start.elapsed()) {
        process::wait(left.max(Duration::from_millis(1)));
    }
}
