//! Progress reporting for table rewrites, in `pg_stat_progress_cluster`, and the progress of ANALYZE.

use crate::pg_sys;

/// The phases, by their numbers in the view.
#[derive(Clone, Copy)]
pub enum Phase {
    Reading = 1,
    Writing = 4,
    Indexing = 6,
}

/// The table is in the view until this is dropped.
pub struct Progress(());

impl Progress {
    pub fn begin(table: pg_sys::Oid, phase: Phase) -> Self {
        // SAFETY: writes to this process's own entry.
        unsafe { pg_sys::pgstat_progress_start_command(pg_sys::ProgressCommandType::PROGRESS_COMMAND_CLUSTER, table) };
        set(pg_sys::PROGRESS_CLUSTER_COMMAND, pg_sys::PROGRESS_CLUSTER_COMMAND_CLUSTER.into());
        let begun = Self(());
        begun.phase(phase);
        begun
    }

    pub fn phase(&self, phase: Phase) {
        set(pg_sys::PROGRESS_CLUSTER_PHASE, phase as u64);
    }

    /// Reports the number of rows read.
    pub fn read(&self, rows: u64) {
        set(pg_sys::PROGRESS_CLUSTER_HEAP_TUPLES_SCANNED, rows);
    }

    /// Reports the number of rows written.
    pub fn written(&self, rows: u64) {
        set(pg_sys::PROGRESS_CLUSTER_HEAP_TUPLES_WRITTEN, rows);
    }
}

// PRIVATE: [session] Reads this backend's progress phase, to tell when ANALYZE asks for the sizes of a table's
// children.
// Check: `do_analyze_rel` reports the phase before it calls `acquire_inherited_sample_rows`.
/// Whether ANALYZE is sampling the partitions or children of a table. Always false without `track_activities`.
pub fn is_sampling_children() -> bool {
    // SAFETY: the entry is null or stays mapped, and only this process writes to it.
    unsafe { pg_sys::MyBEEntry.as_ref() }.is_some_and(|entry| {
        entry.st_progress_command == pg_sys::ProgressCommandType::PROGRESS_COMMAND_ANALYZE
            && entry.st_progress_param[pg_sys::PROGRESS_ANALYZE_PHASE as usize]
                == i64::from(pg_sys::PROGRESS_ANALYZE_PHASE_ACQUIRE_SAMPLE_ROWS_INH)
    })
}

pub(crate) fn set(column: u32, value: u64) {
    // SAFETY: writes to this process's own entry, and the callers pass `PROGRESS_*` constants, which are within its array.
    unsafe { pg_sys::pgstat_progress_update_param(column as i32, value as i64) };
}

impl Drop for Progress {
    fn drop(&mut self) {
        // SAFETY: resets this process's own entry, and raises nothing.
        unsafe { pg_sys::pgstat_progress_end_command() };
    }
}
