//! Checks of PostgreSQL itself. They return rows only for problems.

use super::{HealthRow, Status, query, report, settings};
use crate::pg::server::{self, disk};

/// One WAL segment.
const DISK_FULL_MB: u64 = 16;

const DIRECTORIES: &str = "VALUES ('base', 'data directory'), ('pg_wal', 'WAL directory')
    UNION ALL SELECT 'pg_tblspc/' || oid, 'tablespace ' || quote_ident(spcname) FROM pg_tablespace WHERE oid >= 16384";

/// The command is not shown, because it may contain credentials. A command that is not found kills the archiver before it counts a failure.
const ARCHIVING: &str = "SELECT 'setting archive_command', format('WAL archiving is failing or stalled. Files waiting: %s, the oldest for %s s.', files, seconds),
        'Correct archive_command or its destination, and reload the configuration. The server log has the command''s error.'
    FROM pg_stat_archiver, (SELECT count(*), extract(epoch FROM clock_timestamp() - min(modification))::int FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready') r (files, seconds),
        coalesce(last_archived_time, '-infinity') archived
    WHERE (current_setting('archive_mode') = 'always' OR current_setting('archive_mode') = 'on' AND NOT pg_is_in_recovery()) AND files > 0
        AND (last_failed_time > archived OR seconds >= 10 AND archived < clock_timestamp() - interval '10 s')";

/// Values and error texts are not shown, because they may contain credentials. A setting that was removed from the files is named only
/// in the error text. After recovery, removing a recovery setting needs no restart.
const CONFIGURATION: &str = "SELECT DISTINCT coalesce('setting ' || s.name, 'configuration file'),
        CASE WHEN s.context = 'postmaster' THEN 'The configured value is invalid, or needs a restart.'
            ELSE 'A configuration file has an error, which can prevent the next start.' END,
        'Correct the entries that have an error in pg_file_settings, then reload the configuration or restart the server.'
    FROM pg_file_settings f LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name) OR f.sourcefile IS NULL AND s.name = split_part(f.error, '\"', 2)
    WHERE f.error IS NOT NULL AND (f.sourcefile IS NULL AND s.name ~ '^(recovery_target.*|hot_standby)$' AND NOT pg_is_in_recovery()) IS NOT TRUE
    UNION ALL SELECT 'pg_hba.conf', format('Line %s is invalid, so the file cannot be reloaded and the next start will fail.', line_number),
        'Correct the line and reload the configuration. pg_hba_file_rules has the error.'
    FROM pg_hba_file_rules WHERE error IS NOT NULL AND type IS NULL";

const CONNECTIONS: &str = "SELECT 'setting max_connections', format('%s connections are open, and max_connections allows %s for ordinary roles.', used, allowed),
        'Close idle sessions, or raise max_connections and restart the server.'
    FROM (SELECT count(*), current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
        - coalesce(current_setting('reserved_connections', true)::int, 0) FROM pg_stat_activity WHERE backend_type = 'client backend') c (used, allowed)
    WHERE used >= 0.95 * allowed";

/// Orochi resolves and reports its own.
const PREPARED: &str = "SELECT format('prepared transaction \"%s\"', gid),
        format('The transaction was prepared %s s ago, and still holds its locks.', extract(epoch FROM clock_timestamp() - prepared)::int),
        format('If its transaction manager has committed it, use COMMIT PREPARED. Otherwise roll it back. Run: ROLLBACK PREPARED %L;', gid)
    FROM pg_prepared_xacts WHERE database = current_database() AND NOT starts_with(gid, 'orochi_') AND prepared < clock_timestamp() - interval '10 s'
    ORDER BY prepared LIMIT 100";

const BLOCKERS: &str = "SELECT format('process %s', pid),
        format('The session has been idle in a transaction for %s s, and holds a lock that others wait for.', extract(epoch FROM clock_timestamp() - state_change)::int),
        format('End the transaction, or terminate the session. Run: SELECT pg_terminate_backend(%s);', pid)
    FROM pg_stat_activity WHERE datname = current_database() AND state LIKE 'idle in%' AND state_change < clock_timestamp() - interval '10 s'
        AND pid = ANY (ARRAY(SELECT unnest(pg_blocking_pids(w.pid)) FROM pg_stat_activity w WHERE w.wait_event_type = 'Lock'))";

const SYNCHRONOUS: &str = "SELECT 'setting synchronous_standby_names', 'Commits are waiting for a synchronous standby, and none is connected.',
        'Start the standby, or correct synchronous_standby_names and reload the configuration.'
    WHERE EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND state_change < clock_timestamp() - interval '5 s')
        AND NOT EXISTS (SELECT FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum'))";

pub fn check(rows: &mut Vec<HealthRow>) {
    check_disks(rows);
    server::as_superuser(|| {
        rows.extend(report("WAL archiving", Status::Warn, ARCHIVING));
        rows.extend(report("configuration", Status::Warn, CONFIGURATION));
        rows.extend(report("connections", Status::Warn, CONNECTIONS));
        rows.extend(report("synchronous commit", Status::Fail, SYNCHRONOUS));
    });
    rows.extend(report("locks", Status::Warn, BLOCKERS));
    if !server::in_recovery() {
        rows.extend(report("prepared transaction", Status::Warn, PREPARED));
    }
}

fn check_disks(rows: &mut Vec<HealthRow>) {
    let threshold = settings::disk_free_warn_mb();
    for (path, name) in query::<String>(DIRECTORIES) {
        if let Some(free) = disk::free_bytes(&path).map(|bytes| bytes >> 20).filter(|free| *free < threshold) {
            let status = if free < DISK_FULL_MB { Status::Fail } else { Status::Warn };
            let detail = format!("Only {free} MB of disk space is free; orochi.disk_free_warn_mb is {threshold}.");
            let hint = "Enlarge the file system, free space or inodes on it, or lower orochi.disk_free_warn_mb. Never delete files from pg_wal.";
            rows.push(HealthRow::new("disk space", status, detail).object(name).hint(hint));
        }
    }
}
