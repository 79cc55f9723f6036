//! Health checks of server settings and replication slots.

use crate::monitor::health::{HealthRow, Status, report};
use crate::pg::server;

pub fn check(rows: &mut Vec<HealthRow>) {
    rows.extend([SETTINGS, LOCKS].into_iter().flat_map(|query| report("settings", Status::Warn, query)));
    if !server::in_recovery() {
        rows.extend(report("replication slot", Status::Warn, SLOTS));
    }
}

/// Settings that let dead or unmoved rows accumulate.
const SETTINGS: &str = "SELECT 'setting ' || s.name, w.what, pg_catalog.format('Run: ALTER SYSTEM SET %s = on; SELECT pg_reload_conf();', s.name)
    FROM (VALUES ('track_counts', 'track_counts is off, so the mover and autovacuum cannot tell which tables have changed.'),
        ('autovacuum', 'autovacuum is off, so dead rows accumulate until a manual VACUUM.'),
        ('orochi.mover_enabled', 'The mover is disabled, so rows stay in row stores, which are larger and slower to read than stripes.')) w (name, what)
    JOIN pg_catalog.pg_settings s ON s.name = w.name AND s.setting = 'off' ORDER BY s.name";

/// The table whose partitions at all levels take most locks, if two statements on all of them do not fit into the server's lock table. A partition takes one, as does each
/// of its indexes, and if it is columnar its storage relation and the storage relation's index.
const LOCKS: &str = "WITH room AS (SELECT pg_catalog.current_setting('max_locks_per_transaction')::bigint AS each,
        pg_catalog.current_setting('max_connections')::bigint + pg_catalog.current_setting('max_prepared_transactions')::bigint
        + pg_catalog.current_setting('max_worker_processes')::bigint AS sessions),
    largest AS (SELECT coalesce(pg_catalog.pg_partition_root(c.oid)::pg_catalog.oid, i.inhparent) AS root,
            sum(1 + (SELECT count(*) FROM pg_catalog.pg_index x WHERE x.indrelid = c.oid)
            + CASE WHEN a.amname = 'columnar' AND c.relkind = 'r' THEN 2 ELSE 0 END)::bigint AS locks
        FROM pg_catalog.pg_inherits i JOIN pg_catalog.pg_class c ON c.oid = i.inhrelid AND c.relkind IN ('r', 'p')
            LEFT JOIN pg_catalog.pg_am a ON a.oid = c.relam
        GROUP BY 1 ORDER BY 2 DESC LIMIT 1)
    SELECT 'setting max_locks_per_transaction',
        pg_catalog.format('A statement on all partitions of %s takes up to %s locks, and the lock table holds %s. Queries fail with \"out of shared memory\" when it is full.',
            root::pg_catalog.regclass, locks, each * sessions),
        pg_catalog.format('Set max_locks_per_transaction to %s or more and restart the server. Do so on its standbys first.', (2 * locks + sessions - 1) / sessions)
            || CASE WHEN root IN (SELECT hypertable FROM orochi.hypertables) THEN ' Or reduce the number of chunks with orochi.merge_chunks().' ELSE '' END
    FROM room, largest WHERE 2 * locks > each * sessions";

/// Slots that have lost WAL, inactive ones beyond `max_wal_size`, and physical ones without a standby (`inactive_since` is new in
/// PostgreSQL 17). A logical slot that is polled is normally inactive.
const SLOTS: &str = "SELECT pg_catalog.format('replication slot \"%s\"', slot_name),
    CASE WHEN wal_status = 'lost' THEN 'The slot is invalid: WAL that its consumer needs has been removed.'
        ELSE pg_catalog.format('The slot retains %s of WAL%s.', pg_catalog.pg_size_pretty(pg_catalog.pg_wal_lsn_diff(pg_catalog.pg_current_wal_lsn(), restart_lsn)),
            CASE WHEN wal_status = 'unreserved' THEN ', which the next checkpoint will remove' WHEN active THEN '' ELSE ', and is inactive' END) END,
    CASE WHEN wal_status = 'lost' THEN pg_catalog.format('Drop the slot, then reinitialize its consumer. Run: SELECT pg_drop_replication_slot(%L);', slot_name)
        WHEN active THEN 'Find out why its consumer lags; pg_stat_replication shows its position.'
        ELSE pg_catalog.format('Start its consumer, or drop the slot. Run: SELECT pg_drop_replication_slot(%L);', slot_name) END
    FROM pg_catalog.pg_replication_slots s
    WHERE wal_status IN ('unreserved', 'lost') OR (wal_status = 'extended' AND NOT active)
        OR (slot_type = 'physical' AND restart_lsn IS NOT NULL AND slot_name !~ '^orochi_([0-9]+|archive)$'
            AND (to_jsonb(s) ->> 'inactive_since')::timestamptz < clock_timestamp() - interval '10 s')
    ORDER BY slot_name";
