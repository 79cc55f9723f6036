//! When a chunk was last accessed.
//!
//! Queries pay nothing for this. Each call compares the chunk's row counters in PostgreSQL's cumulative statistics with those of the
//! previous call, and takes any difference for an access now.

use super::{as_catalog_owner, tables_of};
use crate::pg::types::regclass::RegClass;
use crate::pg::{pg_sys, server, spi};
use pgrx::prelude::*;

const OBSERVE: &str = "
    WITH observed AS (
        SELECT COALESCE(sum(pg_stat_get_tuples_returned(r) + pg_stat_get_tuples_fetched(r) + pg_stat_get_tuples_inserted(r)), 0) AS tuples
        FROM (SELECT unnest($2) UNION ALL SELECT indexrelid FROM pg_index WHERE indrelid = ANY ($2)) relations (r)),
    known AS (SELECT * FROM orochi_internal.chunk_access WHERE chunk = $1),
    changed AS (
        INSERT INTO orochi_internal.chunk_access SELECT $1, tuples, clock_timestamp() FROM observed WHERE tuples NOT IN (SELECT tuples FROM known)
        ON CONFLICT (chunk) DO UPDATE SET tuples = excluded.tuples, accessed_at = excluded.accessed_at RETURNING accessed_at),
    dropped AS (
        DELETE FROM orochi_internal.chunk_access WHERE NOT EXISTS (TABLE known) AND chunk = ANY (ARRAY(
            SELECT a.chunk FROM orochi_internal.chunk_access a WHERE NOT EXISTS (SELECT FROM pg_class c WHERE c.oid = a.chunk) FOR UPDATE SKIP LOCKED)))
    SELECT COALESCE((TABLE changed), (SELECT accessed_at FROM known))";

/// The time of the first call since rows of the chunk were last read or written.
#[pg_extern(volatile, parallel_unsafe)]
fn chunk_last_access(chunk: RegClass) -> Option<TimestampWithTimeZone> {
    server::forbid_if_read_only(c"orochi.chunk_last_access()");
    let arguments = [chunk.0.into(), tables_of(chunk.0, "chunk_last_access").into()];
    // SAFETY: reads a setting of this process.
    let is_tracked = unsafe { pg_sys::pgstat_track_counts };
    // Without statistics, a busy chunk would look idle.
    is_tracked.then(|| as_catalog_owner(|| server::with_system_names(|| spi::execute_one(OBSERVE, &arguments))))?
}

extension_sql!(
    "COMMENT ON FUNCTION orochi.chunk_last_access(regclass) IS 'when a read or write of the chunk was last observed';",
    name = "chunk_last_access_comment",
    requires = [chunk_last_access]
);
