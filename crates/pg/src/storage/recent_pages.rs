//! Caches the buffers of pages that a session reads in every statement, which avoids buffer table lookups and file size
//! system calls.

use crate::access::page::Page;
use crate::pg_sys::{BlockNumber, Buffer};
use crate::{Rel, compat};
use std::cell::Cell;

const SLOTS: usize = 256;

thread_local! {
    /// A file's number, a block, and the buffer that it was in; 0 is none.
    static BUFFERS: [Cell<(u32, BlockNumber, Buffer)>; SLOTS] = const { [const { Cell::new((0, 0, 0)) }; SLOTS] };
}

fn slot(relation: Rel, block: BlockNumber) -> usize {
    (relation.file().scattered() + block as usize) % SLOTS
}

/// Pins a page if it is still in its cached buffer. That proves that the block exists, because truncation drops buffers
/// first.
#[inline]
pub(crate) fn pin_cached(relation: Rel, block: BlockNumber) -> Option<Page> {
    let file = relation.file().number;
    let (cached_file, cached_block, buffer) = BUFFERS.with(|all| all[slot(relation, block)].get());
    // A temporary file may have the number of another one.
    let is_cached = (cached_file, cached_block) == (file, block) && buffer > 0 && !relation.is_temporary();
    // SAFETY: the relation is open, and the buffer one of the server's; if the answer is true it is pinned.
    unsafe { (is_cached && compat::pin_recent(relation.raw(), block, buffer)).then(|| Page::pinned(buffer)) }
}

/// Pins a page that exists.
#[inline]
pub fn read(relation: Rel, block: BlockNumber) -> Page {
    pin_cached(relation, block).unwrap_or_else(|| read_and_cache(relation, block))
}

/// Pins a page that may be beyond the relation's end.
#[inline]
pub fn read_if_exists(relation: Rel, block: BlockNumber) -> Option<Page> {
    pin_cached(relation, block)
        .or_else(|| (block < relation.physical_blocks()).then(|| read_and_cache(relation, block)))
}

fn read_and_cache(relation: Rel, block: BlockNumber) -> Page {
    let (file, page) = (relation.file().number, Page::read(relation, block));
    BUFFERS.with(|all| all[slot(relation, block)].set((file, block, page.buffer())));
    page
}
