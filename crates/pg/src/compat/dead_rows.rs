//! Dead tuple counts from the cumulative statistics system.

use crate::pg_sys;

// PRIVATE: [relcache] Adds up the dead rows in a table's pending statistics and in those of open subtransactions.
// Check: `AtEOXact_PgStat_Relations`.
/// Rows that have been deleted, updated or rolled back since VACUUM was there, those of this session that it has not reported yet among them.
///
/// # Safety
/// `relation` must be open.
pub unsafe fn dead_rows(relation: pg_sys::Relation) -> i64 {
    // SAFETY: `relation` is open. Its statistics entry and pending counts are null or local to this backend, and nothing here frees them.
    unsafe {
        let reported = pg_sys::pgstat_fetch_stat_tabentry((*relation).rd_id).as_ref().map_or(0, |entry| {
            #[cfg(feature = "pg15")]
            return entry.n_dead_tuples;
            #[cfg(not(feature = "pg15"))]
            return entry.dead_tuples;
        });
        let Some(pending) = (*relation).pgstat_info.as_ref() else { return reported };
        #[cfg(feature = "pg15")]
        let mut own = pending.t_counts.t_delta_dead_tuples;
        #[cfg(not(feature = "pg15"))]
        let mut own = pending.counts.delta_dead_tuples;
        let mut transaction = pending.trans;
        while let Some(level) = transaction.as_ref() {
            own += level.tuples_updated + level.tuples_deleted;
            transaction = level.upper;
        }
        reported + own
    }
}
