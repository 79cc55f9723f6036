//! Checks of columnstore indexes for `orochi.health()`.

use super::coverage::Coverage;
use super::{am, settings, vacuum_worker};
use crate::monitor::health::{HealthRow, Status};
use crate::pg::error::OrRaise;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, compat, server, spi};

const CHECK: &str = "columnstore index";
const SAMPLED_SEGMENTS: u32 = 32;
/// Below this coverage, most of a scan's time goes to the heap.
const LOW_COVERAGE: f64 = 0.5;
/// A smaller heap is scanned in a few milliseconds anyway.
const MIN_BLOCKS: u64 = 256;

/// A standby has only the files of permanent tables.
const INDEXES: &str = "SELECT i.oid, x.indrelid, i.oid::pg_catalog.regclass::text, x.indrelid::pg_catalog.regclass::text \
    FROM pg_catalog.pg_am a JOIN pg_catalog.pg_class i ON i.relam = a.oid JOIN pg_catalog.pg_index x ON x.indexrelid = i.oid \
    WHERE a.amname = 'columnstore' AND i.relkind = 'i' AND x.indisvalid \
    AND (i.relpersistence = 'p' OR i.relpersistence = 'u' AND NOT pg_catalog.pg_is_in_recovery()) ORDER BY 1";

struct Listed {
    index: Oid,
    table: Oid,
    index_name: String,
    table_name: String,
}

pub fn check(rows: &mut Vec<HealthRow>) {
    let indexes = spi::rows(INDEXES, &[], |row| {
        Some(Listed { index: row.value(1), table: row.value(2), index_name: row.value(3), table_name: row.value(4) })
    });
    if indexes.is_empty() {
        return;
    }
    let name = "columnstore indexes";
    if compat::snapshots_expire() {
        let row = HealthRow::new(
            name,
            Status::Warn,
            "Columnstore indexes are not used, because old_snapshot_threshold is set.",
        );
        return rows.push(
            row.hint("Remove the setting and restart the server. Run: ALTER SYSTEM RESET old_snapshot_threshold;"),
        );
    }
    rows.push(HealthRow::new(name, Status::Ok, format!("Columnstore indexes in this database: {}.", indexes.len())));
    for listed in &indexes {
        let row = match subtransaction::probe(|| check_coverage(listed)) {
            Ok(row) => row,
            Err(failure) if subtransaction::is_locked(&failure) => None,
            Err(failure) => Some(unreadable(listed, &failure.message)),
        };
        rows.extend(row.map(|row| row.object(format!("index {}", listed.index_name))));
    }
}

fn unreadable(listed: &Listed, message: &str) -> HealthRow {
    HealthRow::new(CHECK, Status::Fail, format!("The index cannot be read: {message}."))
        .hint(format!("Rebuild the index. Run: REINDEX INDEX CONCURRENTLY {};", listed.index_name))
}

/// Skips an index that is locked exclusively.
fn check_coverage(listed: &Listed) -> Option<HealthRow> {
    let table = OpenRel::try_table(listed.table, LockMode::AccessShare).filter(|table| table.rel().is_heap())?;
    let index = OpenRel::try_table(listed.index, LockMode::AccessShare).filter(|it| am::is_columnstore(it.rel()))?;
    let coverage = Coverage::measure(table.rel(), index.rel(), SAMPLED_SEGMENTS).or_raise();
    if coverage.blocks < MIN_BLOCKS || coverage.share() >= LOW_COVERAGE {
        return None;
    }
    let (cause, hint) = explain(listed, &coverage);
    let detail =
        format!("Stripes serve {:.0}% of the blocks of table {}. {cause}", coverage.share() * 100.0, listed.table_name);
    Some(HealthRow::new(CHECK, Status::Warn, detail).hint(hint))
}

/// The main cause of low coverage, and its remedy.
fn explain(listed: &Listed, coverage: &Coverage) -> (String, String) {
    let Listed { index_name, table_name, .. } = listed;
    let uncovered = coverage.blocks - coverage.covered;
    let refresh = format!("SELECT orochi.columnstore_refresh({});", pgrx::spi::quote_literal(index_name));
    let place = if server::in_recovery() { "On the primary, refresh" } else { "Refresh" };
    if coverage.volatile * 2 > uncovered {
        let hint = "Scattered updates defeat the index. Drop it, and consider orochi.enable_heap_scan instead.";
        return ("Its blocks change faster than a refresh repays.".into(), hint.into());
    }
    if coverage.unvacuumed * 2 > uncovered {
        let cause = match oldest_holder() {
            Some(pid) => {
                format!("VACUUM cannot mark changed blocks all-visible while the transaction of process {pid} runs.")
            }
            None if !vacuum_worker::is_allowed() => "Changed blocks need VACUUM, and autovacuum is off.".into(),
            None => "Most blocks have changed since the last VACUUM.".into(),
        };
        return (
            cause,
            format!("End old transactions, and vacuum the table. Run: VACUUM (INDEX_CLEANUP on) {table_name};"),
        );
    }
    let cause = if coverage.refreshable * 2 <= uncovered {
        return ("Its values exceed the size limit of stripes.".into(), "Leave wide columns out of the index.".into());
    } else if settings::maintenance_enabled() {
        "The other blocks are waiting for a refresh."
    } else {
        "The other blocks need a refresh, and orochi.columnstore_maintenance_enabled is off."
    };
    (cause.into(), format!("{place} the index. Run: {refresh}"))
}

/// The session that has had the oldest snapshot or transaction for over a minute, if the caller may see it.
fn oldest_holder() -> Option<i32> {
    spi::one(
        "SELECT pid FROM pg_catalog.pg_stat_activity WHERE datname = pg_catalog.current_database() \
         AND backend_type = 'client backend' AND pid <> pg_catalog.pg_backend_pid() \
         AND (backend_xmin IS NOT NULL OR backend_xid IS NOT NULL) \
         AND xact_start < pg_catalog.clock_timestamp() - interval '1 minute' ORDER BY xact_start LIMIT 1",
        &[],
    )
}
