//! The VACUUM interface of Orochi's index access methods.

use crate::pg::pg_sys::{self, IndexBulkDeleteResult, IndexVacuumInfo};
use crate::pg::{Rel, compat};

/// What was done to an index.
pub struct Removed {
    pub rows: u64,
    pub live: u64,
}

/// The result of `ambulkdelete`, which may be called several times.
///
/// # Safety
/// `result` must be what core passes to that function.
pub unsafe fn report(result: *mut IndexBulkDeleteResult, index: Rel, removed: Removed) -> *mut IndexBulkDeleteResult {
    // SAFETY: the caller's promise; core frees the result.
    unsafe {
        let result = made(result);
        (*result).num_pages = index.physical_blocks();
        (*result).estimated_count = false;
        (*result).num_index_tuples = removed.live as f64;
        (*result).tuples_removed += removed.rows as f64;
        result
    }
}

/// The result of `amvacuumcleanup`: where no row had to go, as many entries as the table has rows.
///
/// # Safety
/// The arguments must be those that core passes to that function.
pub unsafe fn finish(info: *mut IndexVacuumInfo, result: *mut IndexBulkDeleteResult) -> *mut IndexBulkDeleteResult {
    // SAFETY: the caller's promise.
    unsafe {
        if (*info).analyze_only || !result.is_null() {
            return result;
        }
        let result = made(result);
        (*result).num_pages = Rel::new((*info).index).physical_blocks();
        (*result).estimated_count = true;
        (*result).num_index_tuples = (*info).num_heap_tuples;
        result
    }
}

unsafe fn made(result: *mut IndexBulkDeleteResult) -> *mut IndexBulkDeleteResult {
    // SAFETY: memory for one, all zeros.
    if result.is_null() { unsafe { pg_sys::palloc0(size_of::<IndexBulkDeleteResult>()).cast() } } else { result }
}

/// Lets VACUUM be cancelled, and sleep as its cost settings say.
pub fn yield_cpu() {
    // SAFETY: no lock is held here.
    unsafe { compat::vacuum_delay_point() };
}
