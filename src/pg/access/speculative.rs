//! Confirms speculative insertions (INSERT ... ON CONFLICT).
//!
//! Logical decoding pairs the WAL record of `heap_finish_speculative` with that of the insertion, and fails if it
//! skipped the insertion. This writes a generic WAL record instead, which any server can replay and which is not
//! decoded.

use super::page::Page;
use crate::pg::{Rel, pg_sys};

/// Makes a tuple count that this transaction has inserted on probation.
pub fn confirm(table: Rel, place: pg_sys::ItemPointerData) {
    let (block, offset) = pgrx::itemptr::item_pointer_get_both(place);
    let page = Page::read(table, block);
    // SAFETY: the page is pinned, and locked exclusively until the change is complete; the working copy has the page's layout, and becomes the page in
    // GenericXLogFinish.
    unsafe {
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        if let Some((header, _)) = page.tuple(offset) {
            let base = pg_sys::BufferGetPage(page.buffer()).cast_const().cast::<u8>();
            let state = pg_sys::GenericXLogStart(table.raw());
            let copy = pg_sys::GenericXLogRegisterBuffer(state, page.buffer(), 0).cast::<u8>();
            let at = header.cast::<u8>().offset_from(base) as usize;
            // Where the token was, a tuple points to itself.
            (*copy.add(at).cast::<pg_sys::HeapTupleHeaderData>()).t_ctid = place;
            pg_sys::GenericXLogFinish(state);
        }
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
    }
}
