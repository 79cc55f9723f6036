//! Bulk deletion of tuples on one heap page.
//!
//! `heap_delete` locks the page and writes a WAL record for each tuple. This does so once per page, with a generic WAL
//! record that any server can replay. Tuples that another transaction has locked or modified are left to `heap_delete`.

use super::heap;
use super::page::Page;
use super::tuple::View;
use crate::pg::{Rel, pg_sys};

/// What was said of whoever deleted, updated or locked a tuple.
const XMAX_BITS: u32 = pg_sys::HEAP_XMAX_COMMITTED
    | pg_sys::HEAP_XMAX_INVALID
    | pg_sys::HEAP_XMAX_IS_MULTI
    | pg_sys::HEAP_XMAX_EXCL_LOCK
    | pg_sys::HEAP_XMAX_KEYSHR_LOCK
    | pg_sys::HEAP_XMAX_LOCK_ONLY;
const MOVED: u32 = pg_sys::HEAP_MOVED_OFF | pg_sys::HEAP_MOVED_IN;

/// Deletes those of some tuples, at most 64 on the same page, that are `wanted`, committed, and neither deleted nor locked by anybody. The answer has a
/// bit for each, set if it was deleted: the others may be there or not.
pub fn delete(
    table: Rel,
    places: &[pg_sys::ItemPointerData],
    cid: pg_sys::CommandId,
    wanted: impl Fn(usize, View<'_>) -> bool,
) -> u64 {
    let Some(first) = places.first() else { return 0 };
    // Conflicts of serializable transactions are looked for by heap_delete.
    if heap::is_serializable() {
        return 0;
    }
    let page = Page::read(table, pgrx::itemptr::item_pointer_get_both(*first).0);
    // SAFETY: the page is pinned, and locked exclusively until the change is complete.
    unsafe {
        let xid = pg_sys::GetCurrentTransactionId();
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        let found = if page.is_all_visible() { 0 } else { find(&page, places, wanted) };
        if found != 0 {
            mark(table, &page, places, found, xid, cid);
        }
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
        (0..found.count_ones()).for_each(|_| pg_sys::pgstat_count_heap_delete(table.raw()));
        found
    }
}

/// Which of the tuples may be deleted without another look.
///
/// # Safety
/// The page must be locked.
unsafe fn find(page: &Page, places: &[pg_sys::ItemPointerData], wanted: impl Fn(usize, View<'_>) -> bool) -> u64 {
    let mut found = 0;
    for (number, place) in places.iter().enumerate().take(64) {
        let Some((header, len)) = page.tuple(pgrx::itemptr::item_pointer_get_both(*place).1) else { continue };
        // SAFETY: the tuple is on a page that is pinned and locked.
        let tuple = unsafe { View::new(header, len) };
        let flags = u32::from(tuple.header().t_infomask);
        let settled = pg_sys::HEAP_XMIN_COMMITTED | pg_sys::HEAP_XMAX_INVALID;
        found |= u64::from(flags & settled == settled && wanted(number, tuple)) << number;
    }
    found
}

/// Writes the transaction into the tuples as heap_delete does.
///
/// # Safety
/// The page must be locked exclusively, and the tuples be there.
unsafe fn mark(
    table: Rel,
    page: &Page,
    places: &[pg_sys::ItemPointerData],
    found: u64,
    xid: pg_sys::TransactionId,
    cid: pg_sys::CommandId,
) {
    // SAFETY: the working copy has the page's layout, and becomes the page in GenericXLogFinish.
    unsafe {
        let base = pg_sys::BufferGetPage(page.buffer()).cast_const().cast::<u8>();
        let state = pg_sys::GenericXLogStart(table.raw());
        let copy = pg_sys::GenericXLogRegisterBuffer(state, page.buffer(), 0).cast::<u8>();
        for (_, place) in places.iter().enumerate().filter(|(number, _)| found >> number & 1 == 1) {
            let Some((header, _)) = page.tuple(pgrx::itemptr::item_pointer_get_both(*place).1) else { continue };
            let header =
                &mut *copy.add(header.cast::<u8>().offset_from(base) as usize).cast::<pg_sys::HeapTupleHeaderData>();
            header.t_infomask &= !((XMAX_BITS | MOVED | pg_sys::HEAP_COMBOCID) as u16);
            header.t_infomask2 &= !(pg_sys::HEAP_HOT_UPDATED as u16);
            header.t_infomask2 |= pg_sys::HEAP_KEYS_UPDATED as u16;
            header.t_choice.t_heap.t_xmax = xid;
            header.t_choice.t_heap.t_field3.t_cid = cid;
            header.t_ctid = *place;
        }
        let header = &mut *copy.cast::<pg_sys::PageHeaderData>();
        let known = header.pd_prune_xid;
        if known == pg_sys::InvalidTransactionId || pg_sys::TransactionIdPrecedes(xid, known) {
            header.pd_prune_xid = xid;
        }
        pg_sys::GenericXLogFinish(state);
    }
}
