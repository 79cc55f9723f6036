//! Pages of other data in a B-tree's file.
//!
//! They look like empty internal pages to which nothing links, so PostgreSQL neither follows, changes nor recycles them.

use super::Btree;
use crate::access::locked_page::{ExclusivePage, SharedPage};
use crate::access::page::Page;
use crate::compat;
use crate::ffi::headers::BTPageOpaqueData;
use crate::pg_sys::{self, BlockNumber, PageHeaderData};
use crate::storage::recent_pages;

const PAGE: usize = pg_sys::BLCKSZ as usize;
const HEADER: usize = std::mem::offset_of!(PageHeaderData, pd_linp);
/// BTPageOpaqueData without siblings or flags, and with an impossible level.
const SPECIAL: [u8; size_of::<BTPageOpaqueData>()] = *b"\0\0\0\0\0\0\0\0ORPI\0\0\0\0";
const _: () = assert!(std::mem::offset_of!(BTPageOpaqueData, btpo_level) == 8);
/// Bytes of data per page.
pub const CAPACITY: usize = PAGE - HEADER - SPECIAL.len();

/// What a block holds.
pub enum Content<T> {
    Extra(T),
    Tree,
    Zeros,
    EndOfFile,
}

/// Passes the data of an extra page to `take`.
pub fn read<T>(index: Btree, block: BlockNumber, take: impl FnOnce(&[u8]) -> T) -> Content<T> {
    let Some(page) = recent_pages::read_if_exists(index.rel(), block).map(SharedPage::lock) else {
        return Content::EndOfFile;
    };
    match page.bytes()[HEADER..].strip_suffix(&SPECIAL) {
        _ if page.is_new() => Content::Zeros,
        Some(data) => Content::Extra(take(data)),
        None => Content::Tree,
    }
}

// PRIVATE: [wal] Reserves block 0 of a B-tree's file before the build.
// Check: `_bt_uppershutdown` writes the metapage there without shared buffers.
/// Reserves block 0 of an empty file. It bypasses shared buffers, as the build does when it writes the metapage there.
pub fn reserve_metapage(index: Btree) {
    /// Aligned for direct I/O.
    #[repr(C, align(4096))]
    struct Block([u8; PAGE]);
    assert_eq!(index.rel().physical_blocks(), 0);
    let mut zeros = Block([0; PAGE]);
    // SAFETY: the index is open, its file is empty, and the buffer has the size of a block.
    unsafe {
        pg_sys::smgrextend(
            compat::smgr(index.rel().raw()),
            pg_sys::ForkNumber::MAIN_FORKNUM,
            0,
            zeros.0.as_mut_ptr().cast(),
            true,
        )
    }
}

// PRIVATE: [wal] Stores [packed runs](docs/internals/packed-indexes.md) in unlinked B-tree pages.
// Check: `btvacuumpage` neither changes nor recycles them.
/// Overwrites an extra page, or appends one to an index that this process is building.
pub fn write(index: Btree, block: Option<BlockNumber>, data: &[u8]) {
    assert!(data.len() <= CAPACITY);
    let page = Page::read(index.rel(), block.unwrap_or(pg_sys::InvalidBlockNumber));
    let buffer = page.buffer();
    let _locked = ExclusivePage::lock(page);
    // SAFETY: the buffer is locked exclusively, and the working copy has the size of a page.
    unsafe {
        let record = pg_sys::GenericXLogStart(index.rel().raw());
        let page = pg_sys::GenericXLogRegisterBuffer(record, buffer, pg_sys::GENERIC_XLOG_FULL_IMAGE as i32);
        pg_sys::PageInit(page, PAGE, SPECIAL.len());
        (*page.cast::<PageHeaderData>()).pd_upper = HEADER as u16;
        let bytes = std::slice::from_raw_parts_mut(page.cast::<u8>(), PAGE);
        bytes[HEADER..][..data.len()].copy_from_slice(data);
        bytes[HEADER + CAPACITY..].copy_from_slice(&SPECIAL);
        pg_sys::GenericXLogFinish(record);
    }
}
