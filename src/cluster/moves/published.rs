//! Moves of published shards, whose changes continue in the target's stream.

use super::progress::{self, Phase};
use crate::cluster::ddl::conversion::linked_tables;
use crate::cluster::ddl::replication::{consumers, known_tables, subscriptions};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::metadata::stream;
use crate::pg::error::OrochiError;
use crate::pg::logical::publication;
use crate::pg::pg_sys::Oid;
use pgrx::PgSqlErrorCode;
use std::collections::BTreeSet;

/// Fails unless logical replication can follow the move, and waits for the source's consumers.
pub fn hand_over(tables: &[Oid], targets: &[NodeId]) -> Result<(), OrochiError> {
    check_departure(tables)?;
    let Some(map) = map::current()?.filter(|_| tables.iter().copied().any(publication::is_published)) else {
        return Ok(());
    };
    let targets = BTreeSet::from_iter(targets.iter().copied().filter(|target| *target != map.me));
    if stream::cluster().is_none() {
        return targets.into_iter().try_for_each(|target| consumers::forbid(&map, [map.me, target]));
    }
    for target in targets {
        consumers::check_route(&map, map.me, target)?;
        known_tables::check(&map, map.me, target, tables)?;
        // A later initial copy from the source would lack the moved rows.
        known_tables::check(&map, target, map.me, tables)?;
    }
    progress::during(Phase::AwaitingConsumers, || consumers::await_confirmation(&map, map.me))
}

/// The checks that do not depend on the targets.
pub fn check_departure(tables: &[Oid]) -> Result<(), OrochiError> {
    subscriptions::check_departure(tables)?;
    let local = tables.iter().find(|table| Distribution::of(**table).is_none() && publication::is_published(**table));
    let Some((map, table)) = map::current()?.zip(local) else { return Ok(()) };
    let Some(slot) = consumers::slots(&map, map.me)?.pop() else { return Ok(()) };
    let detail =
        format!("It is published, and the consumer of slot \"{}\" would miss its changes on other nodes.", slot.name);
    let hint = "Make it a single-shard table first, and subscribe to it on every node. List unrelated slots in orochi.ignored_slots.";
    Err(linked_tables::refusal(*table, detail, hint))
}

/// [`hand_over`] before anything is copied. A stopped consumer fails the move, which would otherwise block DDL for hours.
pub fn check(tables: &[Oid], targets: &[NodeId]) -> Result<(), OrochiError> {
    hand_over(tables, targets).map_err(|mut error| {
        if let OrochiError::OperationFailed { sqlstate: code @ PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, .. } =
            &mut error
        {
            *code = PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE;
        }
        error
    })
}
