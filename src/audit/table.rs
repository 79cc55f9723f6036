//! `orochi_internal.audit_event`, which holds a node's finished events.

use super::event::{Event, retention_cutoff, to_json};
use super::{backend, settings};
use crate::pg::access::row_scan;
use crate::pg::catalog::lookup;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::snapshot::LatestMvcc;
use crate::pg::transaction::subtransaction;
use crate::pg::types::varlena;
use crate::pg::{LockMode, OpenRel, server, spi};
use pgrx::datum::DatumWithOid;

pgrx::extension_sql_file!("schema.sql", name = "audit_log", requires = ["internal_schema"]);

/// `None` before ALTER EXTENSION UPDATE.
fn oid() -> Option<Oid> {
    lookup::relation(c"orochi_internal", c"audit_event")
}

pub fn exists() -> bool {
    oid().is_some()
}

/// Whether the statement has affected or found a row.
fn execute(statement: &str, arguments: &[DatumWithOid]) -> bool {
    server::as_superuser(|| spi::execute(statement, arguments)) > 0
}

/// False if the table has the event already.
pub fn insert(event: &Event) -> bool {
    execute(
        "INSERT INTO orochi_internal.audit_event VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING RETURNING true",
        &[
            to_json(event).into(),
            event.event_id.as_str().into(),
            event.started_at.into(),
            to_json(&event.user_name).into(),
        ],
    )
}

/// Like [`insert`], but also false if the disk is full or the table is damaged. That must not prevent `drop_chunks` or a repair.
pub fn try_insert(event: &Event) -> bool {
    use pgrx::PgSqlErrorCode::{
        ERRCODE_DATA_CORRUPTED, ERRCODE_DISK_FULL, ERRCODE_INDEX_CORRUPTED, ERRCODE_INTERNAL_ERROR, ERRCODE_IO_ERROR,
    };
    // PostgreSQL reports an exceeded disk quota as an internal error.
    let storage_errors =
        [ERRCODE_DISK_FULL, ERRCODE_IO_ERROR, ERRCODE_DATA_CORRUPTED, ERRCODE_INDEX_CORRUPTED, ERRCODE_INTERNAL_ERROR];
    subtransaction::catch_any(&storage_errors, || insert(event)).unwrap_or_else(|failure| {
        backend::log(format!("could not store audit event {}: {}", event.event_id, failure.message));
        false
    })
}

/// Whether the table has exactly this version of the event.
pub fn contains(event: &Event) -> bool {
    execute(
        "SELECT true FROM orochi_internal.audit_event WHERE event_id = $1 AND event = $2",
        &[event.event_id.as_str().into(), to_json(event).into()],
    )
}

/// The limit applies to each user, so that nobody can displace the events of others.
pub fn prune() {
    let expired = "SELECT event_id FROM (
        SELECT event_id, started_at, row_number() OVER (PARTITION BY user_name ORDER BY started_at DESC) AS rank FROM orochi_internal.audit_event) e
        WHERE started_at < $1 OR rank > $2";
    let limits = [retention_cutoff().into(), settings::EVENTS_PER_USER.get().into()];
    if spi::one::<String>(expired, &limits).is_some() {
        execute(&format!("DELETE FROM orochi_internal.audit_event WHERE event_id IN ({expired})"), &limits);
    }
}

/// Reads with the latest snapshot, to match the spool.
pub fn for_each(mut visit: impl FnMut(Event)) {
    let Some(table) = oid().map(|table| OpenRel::table(table, LockMode::AccessShare)) else { return };
    let snapshot = LatestMvcc::take();
    let Ok(()) = row_scan::for_each_row(table.rel(), snapshot.snap(), None, |values, _| {
        // SAFETY: the first column is text NOT NULL, and the scan holds the row.
        serde_json::from_slice(unsafe { varlena::bytes(values[0]) }).into_iter().for_each(&mut visit);
        Ok::<_, !>(())
    });
}
