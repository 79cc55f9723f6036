//! Health check for everything that holds back the xmin horizon, and so prevents the removal of dead rows.

use crate::monitor::health::{HealthRow, Status, findings};
use crate::pg::server;
use crate::workers::{settings, xid_history};

/// The normal lag of a slot or standby, in transactions.
const LAG: u64 = 100;

pub fn check(rows: &mut Vec<HealthRow>) {
    let age = settings::old_snapshot_warn();
    let limit = format!("pg_catalog.clock_timestamp() - interval '{} ms'", age.as_millis());
    let mut add = |status, query: &str| {
        let row = |[object, detail, hint]: [String; 3]| {
            HealthRow::new("old snapshot", status, detail).object(object).hint(hint)
        };
        rows.extend(findings(query).into_iter().map(row));
    };
    add(Status::Warn, &SESSIONS.replace("$LIMIT", &limit));
    if server::in_recovery() {
        return;
    }
    add(Status::Ok, &ELSEWHERE.replace("$LIMIT", &limit));
    add(Status::Warn, &PREPARED.replace("$LIMIT", &limit));
    add(Status::Ok, DEFERRED);
    if let Some(before) = xid_history::before(age) {
        let distance = server::next_transaction_id().saturating_sub(before) + LAG;
        let hours = format!("{:.1}", age.as_secs_f64() / 3600.0);
        for query in [SLOTS, STANDBYS] {
            add(Status::Warn, &query.replace("$DISTANCE", &distance.to_string()).replace("$HOURS", &hours));
        }
    }
}

/// Transactions with a snapshot, and those with an id, which hold back the horizon of every database. Excludes VACUUM
/// and parallel workers. Unprivileged users see only their own sessions.
const SESSIONS: &str = "SELECT pg_catalog.format('process %s', pid),
    pg_catalog.format('The transaction has been open for %s%s. It prevents the removal of dead rows%s.', pg_catalog.date_trunc('second', pg_catalog.clock_timestamp() - xact_start),
        CASE WHEN state LIKE 'idle%' THEN ', and the session is idle' ELSE '' END,
        CASE WHEN datname <> pg_catalog.current_database()
            THEN pg_catalog.format(' in all databases, because it has written in database \"%s\"', datname) ELSE '' END),
    CASE WHEN application_name = 'pg_dump' THEN 'Wait for pg_dump to finish.'
        ELSE pg_catalog.format('End the transaction, or terminate the session. Run: SELECT pg_terminate_backend(%s);', pid) END
    FROM pg_catalog.pg_stat_activity
    WHERE xact_start < $LIMIT AND leader_pid IS NULL AND backend_type <> 'walsender'
        AND (backend_xid IS NOT NULL OR (backend_xmin IS NOT NULL AND (datname = pg_catalog.current_database() OR datname IS NULL)))
        AND pid NOT IN (SELECT v.pid FROM pg_catalog.pg_stat_progress_vacuum v)
    ORDER BY xact_start";
/// Transactions of other databases that only read.
const ELSEWHERE: &str = "SELECT pg_catalog.format('process %s', pid),
    pg_catalog.format('The transaction in database \"%s\" has been open for %s. It retains dead rows in shared catalogs, but none in this database.',
        datname, pg_catalog.date_trunc('second', pg_catalog.clock_timestamp() - xact_start)), 'No action is needed in this database.'
    FROM pg_catalog.pg_stat_activity
    WHERE xact_start < $LIMIT AND leader_pid IS NULL AND backend_type <> 'walsender' AND backend_xid IS NULL AND backend_xmin IS NOT NULL
        AND datname <> pg_catalog.current_database() AND pid NOT IN (SELECT v.pid FROM pg_catalog.pg_stat_progress_vacuum v)
    ORDER BY xact_start";
/// Prepared transactions survive their session and a restart.
const PREPARED: &str = "SELECT pg_catalog.format('prepared transaction \"%s\"', gid),
    pg_catalog.format('The transaction was prepared %s ago. It prevents the removal of dead rows in all databases.', pg_catalog.date_trunc('second', pg_catalog.clock_timestamp() - prepared)),
    pg_catalog.format('In database \"%s\", run COMMIT PREPARED %L or ROLLBACK PREPARED.', database, gid)
    FROM pg_catalog.pg_prepared_xacts WHERE prepared < $LIMIT ORDER BY prepared";
/// A setting of PostgreSQL 15. It is deliberate, so it is no warning.
const DEFERRED: &str = "SELECT 'setting vacuum_defer_cleanup_age', pg_catalog.format('Dead rows are retained for %s transactions.', setting),
    'Set it to 0 unless standbys need it; hot_standby_feedback retains only the rows that they need.'
    FROM pg_catalog.pg_settings WHERE name = 'vacuum_defer_cleanup_age' AND setting <> '0'";
/// A slot holds rows for the queries of its standby (`xmin`), or catalogs for logical decoding.
const SLOTS: &str = "SELECT pg_catalog.format('replication slot \"%s\"', slot_name),
    CASE WHEN pg_catalog.age(xmin) > $DISTANCE THEN 'The slot has prevented the removal of dead rows in all databases for more than $HOURS hours.'
        ELSE 'The slot has prevented the removal of dead catalog rows for more than $HOURS hours.' END,
    CASE WHEN NOT active THEN pg_catalog.format('Start its consumer, or drop the slot. Run: SELECT pg_drop_replication_slot(%L);', slot_name)
        WHEN slot_type = 'physical' THEN 'End the long transaction on its standby.'
        ELSE 'Find out why its consumer lags; pg_stat_replication shows its position.' END
    FROM pg_catalog.pg_replication_slots
    WHERE pg_catalog.age(xmin) > $DISTANCE OR pg_catalog.age(catalog_xmin) > $DISTANCE ORDER BY slot_name";
/// Standbys with `hot_standby_feedback` and without a slot.
const STANDBYS: &str = "SELECT pg_catalog.format('standby \"%s\"', application_name),
    'A transaction on the standby is older than $HOURS hours. It prevents the removal of dead rows in all databases.',
    'End the transaction on the standby, or set hot_standby_feedback to off there.'
    FROM pg_catalog.pg_stat_replication WHERE pg_catalog.age(backend_xmin) > $DISTANCE ORDER BY application_name";
