//! The consumers of each node's stream, as far as its logical replication slots show them.
//!
//! Rows may go to another stream only if that has as many consumers, if no initial copy is running, and if the consumers of
//! the old stream have confirmed all changes. Otherwise they would miss changes, or apply them out of order.

use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::{settings, stream};
use crate::pg::catalog::relations::sql_name;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::pg_sys::Oid;
use crate::pg::server::replication::{self, Lsn};
use crate::pg::server::{self, process};
use pgrx::{PgSqlErrorCode, pg_extern};
use serde::Deserialize;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns a [`Slot`] for each usable logical slot of the database.
pub const QUERY: &str = "SELECT json_build_object('name', slot_name, 'is_active', active, 'confirmed', confirmed_flush_lsn - '0/0',
        'is_copying', confirmed_flush_lsn IS NULL OR slot_name ~ '^pg_[0-9]+_sync_[0-9]+_[0-9]+$')::text
    FROM pg_replication_slots WHERE database = current_database() AND wal_status IS DISTINCT FROM 'lost' ORDER BY slot_name";

#[derive(Deserialize)]
pub struct Slot {
    pub name: String,
    is_active: bool,
    confirmed: Option<Lsn>,
    /// It is being created, or belongs to the initial copy of a table.
    pub is_copying: bool,
}

pub fn slots(map: &ClusterMap, node: NodeId) -> Result<Vec<Slot>, OrochiError> {
    let mut slots: Vec<Slot> = super::ask(map, node, QUERY)?;
    slots.retain(|slot| !settings::is_ignored_slot(&slot.name));
    Ok(slots)
}

/// Their names, for a message.
pub fn list(slots: &[Slot]) -> String {
    if slots.is_empty() {
        "none".into()
    } else {
        Vec::from_iter(slots.iter().map(|slot| slot.name.as_str())).join(", ")
    }
}

fn refusal(sqlstate: PgSqlErrorCode, detail: String, hint: &'static str) -> OrochiError {
    OrochiError::OperationFailed {
        what: "cannot move published rows to another node".into(),
        sqlstate,
        detail,
        hint: Some(hint),
    }
}

/// Fails if one of the nodes has consumers. At cluster version 1, they would receive moved rows as inserts.
pub fn forbid(map: &ClusterMap, nodes: [NodeId; 2]) -> Result<(), OrochiError> {
    for node in nodes {
        if let Some(slot) = slots(map, node)?.first() {
            let detail =
                format!("Slot \"{}\" on node {node} cannot follow them before all nodes are upgraded.", slot.name);
            let hint = "Finish the upgrade, or list unrelated slots in orochi.ignored_slots.";
            return Err(refusal(PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, hint));
        }
    }
    Ok(())
}

/// Fails unless the consumers of `source` can follow its rows to `target`.
pub fn check_route(map: &ClusterMap, source: NodeId, target: NodeId) -> Result<(), OrochiError> {
    let (old, new) = (slots(map, source)?, slots(map, target)?);
    for (node, slots) in [(source, &old), (target, &new)] {
        if let Some(slot) = slots.iter().find(|slot| slot.is_copying) {
            let detail =
                format!("Slot \"{}\" on node {node} belongs to an initial copy that has not finished.", slot.name);
            return Err(refusal(
                PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                detail,
                "Retry when the subscriber has copied all tables.",
            ));
        }
    }
    // A consumer of the target alone has never received the rows.
    if new.len() < old.len() || new.iter().filter(|slot| slot.is_active).count() > old.len() {
        let detail = format!(
            "Each consumer needs a logical replication slot on both nodes, but node {source} has {} and node {target} has {}.",
            list(&old),
            list(&new)
        );
        let hint = "Subscribe to every node, or list unrelated slots in orochi.ignored_slots.";
        return Err(refusal(PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, hint));
    }
    Ok(())
}

/// For the initial copy of this node's rows of a table: fails unless its consumer can get the others too.
///
/// The subscriptions to the nodes are created one after another, so it waits for up to `orochi.consumer_timeout`.
pub fn require_on_all_streams(map: &ClusterMap, table: Oid) -> Result<(), OrochiError> {
    let lasting = |node| slots(map, node).map(|all| Vec::from_iter(all.into_iter().filter(|slot| !slot.is_copying)));
    let own = lasting(map.me)?;
    let deadline = Instant::now() + settings::consumer_timeout();
    for node in stream::nodes_of(map, table).into_iter().filter(|node| *node != map.me) {
        loop {
            let _scratch = ScratchContext::enter();
            let other = lasting(node)?;
            if other.len() >= own.len().max(1) {
                break;
            }
            if own.is_empty() || Instant::now() > deadline {
                return Err(OrochiError::OperationFailed {
                    what: format!(
                        "cannot copy only the rows of table {} that node {} publishes",
                        sql_name(table),
                        map.me
                    ),
                    sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                    detail: format!(
                        "Each consumer needs a logical replication slot on every node, but this node has {} and node {node} has {}.",
                        list(&own),
                        list(&other)
                    ),
                    hint: Some(
                        "Subscribe to every node, or list unrelated slots in orochi.ignored_slots. For one node's rows, connect with orochi.read_scope = node.",
                    ),
                });
            }
            process::wait(10 * POLL_INTERVAL);
        }
    }
    Ok(())
}

/// Waits until a node's consumers have confirmed all that has committed. Fails with 55P03 after `orochi.consumer_timeout`.
pub fn await_confirmation(map: &ClusterMap, node: NodeId) -> Result<(), OrochiError> {
    if slots(map, node)?.is_empty() {
        return Ok(());
    }
    let deadline = Instant::now() + settings::consumer_timeout();
    let flush = || super::ask::<Lsn>(map, node, "SELECT orochi_internal.flush_stream()");
    let end = flush()?.pop();
    loop {
        let _scratch = ScratchContext::enter();
        let Some(slot) = slots(map, node)?.into_iter().find(|slot| !slot.is_copying && slot.confirmed < end) else {
            // A crash must not rewind the slots to changes that another stream has superseded.
            return flush().map(drop);
        };
        if Instant::now() > deadline {
            let detail = format!(
                "The consumer of slot \"{}\" on node {node} has not confirmed all changes within orochi.consumer_timeout.",
                slot.name
            );
            let hint = "Start the consumer or raise the timeout. List unrelated slots in orochi.ignored_slots.";
            return Err(refusal(PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE, detail, hint));
        }
        process::wait(POLL_INTERVAL);
    }
}

/// Saves the slots and flushes the WAL. Returns a position after all commits, including asynchronous ones.
#[pg_extern(sql = false)]
fn flush_stream() -> String {
    server::forbid_in_recovery(c"orochi_internal.flush_stream()");
    server::slots::save_all();
    replication::flush_wal();
    replication::position().to_string()
}
