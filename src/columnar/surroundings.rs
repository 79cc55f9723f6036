//! What of the server's settings and of its replication gets in the way of Orochi, or of the server.

use crate::monitor::health::{HealthRow, Status, findings};
use crate::pg::server;

/// Adds a row for each.
pub fn check(rows: &mut Vec<HealthRow>) {
    let about = |row: HealthRow, object, hint| row.object(object).hint(hint);
    for [object, detail, hint] in findings(SETTINGS).into_iter().chain(findings(LOCKS)) {
        rows.push(about(HealthRow::new("settings", Status::Warn, detail), object, hint));
    }
    if !server::in_recovery() {
        for [object, detail, hint] in findings(SLOTS) {
            rows.push(about(HealthRow::new("replication slot", Status::Warn, detail), object, hint));
        }
    }
}

/// Settings with which rows pile up.
const SETTINGS: &str = "SELECT 'setting ' || s.name, w.what, pg_catalog.format('Turn it on: ALTER SYSTEM SET %s = on; SELECT pg_reload_conf().', s.name)
    FROM (VALUES ('track_counts', 'It is off, so the mover and autovacuum do not know which tables have changed.'),
        ('autovacuum', 'It is off: what deleted and moved rows leave behind stays until somebody calls VACUUM.'),
        ('orochi.mover_enabled', 'It is off: rows stay in row stores, which are larger and slower to read than stripes.')) w (name, what)
    JOIN pg_catalog.pg_settings s ON s.name = w.name AND s.setting = 'off' ORDER BY s.name";

/// The table whose partitions take most locks when all are read, if two such queries do not fit into the server's lock table. A partition takes one, as does each
/// of its indexes, and if it is columnar its storage relation and the storage relation's index.
const LOCKS: &str = "WITH room AS (SELECT pg_catalog.current_setting('max_locks_per_transaction')::bigint AS each,
        pg_catalog.current_setting('max_connections')::bigint + pg_catalog.current_setting('max_prepared_transactions')::bigint
        + pg_catalog.current_setting('max_worker_processes')::bigint AS sessions),
    largest AS (SELECT i.inhparent, sum(1 + (SELECT count(*) FROM pg_catalog.pg_index x WHERE x.indrelid = c.oid)
            + CASE WHEN a.amname = 'columnar' THEN 2 ELSE 0 END)::bigint AS locks
        FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid AND c.relkind = 'r' JOIN pg_catalog.pg_am a ON a.oid = c.relam
        GROUP BY i.inhparent ORDER BY 2 DESC LIMIT 1)
    SELECT 'setting max_locks_per_transaction',
        pg_catalog.format('A query of all partitions of %s takes %s locks; the server has room for %s, and fails with \"out of shared memory\" without.',
            inhparent::pg_catalog.regclass, locks, each * sessions),
        pg_catalog.format('Set max_locks_per_transaction to %s or more and restart the server.', (2 * locks + sessions - 1) / sessions)
    FROM room, largest WHERE 2 * locks > each * sessions";

/// Slots that keep more WAL than checkpoints leave by themselves while nobody reads it, and those that have lost some.
const SLOTS: &str = "SELECT pg_catalog.format('replication slot \"%s\"', slot_name),
    CASE WHEN wal_status = 'lost' THEN 'WAL that its consumer has not read is gone.'
        ELSE pg_catalog.format('%s of WAL stay for it%s.', pg_catalog.pg_size_pretty(pg_catalog.pg_wal_lsn_diff(pg_catalog.pg_current_wal_lsn(), restart_lsn)),
            CASE WHEN wal_status = 'unreserved' THEN ', and will be removed soon' WHEN active THEN '' ELSE ', and it has no consumer' END) END,
    CASE WHEN wal_status = 'lost' THEN pg_catalog.format('Drop the slot, SELECT pg_drop_replication_slot(%L), and set up its consumer anew.', slot_name)
        WHEN active THEN 'See why its consumer does not get on: pg_stat_replication shows how far it is.'
        ELSE pg_catalog.format('Start its consumer, or drop the slot: SELECT pg_drop_replication_slot(%L).', slot_name) END
    FROM pg_catalog.pg_replication_slots
    WHERE wal_status IN ('unreserved', 'lost') OR (wal_status = 'extended' AND NOT active) ORDER BY slot_name";
