//! Free space on heap pages.

use super::page::Page;
use crate::{Rel, compat, pg_sys};

/// The free bytes on an existing heap page. It is pruned first if that may free `wanted` bytes; a smaller result may be inexact.
pub fn on_page(heap: Rel, block: pg_sys::BlockNumber, wanted: usize) -> usize {
    // SAFETY: the relation is open.
    let recorded = unsafe { pg_sys::GetRecordedFreeSpace(heap.raw(), block) };
    if recorded < wanted && is_all_visible(heap, block) {
        return recorded;
    }
    let page = Page::read(heap, block);
    // SAFETY: the page is pinned and unlocked for pruning, and share-locked while it is read.
    unsafe {
        if recorded < wanted {
            pg_sys::heap_page_prune_opt(heap.raw(), page.buffer());
        }
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_SHARE as i32);
        let free = pg_sys::PageGetHeapFreeSpace(pg_sys::BufferGetPage(page.buffer()));
        pg_sys::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
        free
    }
}

/// Whether nothing on a page is dead.
fn is_all_visible(heap: Rel, block: pg_sys::BlockNumber) -> bool {
    let mut map = pg_sys::InvalidBuffer as pg_sys::Buffer;
    // SAFETY: the relation is open; the map's page is pinned by the call if there is one.
    unsafe {
        let status = pg_sys::visibilitymap_get_status(heap.raw(), block, &mut map);
        if map != pg_sys::InvalidBuffer as pg_sys::Buffer {
            pg_sys::ReleaseBuffer(map);
        }
        u32::from(status) & pg_sys::VISIBILITYMAP_ALL_VISIBLE != 0
    }
}

// PRIVATE: [relcache] Sets a heap's `smgr_targblock`, to choose the page for the next insertions.
// Check: `RelationGetBufferForTuple`.
/// Makes a page this backend's target for insertions.
pub fn prefer(heap: Rel, block: pg_sys::BlockNumber) {
    // SAFETY: the relation is open, and an insertion skips a target without free space.
    unsafe { (*compat::smgr(heap.raw())).smgr_targblock = block };
}
