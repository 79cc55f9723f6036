//! Moves of published shards, whose changes continue in the target's stream.

use super::catalog;
use super::progress::{self, Phase};
use crate::cluster::map;
use crate::cluster::map::moves::Move;
use crate::cluster::stream;
use crate::cluster::tables::replication::{consumers, known_tables, subscriptions};
use crate::pg::error::OrochiError;
use crate::pg::logical::publication;
use pgrx::PgSqlErrorCode;

/// Fails unless logical replication can follow the move, and waits for the source's consumers.
pub fn hand_over(running: &Move) -> Result<(), OrochiError> {
    let tables = catalog::tables(&running.group);
    subscriptions::check_departure(&tables)?;
    let Some(map) = map::current()?.filter(|_| tables.iter().copied().any(publication::is_published)) else {
        return Ok(());
    };
    if stream::cluster().is_none() {
        return consumers::forbid(&map, [running.source, running.target]);
    }
    consumers::check_route(&map, running.source, running.target)?;
    known_tables::check(&map, running.source, running.target, &tables)?;
    // A later initial copy from the source would lack the moved rows.
    known_tables::check(&map, running.target, running.source, &tables)?;
    progress::during(Phase::AwaitingConsumers, || consumers::await_confirmation(&map, running.source))
}

/// The same before anything is copied. A stopped consumer fails the move, which would otherwise block DDL for hours.
pub fn check(running: &Move) -> Result<(), OrochiError> {
    hand_over(running).map_err(|mut error| {
        if let OrochiError::OperationFailed { sqlstate: code @ PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, .. } =
            &mut error
        {
            *code = PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE;
        }
        error
    })
}
