//! The statistics that a table access method maintains: cumulative counters and `pg_class`.

use crate::transaction::ids::Xid;
use crate::{Rel, compat, pg_sys};

pub fn count_scan(table: Rel) {
    // SAFETY: the counters belong to the open relation.
    unsafe { compat::count_scan(table.raw()) }
}

#[inline]
pub fn count_returned(table: Rel, rows: i64) {
    // SAFETY: the counters belong to the open relation.
    unsafe { compat::count_scan_rows(table.raw(), rows) }
}

#[inline]
pub fn count_update(table: Rel) {
    // SAFETY: the counters belong to the open relation.
    unsafe { compat::count_update(table.raw()) }
}

#[inline]
pub fn count_delete(table: Rel) {
    // SAFETY: the counters belong to the open relation.
    unsafe { pg_sys::pgstat_count_heap_delete(table.raw()) }
}

/// Dead rows since the last VACUUM, including those that this session has not reported yet.
pub fn dead_rows(table: Rel) -> i64 {
    // SAFETY: the counters belong to the open relation.
    unsafe { compat::dead_rows(table.raw()) }
}

/// The result of a VACUUM.
pub struct VacuumReport {
    pub pages: u32,
    pub live_rows: u64,
    pub recently_dead_rows: u64,
    pub has_indexes: bool,
    pub frozen_xid: Xid,
    pub started: i64,
}

impl VacuumReport {
    pub fn record(&self, table: Rel) {
        // SAFETY: the relation is open, and all other arguments are plain values.
        unsafe {
            compat::update_relstats(
                table.raw(),
                self.pages,
                self.live_rows as f64,
                self.has_indexes,
                self.frozen_xid.raw(),
            );
            compat::report_vacuum(table.raw(), self.live_rows as i64, self.recently_dead_rows as i64, self.started);
        }
    }
}

/// The planner's cache of column widths, if it has one.
#[derive(Default)]
pub struct ColumnWidths(*mut i32);

impl ColumnWidths {
    /// # Safety
    /// `widths` must be null, or have an entry at each attribute number of the table that it is used with.
    pub unsafe fn new(widths: *mut i32) -> Self {
        Self(widths)
    }

    /// The estimated width of a row. Fills the cache.
    pub fn row_width(self, table: Rel) -> i32 {
        // SAFETY: the relation is open, and the cache is null or covers its columns.
        unsafe { pg_sys::get_rel_data_width(table.raw(), self.0) }
    }
}
