//! What columnar tables have to report to `orochi.health()`.

use super::write::pressure;
use super::{holders, storage, surroundings};
use crate::columnar::settings;
use crate::monitor::health::{HealthRow, Status, query};
use crate::pg::transaction::subtransaction;
use crate::pg::{OpenRel, pg_sys, server};

/// Adds the rows of this subsystem. Registered in `_PG_init`.
pub fn check(rows: &mut Vec<HealthRow>) {
    let tables = query::<pg_sys::Oid>(&format!("{TABLES} {}", if server::in_recovery() { PERMANENT } else { OURS }));
    rows.push(HealthRow::new(
        "columnar tables",
        Status::Ok,
        format!("Columnar tables in this database: {}.", tables.len()),
    ));
    for (oid, name) in tables {
        match subtransaction::look(|| backlog(oid, &name)) {
            Ok(row) => rows.extend(row),
            Err(failure) if subtransaction::is_locked(&failure) => {}
            Err(failure) => rows.push(
                HealthRow::new(
                    "columnar table",
                    Status::Fail,
                    format!("The table cannot be read: {}.", failure.message),
                )
                .object(format!("table {name}"))
                .hint("See \"Data corruption\" in docs/guides/troubleshooting.md."),
            ),
        }
    }
    for (_, publication) in query::<pg_sys::Oid>(PUBLICATIONS) {
        rows.push(
            HealthRow::new(
                "publication",
                Status::Warn,
                "The publication includes columnar tables, whose changes are not replicated.",
            )
            .object(format!("publication \"{publication}\""))
            .hint("Publish only heap tables, with FOR TABLE."),
        );
    }
    holders::check(rows);
    surroundings::check(rows);
}

const TABLES: &str = "SELECT c.oid, c.oid::pg_catalog.regclass::text FROM pg_catalog.pg_class c \
    JOIN pg_catalog.pg_am a ON a.oid = c.relam WHERE a.amname = 'columnar' AND c.relkind IN ('r', 'm')";
/// Not the temporary tables of other sessions.
const OURS: &str = "AND (c.relpersistence <> 't' OR pg_catalog.pg_table_is_visible(c.oid))";
/// What a standby has the files of.
const PERMANENT: &str = "AND c.relpersistence = 'p'";
/// Publications with columnar tables, whatever brings them in: all tables, a schema, a partitioned table above them, or a table
/// whose access method was changed. PostgreSQL's function for this locks each table.
const PUBLICATIONS: &str = "WITH RECURSIVE published AS (
    (SELECT r.prpubid AS publication, r.prrelid AS relation FROM pg_catalog.pg_publication_rel r
        UNION ALL SELECT n.pnpubid, c.oid FROM pg_catalog.pg_publication_namespace n
            JOIN pg_catalog.pg_class c ON c.relnamespace = n.pnnspid AND c.relkind IN ('r', 'p') AND c.relpersistence = 'p')
    UNION SELECT p.publication, i.inhrelid FROM published p JOIN pg_catalog.pg_class c ON c.oid = p.relation AND c.relkind = 'p'
        JOIN pg_catalog.pg_inherits i ON i.inhparent = c.oid),
    columnar AS (SELECT c.oid FROM pg_catalog.pg_class c JOIN pg_catalog.pg_am a ON a.oid = c.relam
        WHERE a.amname = 'columnar' AND c.relkind = 'r' AND c.relpersistence = 'p')
    SELECT p.oid, p.pubname::text FROM pg_catalog.pg_publication p
    WHERE (p.puballtables AND EXISTS (SELECT FROM columnar))
        OR p.oid IN (SELECT r.publication FROM published r JOIN columnar c ON c.oid = r.relation) ORDER BY p.pubname";

/// A row if too many rows of a table wait for the mover.
fn backlog(oid: pg_sys::Oid, name: &str) -> Option<HealthRow> {
    // A table that somebody has locked exclusively is not waited for.
    let table = OpenRel::try_table(oid, pg_sys::AccessShareLock)?;
    // SAFETY: no widths are asked for.
    let waiting = unsafe { storage::estimate(table.rel(), std::ptr::null_mut()) }.row_store;
    let limit = settings::backlog_limit_rows();
    let limited = limit > 0 && pressure::waiting(oid) > limit;
    if !limited && waiting <= settings::backlog_warn_rows() as f64 {
        return None;
    }
    let delayed = if limited { " Statements that write to the table are delayed." } else { "" };
    let detail = format!("About {waiting:.0} rows are waiting to be moved into stripes.{delayed}");
    let row = HealthRow::new("row store", Status::Warn, detail).object(format!("table {name}"));
    Some(row.hint(format!(
        "Check the mover in orochi.workers(), or compact the table. Run: CALL orochi.columnar_compact({});",
        pgrx::spi::quote_literal(name)
    )))
}
