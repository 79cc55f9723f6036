//! Table scans and progress reports for index builds.

pub mod parallel;

use crate::Rel;
use crate::access::tid::Tid;
use crate::memory::ScratchContext;
use crate::pg_sys::{self, Datum, IndexInfo, Relation};
use crate::types::varlena;
use std::ffi::c_void;
use std::slice::from_raw_parts;

/// A row to index, with one value per index column. The first value is not null.
pub struct Row<'a> {
    pub tid: Tid,
    pub index: Rel<'a>,
    pub values: &'a [Datum],
    pub nulls: &'a [bool],
}

impl Row<'_> {
    /// The payload of the key, detoasted into the row's memory context.
    pub fn key(&self) -> &[u8] {
        // SAFETY: the key of every operator class is a varlena, and `new` has excluded NULL.
        unsafe { varlena::bytes(self.values[0]) }
    }

    /// `None` if the key is null.
    ///
    /// # Safety
    /// The arguments must be those of `aminsert` or of a build callback, and the row must not outlive that call.
    pub unsafe fn new(
        index: Relation,
        tid: pg_sys::ItemPointer,
        values: *const Datum,
        nulls: *const bool,
    ) -> Option<Self> {
        // SAFETY: both arrays have one element per index column.
        unsafe {
            let columns = (*(*index).rd_att).natts as usize;
            (!*nulls).then(|| Self {
                tid: (*tid).into(),
                index: Rel::new(index),
                values: from_raw_parts(values, columns),
                nulls: from_raw_parts(nulls, columns),
            })
        }
    }
}

/// A running `ambuild`.
#[derive(Clone, Copy)]
pub struct Build<'r> {
    pub table: Rel<'r>,
    pub index: Rel<'r>,
    info: *mut IndexInfo,
}

impl<'r> Build<'r> {
    /// # Safety
    /// The arguments must be those of `ambuild`, and the value must not outlive that call.
    pub unsafe fn new(table: Rel<'r>, index: Rel<'r>, info: *mut IndexInfo) -> Self {
        Self { table, index, info }
    }

    /// The build of an index that CREATE INDEX CONCURRENTLY is validating.
    pub fn concurrent(table: Rel<'r>, index: Rel<'r>) -> Self {
        // SAFETY: the index is open, and the new structure belongs to the caller's memory context.
        unsafe {
            let info = pg_sys::BuildIndexInfo(index.raw());
            (*info).ii_Concurrent = true;
            Self { table, index, info }
        }
    }

    /// Visits each row whose key is not null, in a memory context that is freed after the row. Returns the table's row count.
    pub fn scan(&self, visit: impl FnMut(&Row)) -> f64 {
        // SAFETY: with a null scan the table access method starts its own.
        unsafe { self.scan_with(std::ptr::null_mut(), true, visit) }
    }

    /// # Safety
    /// `scan` must be null or a new scan of the table, which this ends.
    unsafe fn scan_with<F: FnMut(&Row)>(&self, scan: pg_sys::TableScanDesc, progress: bool, mut visit: F) -> f64 {
        let (table, index, state) = (self.table.raw(), self.index.raw(), (&raw mut visit).cast());
        // SAFETY: the relations are open, and `visit` outlives the scan.
        unsafe {
            pg_sys::table_index_build_scan(table, index, self.info, true, progress, Some(callback::<F>), state, scan)
        }
    }
}

#[pgrx::pg_guard]
unsafe extern "C-unwind" fn callback<F: FnMut(&Row)>(
    index: Relation,
    tid: pg_sys::ItemPointer,
    values: *mut Datum,
    nulls: *mut bool,
    _is_alive: bool,
    visit: *mut c_void,
) {
    // SAFETY: the scan passes back the pointer to `F` that it was given, and one value per index column.
    unsafe {
        if let Some(row) = Row::new(index, tid, values, nulls) {
            let _scratch = ScratchContext::enter();
            (*visit.cast::<F>())(&row);
        }
    }
}

/// Sets the phase in `pg_stat_progress_create_index`, by its number in `ambuildphasename`. Phase 1 is "initializing".
pub fn report_phase(phase: u64) {
    report(pg_sys::PROGRESS_CREATEIDX_SUBPHASE, phase);
}

/// Sets `blocks_done` and `blocks_total`.
pub fn report_blocks(done: u32, total: u32) {
    report(pg_sys::PROGRESS_SCAN_BLOCKS_TOTAL, total.into());
    report(pg_sys::PROGRESS_SCAN_BLOCKS_DONE, done.into());
}

/// Sets `tuples_total`.
pub fn report_total(tuples: u64) {
    report(pg_sys::PROGRESS_CREATEIDX_TUPLES_TOTAL, tuples);
}

/// Sets `tuples_done`. Only the leader's reports are shown.
pub fn report_done(tuples: u64) {
    report(pg_sys::PROGRESS_CREATEIDX_TUPLES_DONE, tuples);
}

fn report(column: u32, value: u64) {
    // SAFETY: writes a valid column of this backend's own progress entry.
    unsafe { pg_sys::pgstat_progress_update_param(column as i32, value as i64) };
}
