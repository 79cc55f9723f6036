//! Moves of unsharded tables. The target has the table already, so the rows go straight into it, and stay invisible until the cutover
//! commits. That swaps the labels and empties the source. After a failed move, VACUUM removes the copied rows.

use super::{capture, catalog};
use crate::cluster::metadata::definition;
use crate::partitioning::moving;
use crate::partitioning::sys::repartition::storage;
use crate::pg::catalog::unsharded::{self, Rows};
use crate::pg::error::OrochiError;
use crate::pg::{LockMode, OpenRel};

/// Locks the target's table against autovacuum, and returns its OID and name.
pub fn open_target(name: &str) -> Result<(u32, String), OrochiError> {
    let table = catalog::find(name);
    drop(OpenRel::table(table, LockMode::ShareUpdateExclusive));
    if !unsharded::is_remote(table) || moving::has_rows(table) {
        return Err(misplaced(name));
    }
    Ok((table.to_u32(), name.into()))
}

fn misplaced(name: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("cannot move table {name}"),
        sqlstate: pgrx::PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "Its rows are not where the cluster map has them.".into(),
        hint: Some("Check orochi.health()."),
    }
}

/// Records on the source or the target where the rows are from now on. The group must be locked exclusively.
pub fn place(group: &str, rows: Rows) -> Result<(), OrochiError> {
    for table in catalog::tables(group).into_iter().filter(|table| unsharded::is(*table)) {
        if unsharded::rows(table) == Some(rows) {
            return Err(misplaced(&catalog::name(table)));
        }
        definition::set_label(table, Some(&rows.label(group)));
        if rows == Rows::Elsewhere && OpenRel::table(table, LockMode::NoLock).rel().has_blocks() {
            storage::clear(table, c"orochi.move_shard()");
        }
    }
    if rows == Rows::Elsewhere {
        capture::uninstall(&Vec::from_iter(catalog::unsharded_with_storage(group)));
    }
    Ok(())
}
