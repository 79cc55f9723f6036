//! How large a table's values are, according to its statistics and its TOAST table.

use crate::LockMode;
use crate::catalog::types::TypeLayout;
use crate::pg_sys::{self, Oid};
use crate::{OidExt, Rel};

/// 0 if unknown. An out-of-line value counts as its pointer.
pub fn average(table: Oid, column: i16) -> i32 {
    // SAFETY: a system cache lookup, which tolerates a missing row.
    unsafe { pg_sys::get_attavgwidth(table, column) }
}

/// The size of the largest most common value or histogram bound of a variable-length column.
pub fn longest_sample(table: Oid, column: i16) -> Option<usize> {
    let cache = pg_sys::SysCacheIdentifier::STATRELATTINH as i32;
    // SAFETY: the cache entry and each slot are read before they are released, and only varlenas are measured.
    unsafe {
        let row = pg_sys::SearchSysCache3(cache, table.into(), column.into(), false.into());
        if row.is_null() {
            return None;
        }
        let mut longest = None;
        for kind in [pg_sys::STATISTIC_KIND_MCV, pg_sys::STATISTIC_KIND_HISTOGRAM] {
            let mut slot = pg_sys::AttStatsSlot::default();
            if pg_sys::get_attstatsslot(&mut slot, row, kind as i32, Oid::INVALID, pg_sys::ATTSTATSSLOT_VALUES as i32) {
                let count = if TypeLayout::of(slot.valuetype).len == -1 { slot.nvalues as usize } else { 0 };
                longest =
                    longest.max((0..count).map(|at| pgrx::varsize_any((*slot.values.add(at)).cast_mut_ptr())).max());
                pg_sys::free_attstatsslot(&mut slot);
            }
        }
        pg_sys::ReleaseSysCache(row);
        longest
    }
}

/// `None` without a TOAST table.
pub fn toast_pages(table: Rel) -> Option<u32> {
    // SAFETY: the table is open, so it has its pg_class row, and its TOAST table cannot be dropped.
    unsafe {
        let toast = (*(*table.raw()).rd_rel).reltoastrelid.valid()?;
        let toast = pg_sys::relation_open(toast, LockMode::AccessShare.raw());
        let pages = pg_sys::RelationGetNumberOfBlocksInFork(toast, pg_sys::ForkNumber::MAIN_FORKNUM);
        pg_sys::relation_close(toast, LockMode::AccessShare.raw());
        Some(pages)
    }
}
