//! What mirrors report to `orochi.health()`. The views hide error texts from other roles than the owner.

use super::catalog;
use crate::monitor::health::{HealthRow, Status, report};
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::server;
use const_format::formatcp;

const FAILURES: &str = "SELECT 'mirror ' || name, concat('The mirror''s status is ', status, ': ' || rtrim(error, '.'), '.'),
        coalesce(hint, 'Repair the error in orochi.mirrors. The mirror retries automatically.')
    FROM orochi_internal.local_mirrors WHERE status IN ('waiting', 'failing', 'failed')
    UNION ALL SELECT format('mirror %s, table %s', mirror, source_table), coalesce(detail, 'Verification has found a difference.'),
        format('Copy the table again. Run: SELECT orochi.resync_mirror(%L, %L);', mirror, ARRAY[source_table])
    FROM orochi_internal.local_mirror_tables WHERE status = 'differs'";

const WARNINGS: &str = formatcp!("SELECT 'mirror ' || name, concat_ws(' ', problem, 'Its slot retains ' || pg_size_pretty(retained_wal_bytes) || ' of WAL on the source.'), repair
    FROM orochi_internal.local_mirrors, LATERAL (SELECT * FROM (VALUES
        (status = 'paused', 'The mirror is paused.', format('Drop it, or resume it. Run: SELECT orochi.resume_mirror(%L);', name)),
        (status = 'cut over' AND retained_wal_bytes IS NOT NULL, 'The mirror was cut over, but has not dropped its slot yet.', 'Check that the source is reachable.'),
        (safe_wal_bytes < retained_wal_bytes / 3, format('The slot will be lost after another %s of WAL.', pg_size_pretty(greatest(safe_wal_bytes, 0))),
            'Raise max_slot_wal_keep_size on the source.'),
        (lag > interval '1 minute' AND coalesce(activity, '') !~ '^copying', concat('The mirror is ', date_trunc('second', lag), ' behind, and is ', coalesce(activity, status), '.'),
            'Look for long transactions on the source, and for locks or missing key indexes on the targets.')
    ) w (applies, problem, repair) WHERE applies LIMIT 1) w WHERE status NOT IN ('waiting', 'failing', 'failed')
    UNION ALL SELECT format('mirror %s, table %s', mirror, source_table),
        CASE status WHEN 'dropped' THEN 'The source table was dropped, and its copy is no longer updated.' ELSE concat_ws(' ', 'The new source table is not mirrored.', detail) END,
        format('%s Run: SELECT orochi.remove_mirror_tables(%L, %L);',
            CASE status WHEN 'dropped' THEN 'Release the copy.' ELSE 'Repair it and call orochi.add_mirror_tables(), or leave it out.' END, mirror, ARRAY[source_table])
    FROM orochi_internal.local_mirror_tables WHERE status IN ('skipped', 'dropped')
    UNION ALL SELECT objoid::regclass::text, 'The table is marked as mirrored, but no mirror updates it.',
        format('Make it an ordinary table. Run: SECURITY LABEL FOR orochi_mirror ON TABLE %s IS NULL;', objoid::regclass)
    FROM pg_seclabel l WHERE provider = 'orochi_mirror' AND objsubid = 0 AND NOT EXISTS (SELECT FROM {CLUSTER_TABLES} d WHERE objoid = l.objoid)
        AND NOT EXISTS (SELECT FROM orochi_internal.local_mirror_tables WHERE target = objoid::regclass::text)");

pub fn check(rows: &mut Vec<HealthRow>) {
    // Mirrors run on the primary, which reports them.
    if !server::in_recovery() && catalog::is_installed() {
        rows.extend(report("mirror", Status::Fail, FAILURES).chain(report("mirror", Status::Warn, WARNINGS)));
    }
}
