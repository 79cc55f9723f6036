//! Checks of columnstore indexes for `orochi.health()`.

use super::coverage::Coverage;
use super::listing::{Listed, list};
use super::{am, settings, vacuum_worker};
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::access::vacuum_options::VacuumOptions;
use crate::pg::error::OrRaise;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, compat, server};

const SUMMARY: &str = "columnstore indexes";
const CHECK: &str = "columnstore index";
/// Below this coverage, most of a scan's time goes to the heap.
const LOW_COVERAGE: f64 = 0.5;
/// A smaller heap is scanned in a few milliseconds anyway.
const MIN_BLOCKS: u64 = 256;

pub fn check(rows: &mut Vec<HealthRow>) {
    let indexes = list();
    if indexes.is_empty() {
        return;
    }
    if compat::snapshots_expire() {
        let row = HealthRow::new(
            SUMMARY,
            Status::Warn,
            "Columnstore indexes are not used, because old_snapshot_threshold is set.",
        );
        return rows.push(
            row.hint("Remove the setting and restart the server. Run: ALTER SYSTEM RESET old_snapshot_threshold;"),
        );
    }
    rows.push(HealthRow::new(SUMMARY, Status::Ok, format!("Columnstore indexes in this database: {}.", indexes.len())));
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
    let coverage = Coverage::exact(table.rel(), index.rel()).or_raise();
    if coverage.blocks < MIN_BLOCKS || coverage.share() >= LOW_COVERAGE {
        return None;
    }
    let (cause, hint) = explain(listed, &coverage, &VacuumOptions::of(table.rel()));
    let detail =
        format!("Stripes serve {:.0}% of the blocks of table {}. {cause}", coverage.share() * 100.0, listed.table_name);
    Some(HealthRow::new(CHECK, Status::Warn, detail).hint(hint))
}

/// The main cause of low coverage, and its remedy.
fn explain(listed: &Listed, coverage: &Coverage, options: &VacuumOptions) -> (String, String) {
    let uncovered = coverage.uncovered();
    let oversized = uncovered - coverage.unvacuumed - coverage.refreshable;
    let holder = oldest_holder().filter(|_| coverage.unvacuumed * 2 > uncovered);
    if coverage.volatile * 2 > uncovered && holder.is_none() {
        let hint = "Scattered updates defeat the index. Drop it, and consider orochi.enable_heap_scan instead.";
        return ("Its blocks change faster than a refresh repays.".into(), hint.into());
    }
    if coverage.unvacuumed >= coverage.refreshable.max(oversized) {
        let cause = match holder {
            Some(pid) => {
                format!("VACUUM cannot mark changed blocks all-visible while the transaction of process {pid} runs.")
            }
            None if !vacuum_worker::is_allowed() || !options.allows_autovacuum() => {
                "Changed blocks need VACUUM, and autovacuum is off.".into()
            }
            None if options.postpones_autovacuum() || !options.allows_index_cleanup() => {
                "Changed blocks need VACUUM, which the table's storage parameters restrict.".into()
            }
            None => "Most blocks have changed since the last VACUUM.".into(),
        };
        let table = &listed.table_name;
        return (cause, format!("End old transactions, and vacuum the table. Run: VACUUM (INDEX_CLEANUP on) {table};"));
    }
    if oversized > coverage.refreshable {
        return ("Its values exceed the size limit of stripes.".into(), "Leave wide columns out of the index.".into());
    }
    let cause = if settings::maintenance_enabled() {
        "The other blocks are waiting for a refresh."
    } else {
        "The other blocks need a refresh, and orochi.columnstore_maintenance_enabled is off."
    };
    let action = if server::in_recovery() { "On the primary, refresh" } else { "Refresh" };
    let index = pgrx::spi::quote_literal(&listed.index_name);
    (cause.into(), format!("{action} the index. Run: SELECT orochi.columnstore_refresh({index});"))
}

/// The session that has had the oldest snapshot or transaction for over a minute, if the caller may see it.
fn oldest_holder() -> Option<i32> {
    const QUERY: &str = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid() \
        AND backend_type = 'client backend' AND (backend_xmin IS NOT NULL OR backend_xid IS NOT NULL) \
        AND xact_start < clock_timestamp() - interval '1 minute' ORDER BY xact_start LIMIT 1";
    health::rows(QUERY, |row| row.get(1)).pop()
}
