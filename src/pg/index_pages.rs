//! Pages of an index of ours: what lies behind their headers, read under a lock and changed with a WAL record.

use super::Rel;
use pgrx::pg_sys;

/// Bytes of a page behind its header.
pub const CONTENT: usize = pg_sys::BLCKSZ as usize - HEADER;
const HEADER: usize = 24;

/// A pinned and locked buffer.
struct Locked(pg_sys::Buffer);

impl Locked {
    fn new(index: Rel, block: u32, mode: u32) -> Self {
        // SAFETY: the index is open; a block that is not there is an error.
        unsafe {
            let buffer = pg_sys::ReadBuffer(index.raw(), block);
            pg_sys::LockBuffer(buffer, mode as i32);
            Self(buffer)
        }
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        if !super::unwinding() {
            // SAFETY: pinned and locked when it was made.
            unsafe { pg_sys::UnlockReleaseBuffer(self.0) }
        }
    }
}

/// What `look` finds on a page.
#[inline]
pub fn read<R>(index: Rel, block: u32, look: impl FnOnce(&[u8]) -> R) -> R {
    let locked = Locked::new(index, block, pg_sys::BUFFER_LOCK_SHARE);
    // SAFETY: the page stays as it is while it is locked, and is as long as all pages; its content begins at a multiple of 8.
    look(unsafe { std::slice::from_raw_parts(pg_sys::BufferGetPage(locked.0).cast::<u8>().add(HEADER), CONTENT) })
}

/// Changes some pages, at most four, together: all of it is there after a crash, or nothing. They are locked in the order in which they are given.
pub fn change<const N: usize, R>(index: Rel, blocks: [u32; N], edit: impl FnOnce([&mut [u8]; N]) -> R) -> R {
    const { assert!(N <= 4, "a generic WAL record has no more pages") };
    let locked = blocks.map(|block| Locked::new(index, block, pg_sys::BUFFER_LOCK_EXCLUSIVE));
    // SAFETY: the working copies have the pages' layout, do not overlap, and become the pages in GenericXLogFinish.
    unsafe {
        let state = pg_sys::GenericXLogStart(index.raw());
        let pages = std::array::from_fn(|number| {
            let is_new = pg_sys::PageIsNew(pg_sys::BufferGetPage(locked[number].0));
            let flags = if is_new { pg_sys::GENERIC_XLOG_FULL_IMAGE } else { 0 };
            let page = pg_sys::GenericXLogRegisterBuffer(state, locked[number].0, flags as i32);
            if is_new {
                init(page);
            }
            std::slice::from_raw_parts_mut(page.cast::<u8>().add(HEADER), CONTENT)
        });
        let result = edit(pages);
        pg_sys::GenericXLogFinish(state);
        result
    }
}

/// Makes a page whose content is all in use: what PostgreSQL takes for a hole it does not keep.
///
/// # Safety
/// `page` must be memory of a page.
unsafe fn init(page: pg_sys::Page) {
    // SAFETY: the caller's promise.
    unsafe {
        pg_sys::PageInit(page, pg_sys::BLCKSZ as usize, 0);
        (*page.cast::<pg_sys::PageHeaderData>()).pd_lower = pg_sys::BLCKSZ as u16;
    }
}

/// Makes the file at least so many blocks long.
pub fn extend(index: Rel, blocks: u32) {
    while_alone(index, || (index.physical_blocks()..blocks).for_each(|_| _ = add_block(index)));
}

/// Makes the file one block longer, and returns its number.
pub fn extend_by_one(index: Rel) -> u32 {
    while_alone(index, || add_block(index))
}

/// Does something while nobody else makes the file longer.
fn while_alone<R>(index: Rel, act: impl FnOnce() -> R) -> R {
    let lock = pg_sys::ExclusiveLock as pg_sys::LOCKMODE;
    // SAFETY: the index is open for writing. An error gives the lock back, as all of its transaction's.
    unsafe { pg_sys::LockRelationForExtension(index.raw(), lock) };
    let result = act();
    // SAFETY: locked above.
    unsafe { pg_sys::UnlockRelationForExtension(index.raw(), lock) };
    result
}

fn add_block(index: Rel) -> u32 {
    // SAFETY: the index is open for writing, and its callers hold the lock for that.
    unsafe {
        let buffer = pg_sys::ReadBuffer(index.raw(), pg_sys::InvalidBlockNumber);
        let block = pg_sys::BufferGetBlockNumber(buffer);
        pg_sys::ReleaseBuffer(buffer);
        block
    }
}

/// Appends pages to an index that nobody else sees, without WAL; [`log_all`] writes it in the end.
pub fn append(index: Rel, contents: &[u8]) {
    // SAFETY: the new page is locked until it is filled.
    unsafe {
        let buffer = pg_sys::ReadBuffer(index.raw(), pg_sys::InvalidBlockNumber);
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        let page = pg_sys::BufferGetPage(buffer);
        init(page);
        std::slice::from_raw_parts_mut(page.cast::<u8>().add(HEADER), CONTENT).copy_from_slice(contents);
        pg_sys::MarkBufferDirty(buffer);
        pg_sys::UnlockReleaseBuffer(buffer);
    }
}

/// Writes a page of an index that nobody else sees anew, without WAL.
pub fn write(index: Rel, block: u32, contents: &[u8]) {
    let locked = Locked::new(index, block, pg_sys::BUFFER_LOCK_EXCLUSIVE);
    // SAFETY: the page is locked.
    unsafe {
        std::slice::from_raw_parts_mut(pg_sys::BufferGetPage(locked.0).cast::<u8>().add(HEADER), CONTENT)
            .copy_from_slice(contents);
        pg_sys::MarkBufferDirty(locked.0);
    }
}

/// Writes all pages of a new index to the WAL, if it has one.
pub fn log_all(index: Rel) {
    // SAFETY: the index is open, and all of its pages are filled.
    unsafe {
        if index.needs_wal() {
            pg_sys::log_newpage_range(index.raw(), pg_sys::ForkNumber::MAIN_FORKNUM, 0, index.physical_blocks(), true);
        }
    }
}

/// Appends a page to the fork from which an unlogged index is made anew after a crash.
pub fn write_initial(index: Rel, contents: &[u8]) {
    // SAFETY: as for `append`; this fork's pages are always logged.
    unsafe {
        let fork = pg_sys::ForkNumber::INIT_FORKNUM;
        let mode = pg_sys::ReadBufferMode::RBM_NORMAL;
        let buffer =
            pg_sys::ReadBufferExtended(index.raw(), fork, pg_sys::InvalidBlockNumber, mode, std::ptr::null_mut());
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        let page = pg_sys::BufferGetPage(buffer);
        init(page);
        std::slice::from_raw_parts_mut(page.cast::<u8>().add(HEADER), contents.len()).copy_from_slice(contents);
        // Page and record change together, or the server starts anew.
        pg_sys::CritSectionCount += 1;
        pg_sys::MarkBufferDirty(buffer);
        pg_sys::log_newpage_buffer(buffer, true);
        pg_sys::CritSectionCount -= 1;
        pg_sys::UnlockReleaseBuffer(buffer);
    }
}

/// Keeps [`settle`] waiting as long as it lives.
pub struct Writing(Rel);

impl Writing {
    /// Notes that links of the index are being written.
    pub fn begin(index: Rel) -> Self {
        // SAFETY: the index is open.
        unsafe { pg_sys::LockPage(index.raw(), 0, pg_sys::ShareLock as pg_sys::LOCKMODE) };
        Self(index)
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        if !super::unwinding() {
            // SAFETY: locked when it was made.
            unsafe { pg_sys::UnlockPage(self.0.raw(), 0, pg_sys::ShareLock as pg_sys::LOCKMODE) };
        }
    }
}

/// Waits until all who are writing links now have done so.
pub fn settle(index: Rel) {
    // SAFETY: the index is open.
    unsafe {
        pg_sys::LockPage(index.raw(), 0, pg_sys::ExclusiveLock as pg_sys::LOCKMODE);
        pg_sys::UnlockPage(index.raw(), 0, pg_sys::ExclusiveLock as pg_sys::LOCKMODE);
    }
}
