//! The VACUUM interface of Orochi's index access methods.

use crate::memory::Context;
use crate::pg_sys::{IndexBulkDeleteResult, IndexVacuumInfo};
use crate::{Rel, compat};

/// The entries that a pass has removed, and those that remain.
pub struct Removed {
    pub rows: u64,
    pub live: u64,
}

/// The result of `ambulkdelete`, which may be called several times.
///
/// # Safety
/// `result` must be null or the result of the previous call.
pub unsafe fn report(result: *mut IndexBulkDeleteResult, index: Rel, removed: Removed) -> *mut IndexBulkDeleteResult {
    // SAFETY: the result is newly allocated, or VACUUM has retained it since the previous call.
    let result = unsafe { &mut *if result.is_null() { Context::current().alloc(Default::default()) } else { result } };
    result.num_pages = index.physical_blocks();
    result.estimated_count = false;
    result.num_index_tuples = removed.live as f64;
    result.tuples_removed += removed.rows as f64;
    result
}

/// `amvacuumcleanup`. If no pass was needed, it estimates one entry for each row of the table.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn cleanup(
    info: *mut IndexVacuumInfo,
    result: *mut IndexBulkDeleteResult,
) -> *mut IndexBulkDeleteResult {
    // SAFETY: VACUUM owns `info`, and holds its index open, until this returns.
    let (info, index) = unsafe { (&*info, Rel::new((*info).index)) };
    if info.analyze_only || !result.is_null() {
        return result;
    }
    Context::current().alloc(IndexBulkDeleteResult {
        num_pages: index.physical_blocks(),
        estimated_count: true,
        num_index_tuples: info.num_heap_tuples,
        ..Default::default()
    })
}

/// Checks for interrupts and applies the cost-based delay. No buffer lock should be held.
pub fn delay_point() {
    // SAFETY: the function takes no pointer, and only sleeps or raises an error.
    unsafe { compat::vacuum_delay_point() };
}
