//! Bulk deletion of tuples on one heap page.
//!
//! `heap_delete` locks the page and writes a WAL record for each tuple. This does so once per page, with a generic WAL
//! record that any server can replay. Tuples that another transaction has locked or modified are left to `heap_delete`.

use super::page::Page;
use super::tuple::View;
use crate::access::tid::Tid;
use crate::transaction::ids::{Cid, Xid};
use crate::transaction::state;
use crate::{Rel, pg_sys};

/// The infomask bits that describe xmax.
const XMAX_BITS: u32 = pg_sys::HEAP_XMAX_COMMITTED
    | pg_sys::HEAP_XMAX_INVALID
    | pg_sys::HEAP_XMAX_IS_MULTI
    | pg_sys::HEAP_XMAX_EXCL_LOCK
    | pg_sys::HEAP_XMAX_KEYSHR_LOCK
    | pg_sys::HEAP_XMAX_LOCK_ONLY;
const MOVED: u32 = pg_sys::HEAP_MOVED_OFF | pg_sys::HEAP_MOVED_IN;

/// Of up to 64 tuples on one page, deletes those that are `wanted`, committed, and neither deleted nor locked. Returns
/// a bitmap of the deleted ones.
pub fn delete(table: Rel, tids: &[Tid], cid: Cid, wanted: impl Fn(usize, View<'_>) -> bool) -> u64 {
    let Some(first) = tids.first() else { return 0 };
    // Only `heap_delete` checks for serialization conflicts.
    if state::is_serializable() {
        return 0;
    }
    let page = Page::read(table, first.block());
    // SAFETY: the page is pinned, and locked exclusively until the change is complete.
    unsafe {
        let xid = Xid::current();
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        let found = if page.is_all_visible() { 0 } else { find(&page, tids, wanted) };
        if found != 0 {
            mark(table, &page, tids, found, xid, cid);
        }
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
        (0..found.count_ones()).for_each(|_| pg_sys::pgstat_count_heap_delete(table.raw()));
        found
    }
}

/// A bitmap of the tuples whose hint bits allow deletion.
///
/// # Safety
/// The page must be locked.
unsafe fn find(page: &Page, tids: &[Tid], wanted: impl Fn(usize, View<'_>) -> bool) -> u64 {
    let mut found = 0;
    for (number, tid) in tids.iter().enumerate().take(64) {
        let Some((header, len)) = page.tuple(tid.offset()) else { continue };
        // SAFETY: the tuple is on a page that is pinned and locked.
        let tuple = unsafe { View::new(header, len) };
        let flags = u32::from(tuple.header().t_infomask);
        let settled = pg_sys::HEAP_XMIN_COMMITTED | pg_sys::HEAP_XMAX_INVALID;
        found |= u64::from(flags & settled == settled && wanted(number, tuple)) << number;
    }
    found
}

// PRIVATE: [speed] Deletes a page's tuples at once, by writing their headers.
// Without it: 1.25x for compaction.
// Check: `heap_delete`.
/// Writes the transaction into the tuples as heap_delete does.
///
/// # Safety
/// The page must be locked exclusively, and contain the tuples.
unsafe fn mark(table: Rel, page: &Page, tids: &[Tid], found: u64, xid: Xid, cid: Cid) {
    // SAFETY: the working copy has the page's layout, and becomes the page in GenericXLogFinish.
    unsafe {
        let base = pg_sys::BufferGetPage(page.buffer()).cast_const().cast::<u8>();
        let state = pg_sys::GenericXLogStart(table.raw());
        let copy = pg_sys::GenericXLogRegisterBuffer(state, page.buffer(), 0).cast::<u8>();
        for (_, tid) in tids.iter().enumerate().filter(|(number, _)| found >> number & 1 == 1) {
            let Some((header, _)) = page.tuple(tid.offset()) else { continue };
            let header =
                &mut *copy.add(header.cast::<u8>().offset_from(base) as usize).cast::<pg_sys::HeapTupleHeaderData>();
            header.t_infomask &= !((XMAX_BITS | MOVED | pg_sys::HEAP_COMBOCID) as u16);
            header.t_infomask2 &= !(pg_sys::HEAP_HOT_UPDATED as u16);
            header.t_infomask2 |= pg_sys::HEAP_KEYS_UPDATED as u16;
            header.t_choice.t_heap.t_xmax = xid.raw();
            header.t_choice.t_heap.t_field3.t_cid = cid.0;
            header.t_ctid = tid.raw();
        }
        let header = &mut *copy.cast::<pg_sys::PageHeaderData>();
        let oldest = Xid::from(header.pd_prune_xid);
        if !oldest.is_valid() || xid.precedes(oldest) {
            header.pd_prune_xid = xid.raw();
        }
        pg_sys::GenericXLogFinish(state);
    }
}
