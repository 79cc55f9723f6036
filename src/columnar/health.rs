//! Checks of columnar tables for `orochi.health()`.

use super::store::{damage, metapage};
use super::write::pressure;
use super::{holders, server_checks, storage};
use crate::columnar::settings;
use crate::monitor::health::{HealthRow, Status, query};
use crate::monitor::read_failures::ReadFailure;
use crate::pg::access::relation::FileId;
use crate::pg::access::table_stats::ColumnWidths;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, Rel, server};

const NUMBERS_WARN_RATIO: f64 = 0.75;
const NUMBERS_FAIL_RATIO: f64 = 0.98;

/// Adds the rows of this subsystem. Registered in `_PG_init`.
pub fn check(rows: &mut Vec<HealthRow>) {
    let tables = query::<Oid>(&format!("{TABLES} {}", if server::in_recovery() { PERMANENT } else { IS_ACCESSIBLE }));
    rows.push(HealthRow::new(
        "columnar tables",
        Status::Ok,
        format!("Columnar tables in this database: {}.", tables.len()),
    ));
    let corrupted = damage::CORRUPTED.list();
    for (oid, name) in tables {
        let recorded = corrupted.iter().find(|failure| failure.relation == oid);
        match subtransaction::probe(|| check_table(oid, &name, recorded)) {
            Ok(found) => rows.extend(found),
            Err(failure) if subtransaction::is_locked(&failure) => {}
            Err(failure) => rows.push(unreadable(&name, format!("The table cannot be read: {}.", failure.message))),
        }
    }
    holders::check(rows);
    server_checks::check(rows);
}

const TABLES: &str = "SELECT c.oid, c.oid::pg_catalog.regclass::text FROM pg_catalog.pg_class c \
    JOIN pg_catalog.pg_am a ON a.oid = c.relam WHERE a.amname = 'columnar' AND c.relkind IN ('r', 'm')";
/// Not the temporary tables of other sessions.
const IS_ACCESSIBLE: &str = "AND (c.relpersistence <> 't' OR pg_catalog.pg_table_is_visible(c.oid))";
/// A standby has only the files of permanent tables.
const PERMANENT: &str = "AND c.relpersistence = 'p'";

/// Skips a table that is locked exclusively.
fn check_table(oid: Oid, name: &str, recorded: Option<&ReadFailure<FileId>>) -> Vec<HealthRow> {
    let Some(table) = OpenRel::try_table(oid, LockMode::AccessShare) else { return Vec::new() };
    let recorded = recorded.filter(|failure| failure.target == table.rel().file());
    let corruption =
        recorded.map(|failure| unreadable(name, format!("A read has found corruption: {}.", failure.message())));
    [corruption, backlog(table.rel(), name), numbering(table.rel(), name)].into_iter().flatten().collect()
}

fn unreadable(name: &str, detail: String) -> HealthRow {
    HealthRow::new("columnar table", Status::Fail, detail).object(format!("table {name}")).hint(format!(
        "See \"Data corruption\" in docs/guides/troubleshooting.md. Run: SELECT * FROM orochi.columnar_check({});",
        pgrx::spi::quote_literal(name)
    ))
}

/// A finding if the table is running out of row, stripe or blob numbers.
fn numbering(table: Rel, name: &str) -> Option<HealthRow> {
    let (counter, used) = metapage::read(table)?.fullest_counter();
    (used >= NUMBERS_WARN_RATIO).then(|| {
        let status = if used >= NUMBERS_FAIL_RATIO { Status::Fail } else { Status::Warn };
        let detail =
            format!("The table has used {:.0}% of its {counter}. Writes fail when they run out.", used * 100.0);
        let hint = format!("Renumber the table, which locks and rewrites it. Run: VACUUM FULL {name};");
        HealthRow::new("row numbers", status, detail).object(format!("table {name}")).hint(hint)
    })
}

/// A warning if the row store backlog is too large.
fn backlog(table: Rel, name: &str) -> Option<HealthRow> {
    let waiting = storage::estimate(table, ColumnWidths::default()).row_store;
    let limit = settings::backlog_limit_rows();
    let limited = limit > 0 && pressure::waiting(table.oid()) > limit;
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
