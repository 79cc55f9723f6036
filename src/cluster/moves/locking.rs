//! Each node's part in a cutover: it waits for the users of a co-location group, and then locks it.

use super::{catalog, restart, settings};
use crate::cluster::metadata::map;
use crate::cluster::metadata::placement::cutover as gate;
use crate::pg::compat::workers::OWN_SETTINGS;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::server::{self, core_settings, process};
use crate::pg::storage::locks::Lock;
use crate::pg::{LockMode, OpenRel, spi};
use pgrx::PgSqlErrorCode;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The tables that a cutover locks.
#[derive(Clone, Serialize, Deserialize)]
pub struct Scope {
    pub group: String,
    /// The names of tables that are about to join the group. Without any, the scope is the group's own tables.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub joining: Vec<String>,
}

impl Scope {
    pub fn of_group(group: &str) -> Self {
        Self { group: group.into(), joining: Vec::new() }
    }

    fn tables(&self) -> Vec<Oid> {
        if self.joining.is_empty() {
            catalog::tables(&self.group)
        } else {
            self.joining.iter().map(|name| catalog::find(name)).collect()
        }
    }
}

/// The limit for lock waits that block nobody. Autovacuum yields after `deadlock_timeout`.
pub fn quiet_wait() -> Duration {
    settings::lock_timeout() + core_settings::deadlock_timeout() + Duration::from_secs(1)
}

/// Prepares this node for a long transaction. Its statements must know of the move before the cutover.
pub fn begin(version: u64) -> Result<(), OrochiError> {
    for (name, value) in OWN_SETTINGS.iter().filter(|(name, _)| name.to_bytes().ends_with(b"_timeout")) {
        server::set_for_transaction(name, value);
    }
    map::awaited(version)?
        .filter(|map| map.version >= version)
        .map(drop)
        .ok_or_else(|| restart("A node has a stale cluster map."))
}

pub fn await_transactions(scope: &Scope) {
    scope.tables().into_iter().for_each(|table| Lock::relation(table).wait_for_holders());
}

pub fn close_gate(scope: &Scope) {
    gate::close_gate(&scope.tables());
}

/// Waits until nobody uses the group. A lock request would block the statements that other nodes still send.
pub fn drain(scope: &Scope, within: Duration) -> Result<(), OrochiError> {
    let (deadline, tables) = (Instant::now() + within, scope.tables());
    while tables.iter().any(|table| Lock::relation(*table).is_held_by_others()) {
        if Instant::now() > deadline {
            return Err(OrochiError::OperationFailed {
                what: format!("could not lock co-location group \"{}\" for a shard move", scope.group),
                sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
                detail: "Transactions were still using it. The move will retry.".into(),
                hint: Some("If this repeats, raise orochi.shard_move_lock_timeout."),
            });
        }
        process::wait(DRAIN_POLL_INTERVAL);
    }
    Ok(())
}

/// Locks the group on this node, and records the cutover.
pub fn lock(scope: &Scope, token: i64) {
    for table in scope.tables() {
        OpenRel::table(table, LockMode::AccessExclusive).rel().invalidate();
    }
    drop(gate::internal_table(c"shard_cutover", LockMode::Exclusive));
    let sql =
        "WITH old AS (DELETE FROM orochi_internal.shard_cutover) INSERT INTO orochi_internal.shard_cutover VALUES ($1)";
    spi::run_with(sql, &[token.into()]);
}
