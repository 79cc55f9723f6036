//! What VACUUM and ANALYZE record and report.

use crate::pg_sys;

/// Writes a relation's statistics into pg_class.
///
/// # Safety
/// `relation` must be open, in a transaction that may write.
pub(crate) unsafe fn update_relstats(
    relation: pg_sys::Relation,
    pages: u32,
    tuples: f64,
    has_index: bool,
    frozen: pg_sys::TransactionId,
) {
    // SAFETY: `relation` is open, the transaction may write pg_class, and both outputs are locals.
    unsafe {
        let multi = if frozen == pg_sys::InvalidTransactionId {
            pg_sys::MultiXactId::from(0u32)
        } else {
            pg_sys::GetOldestMultiXactId()
        };
        let (mut frozen_updated, mut multi_updated) = (false, false);
        #[cfg(feature = "pg18")]
        pg_sys::vac_update_relstats(
            relation,
            pages,
            tuples,
            0,
            0,
            has_index,
            frozen,
            multi,
            &mut frozen_updated,
            &mut multi_updated,
            false,
        );
        #[cfg(not(feature = "pg18"))]
        pg_sys::vac_update_relstats(
            relation,
            pages,
            tuples,
            0,
            has_index,
            frozen,
            multi,
            &mut frozen_updated,
            &mut multi_updated,
            false,
        );
    }
}

/// Tells the statistics system that a table was vacuumed, and how many rows live and how many are dead, but not to everybody yet.
///
/// # Safety
/// `relation` must be open.
pub(crate) unsafe fn report_vacuum(relation: pg_sys::Relation, live: i64, dead: i64, started: i64) {
    // SAFETY: `relation` is open, and only its OID is passed on.
    unsafe {
        #[cfg(feature = "pg18")]
        pg_sys::pgstat_report_vacuum((*relation).rd_id, false, live, dead, started);
        #[cfg(not(feature = "pg18"))]
        {
            let _ = started;
            pg_sys::pgstat_report_vacuum((*relation).rd_id, false, live, dead);
        }
    }
}

/// The argument of an index's VACUUM callbacks.
///
/// # Safety
/// Both relations must be open.
pub(crate) unsafe fn index_vacuum_info(
    table: pg_sys::Relation,
    index: pg_sys::Relation,
    tuples: f64,
    strategy: pg_sys::BufferAccessStrategy,
) -> pg_sys::IndexVacuumInfo {
    let _ = table;
    pg_sys::IndexVacuumInfo {
        index,
        #[cfg(not(feature = "pg15"))]
        heaprel: table,
        analyze_only: false,
        report_progress: false,
        estimated_count: true,
        message_level: pg_sys::DEBUG2 as i32,
        num_heap_tuples: tuples,
        strategy,
    }
}

/// Sets only `relpages` and `reltuples`, in place. The table, or that of an index, must be locked as by ANALYZE.
pub fn set_measured_size(relation: crate::Rel, pages: u32, tuples: f64) {
    // SAFETY: the relation is open. Invalid horizons and "in an outer transaction" leave the other columns alone.
    unsafe {
        pg_sys::vac_update_relstats(
            relation.raw(),
            pages,
            tuples,
            0,
            #[cfg(feature = "pg18")]
            0,
            true,
            pg_sys::InvalidTransactionId,
            0u32.into(),
            &mut false,
            &mut false,
            true,
        );
    }
}
