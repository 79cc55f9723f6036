//! How long this database still needs an unused object for its backups and standbys.

use crate::objects::settings;
use pgrx::datum::DatumWithOid;

/// True for a row `u` of `unused_object` that no backup and no standby of this server needs. `$1` is [`keep_minutes`].
///
/// Only a connected standby reports what it has replayed; a slot's `restart_lsn` is what it has received. So a physical slot that has
/// been used and is not connected holds back every object, as does a WAL sender that has not reported yet, such as a base backup's.
/// `pg_receivewal` reports a write position and never replays.
pub const EXPIRED: &str = "(u.unused_at <= now() - pg_catalog.make_interval(mins => $1)
    AND u.unused_lsn <= pg_catalog.pg_current_wal_flush_lsn()
    AND u.unused_lsn <= ALL (SELECT COALESCE(r.replay_lsn, r.write_lsn, '0/0')
        FROM pg_catalog.pg_stat_replication r FULL JOIN pg_catalog.pg_replication_slots s ON s.active_pid = r.pid
        WHERE s.slot_type IS DISTINCT FROM 'logical' AND (r.pid IS NOT NULL OR s.wal_status IS NOT NULL)))";

/// [`settings::keep`], as a query parameter.
pub fn keep_minutes() -> DatumWithOid<'static> {
    ((settings::keep().as_secs() / 60) as i32).into()
}
