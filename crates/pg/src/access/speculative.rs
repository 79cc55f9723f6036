//! Confirms speculative insertions (INSERT ... ON CONFLICT).
//!
//! Logical decoding pairs the WAL record of `heap_finish_speculative` with that of the insertion, and fails if it
//! skipped the insertion. This writes a generic WAL record instead, which any server can replay and which is not
//! decoded.

use super::page::Page;
use crate::access::tid::Tid;
use crate::{Rel, pg_sys};

// PRIVATE: [wal] Confirms a speculative insertion with a record that is not decoded.
// Check: `heap_finish_speculative`.
/// Confirms a tuple that this transaction has inserted speculatively.
pub fn confirm(table: Rel, place: Tid) {
    let (block, offset) = place.parts();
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
            // Replace the token with the tuple's own TID.
            (*copy.add(at).cast::<pg_sys::HeapTupleHeaderData>()).t_ctid = place.raw();
            pg_sys::GenericXLogFinish(state);
        }
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
    }
}

/// Removes a tuple of a failed speculative insertion. In a TOAST relation, any tuple that this transaction inserted qualifies.
pub fn abort(table: Rel, mut tid: Tid) {
    // SAFETY: the relation is open, and PostgreSQL raises an error for another transaction's tuple.
    unsafe { pg_sys::heap_abort_speculative(table.raw(), tid.as_ptr()) }
}
