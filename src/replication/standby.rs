//! Refuses to decode on a standby with a plugin that expects the changes of all tables.
//!
//! The primary does not know such a slot, so it logs the changes of columnar tables only if they are published.

use crate::pg::catalog::relations::sql_name;
use crate::pg::catalog::{inventory, lookup};
use crate::pg::error::OrochiError;
use crate::pg::logical::publication::{self, LOG_UNPUBLISHED_CHANGES};
use crate::pg::memory::reserve;
use crate::pg::pg_sys::Oid;
use crate::pg::session_state::CatalogCache;
use pgrx::{PgSqlErrorCode, pg_guard};

/// Called before a transaction is decoded, with the catalog as of its start.
#[pg_guard]
pub extern "C-unwind" fn require_publications() {
    thread_local!(static UNPUBLISHED: CatalogCache<Option<Oid>> = const { CatalogCache::for_relations() });
    if !LOG_UNPUBLISHED_CHANGES.get() {
        return;
    }
    reserve::hold();
    let Some(table) = CatalogCache::get(&UNPUBLISHED, Oid::INVALID, unpublished_table) else { return };
    OrochiError::OperationFailed {
        what: format!("cannot decode the changes of columnar table {} on a standby", sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "It is in no publication, so the primary may not have logged them.".into(),
        hint: Some(
            "Add it to a publication, and create the slot again. To skip such tables, turn orochi.log_unpublished_changes off on the standby.",
        ),
    }
    .raise()
}

fn unpublished_table() -> Option<Oid> {
    let tables = inventory::logged_tables_using(lookup::table_access_method(c"columnar")?);
    tables.into_iter().find(|table| !publication::is_published(*table) && !publication::is_internal(*table))
}
