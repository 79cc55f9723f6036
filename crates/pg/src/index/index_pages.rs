//! Pages of Orochi's indexes: their content is read under a lock and changed with a WAL record.

pub mod patch;

pub use patch::{Patch, patch, patch_pages};

use crate::ffi::infallible;
use crate::storage::buffer_hints;
use crate::{Rel, pg_sys};

/// Bytes of a page after its header.
pub const CONTENT: usize = pg_sys::BLCKSZ as usize - HEADER;
pub(crate) const HEADER: usize = 24;

/// A pinned and locked buffer.
struct Locked(pg_sys::Buffer);

impl Locked {
    #[inline]
    fn new(index: Rel, block: u32, mode: u32) -> Self {
        let buffer = buffer_hints::pin(index, block);
        // SAFETY: the buffer has just been pinned.
        unsafe { infallible::LockBuffer(buffer, mode as i32) };
        Self(buffer)
    }

    #[inline]
    fn page(&self) -> pg_sys::Page {
        // SAFETY: the buffer is pinned; positive numbers are shared buffers, counted from 1.
        unsafe {
            match usize::try_from(self.0 - 1) {
                Ok(shared) => pg_sys::BufferBlocks.add(shared * pg_sys::BLCKSZ as usize),
                Err(_) => pg_sys::BufferGetPage(self.0),
            }
        }
    }

    /// The bytes after the page header, aligned to 8.
    #[inline]
    fn content(&self) -> &[u8] {
        // SAFETY: no other process changes the page while it is locked.
        unsafe { std::slice::from_raw_parts(self.page().cast::<u8>().add(HEADER), CONTENT) }
    }
}

impl Drop for Locked {
    #[inline]
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: `new` pinned and locked the buffer.
            unsafe {
                infallible::LockBuffer(self.0, pg_sys::BUFFER_LOCK_UNLOCK as i32);
                infallible::ReleaseBuffer(self.0);
            }
        }
    }
}

/// Calls `visit` with a page's content, under a shared lock.
#[inline]
pub fn read<R>(index: Rel, block: u32, visit: impl FnOnce(&[u8]) -> R) -> R {
    visit(Locked::new(index, block, pg_sys::BUFFER_LOCK_SHARE).content())
}

/// Changes up to four pages atomically, with one WAL record. They are locked in the given order.
pub fn change<const N: usize, R>(index: Rel, blocks: [u32; N], edit: impl FnOnce([&mut [u8]; N]) -> R) -> R {
    const { assert!(N <= 4, "a generic WAL record has at most four pages") };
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

/// Initializes a page without free space, because WAL records omit the hole between `pd_lower` and `pd_upper`.
///
/// # Safety
/// `page` must point to `BLCKSZ` writable bytes.
unsafe fn init(page: pg_sys::Page) {
    // SAFETY: both writes stay within the page, which starts with its header.
    unsafe {
        pg_sys::PageInit(page, pg_sys::BLCKSZ as usize, 0);
        (*page.cast::<pg_sys::PageHeaderData>()).pd_lower = pg_sys::BLCKSZ as u16;
    }
}

/// Extends the index to at least this many blocks.
pub fn extend(index: Rel, blocks: u32) {
    with_extension_lock(index, || (index.physical_blocks()..blocks).for_each(|_| _ = add_block(index)));
}

/// Extends the index by one block, and returns its number.
pub fn extend_by_one(index: Rel) -> u32 {
    with_extension_lock(index, || add_block(index))
}

/// Runs `act` under the relation extension lock.
pub fn with_extension_lock<R>(index: Rel, act: impl FnOnce() -> R) -> R {
    let lock = pg_sys::ExclusiveLock as pg_sys::LOCKMODE;
    // SAFETY: the index is open for writing. After an error, the abort releases the lock.
    unsafe { pg_sys::LockRelationForExtension(index.raw(), lock) };
    let result = act();
    // SAFETY: this function holds the lock in that mode, and the index is still open.
    unsafe { pg_sys::UnlockRelationForExtension(index.raw(), lock) };
    result
}

fn add_block(index: Rel) -> u32 {
    // SAFETY: the index is open for writing, and its callers hold the extension lock. The buffer is pinned while its number is read.
    unsafe {
        let buffer = pg_sys::ReadBuffer(index.raw(), pg_sys::InvalidBlockNumber);
        let block = pg_sys::BufferGetBlockNumber(buffer);
        pg_sys::ReleaseBuffer(buffer);
        block
    }
}

/// Appends a page to an index that is being built, without WAL; [`log_all`] logs it at the end.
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

/// Overwrites a page of an index that is being built, without WAL.
pub fn write(index: Rel, block: u32, contents: &[u8]) {
    let locked = Locked::new(index, block, pg_sys::BUFFER_LOCK_EXCLUSIVE);
    // SAFETY: the buffer is pinned and locked exclusively, and has `CONTENT` bytes after its header.
    unsafe {
        std::slice::from_raw_parts_mut(pg_sys::BufferGetPage(locked.0).cast::<u8>().add(HEADER), CONTENT)
            .copy_from_slice(contents);
        pg_sys::MarkBufferDirty(locked.0);
    }
}

/// Replaces the content of a page without reading it, and logs its image. Shorter contents are padded with zeros.
pub fn replace(index: Rel, block: u32, contents: &[u8]) {
    assert!(contents.len() <= CONTENT);
    let is_logged = index.needs_wal();
    // SAFETY: the page is pinned and locked exclusively until it is filled and logged, and the contents fit it.
    unsafe {
        let (fork, mode) = (pg_sys::ForkNumber::MAIN_FORKNUM, pg_sys::ReadBufferMode::RBM_ZERO_AND_LOCK);
        let buffer = pg_sys::ReadBufferExtended(index.raw(), fork, block, mode, std::ptr::null_mut());
        let page = pg_sys::BufferGetPage(buffer);
        pg_sys::CritSectionCount += 1;
        init(page);
        std::slice::from_raw_parts_mut(page.cast::<u8>().add(HEADER), contents.len()).copy_from_slice(contents);
        pg_sys::MarkBufferDirty(buffer);
        if is_logged {
            pg_sys::log_newpage_buffer(buffer, true);
        }
        pg_sys::CritSectionCount -= 1;
        pg_sys::UnlockReleaseBuffer(buffer);
    }
}

/// Extends the index by consecutive blocks, and returns the first.
pub fn extend_by(index: Rel, count: u32) -> u32 {
    with_extension_lock(index, || {
        let first = index.physical_blocks();
        (0..count).for_each(|_| _ = add_block(index));
        first
    })
}

/// Writes all pages of a new index to the WAL, unless it needs none.
pub fn log_all(index: Rel) {
    // SAFETY: the index is open, and all of its pages are filled.
    unsafe {
        if index.needs_wal() {
            pg_sys::log_newpage_range(index.raw(), pg_sys::ForkNumber::MAIN_FORKNUM, 0, index.physical_blocks(), true);
        }
    }
}

/// Appends a page to the init fork, from which an unlogged index is reset after a crash.
pub fn write_initial(index: Rel, contents: &[u8]) {
    assert!(contents.len() <= CONTENT);
    // SAFETY: the new page is pinned and locked until it is filled and logged, and the contents fit it.
    unsafe {
        let fork = pg_sys::ForkNumber::INIT_FORKNUM;
        let mode = pg_sys::ReadBufferMode::RBM_NORMAL;
        let buffer =
            pg_sys::ReadBufferExtended(index.raw(), fork, pg_sys::InvalidBlockNumber, mode, std::ptr::null_mut());
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        let page = pg_sys::BufferGetPage(buffer);
        init(page);
        std::slice::from_raw_parts_mut(page.cast::<u8>().add(HEADER), contents.len()).copy_from_slice(contents);
        // An error between the change and its WAL record must be a PANIC.
        pg_sys::CritSectionCount += 1;
        pg_sys::MarkBufferDirty(buffer);
        pg_sys::log_newpage_buffer(buffer, true);
        pg_sys::CritSectionCount -= 1;
        pg_sys::UnlockReleaseBuffer(buffer);
    }
}

/// A heavyweight lock that writers of an index hold for the duration of one insertion.
pub struct WriterLock<'r>(Rel<'r>, pg_sys::LOCKMODE);

impl<'r> WriterLock<'r> {
    pub fn shared(index: Rel<'r>) -> Self {
        Self::acquire(index, pg_sys::ShareLock as pg_sys::LOCKMODE)
    }

    pub fn exclusive(index: Rel<'r>) -> Self {
        Self::acquire(index, pg_sys::ExclusiveLock as pg_sys::LOCKMODE)
    }

    fn acquire(index: Rel<'r>, mode: pg_sys::LOCKMODE) -> Self {
        // SAFETY: the index is open.
        unsafe { pg_sys::LockPage(index.raw(), 0, mode) };
        Self(index, mode)
    }
}

impl Drop for WriterLock<'_> {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: `acquire` took the lock in this mode.
            unsafe { pg_sys::UnlockPage(self.0.raw(), 0, self.1) };
        }
    }
}

/// Waits for the insertions that are in progress.
pub fn wait_for_writers(index: Rel) {
    drop(WriterLock::exclusive(index));
}
