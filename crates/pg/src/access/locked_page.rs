//! Locked pages that hold one plain structure after the page header, such as a metapage.

use super::page::Page;
use crate::Rel;
use crate::pg_sys::{self, PageHeaderData};
use bytemuck::Pod;

const HEADER: usize = std::mem::offset_of!(PageHeaderData, pd_linp);

/// Invariant: the buffer is pinned, and locked in this mode until the guard is dropped.
pub struct LockedPage<const EXCLUSIVE: bool>(pg_sys::Buffer);

pub type SharedPage = LockedPage<false>;
pub type ExclusivePage = LockedPage<true>;

impl<const EXCLUSIVE: bool> LockedPage<EXCLUSIVE> {
    pub fn lock(page: Page) -> Self {
        let mode = if EXCLUSIVE { pg_sys::BUFFER_LOCK_EXCLUSIVE } else { pg_sys::BUFFER_LOCK_SHARE };
        // SAFETY: a `Page` is pinned.
        unsafe { pg_sys::LockBuffer(page.buffer(), mode as i32) };
        Self(page.into_buffer())
    }

    fn header(&self) -> &PageHeaderData {
        // SAFETY: the buffer is pinned and locked, and every page starts with a header or with zeros.
        unsafe { &*pg_sys::BufferGetPage(self.0).cast() }
    }

    pub fn bytes(&self) -> &[u8] {
        // SAFETY: the buffer is pinned and locked while the guard is borrowed.
        unsafe { std::slice::from_raw_parts(pg_sys::BufferGetPage(self.0).cast(), pg_sys::BLCKSZ as usize) }
    }

    /// Whether the page has never been initialized.
    pub fn is_new(&self) -> bool {
        self.header().pd_upper == 0
    }

    pub fn has_line_pointers(&self) -> bool {
        usize::from(self.header().pd_lower) > HEADER
    }

    /// Whether any of the space for tuples is in use.
    pub fn has_tuples(&self) -> bool {
        self.header().pd_upper < self.header().pd_special
    }

    /// The bytes after the page header.
    pub fn body(&self) -> &[u8] {
        &self.bytes()[HEADER..]
    }

    /// `None` for a new page.
    pub fn content<T: Pod>(&self) -> Option<T> {
        const { assert!(HEADER + size_of::<T>() <= pg_sys::BLCKSZ as usize) };
        // SAFETY: the buffer is pinned and locked, a `T` fits the page, and any bytes are a valid `T`.
        (!self.is_new()).then(|| unsafe { pg_sys::BufferGetPage(self.0).add(HEADER).cast::<T>().read_unaligned() })
    }
}

impl ExclusivePage {
    /// Replaces the start of the body in one WAL record, and initializes a new page.
    pub fn write(&self, table: Rel, content: &[u8]) {
        let end = HEADER + content.len();
        assert!(end <= pg_sys::BLCKSZ as usize);
        // SAFETY: the buffer is locked exclusively, and the content fits the working copy, which `GenericXLogFinish` writes back.
        unsafe {
            let record = pg_sys::GenericXLogStart(table.raw());
            let page = pg_sys::GenericXLogRegisterBuffer(record, self.0, pg_sys::GENERIC_XLOG_FULL_IMAGE as i32);
            if self.is_new() {
                pg_sys::PageInit(page, pg_sys::BLCKSZ as usize, 0);
            }
            let header = &mut *page.cast::<PageHeaderData>();
            header.pd_lower = header.pd_lower.max(end as u16);
            page.add(HEADER).cast::<u8>().copy_from_nonoverlapping(content.as_ptr(), content.len());
            pg_sys::GenericXLogFinish(record);
        }
    }
}

impl<const EXCLUSIVE: bool> Drop for LockedPage<EXCLUSIVE> {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: this guard owns the pin and the lock.
            unsafe { pg_sys::UnlockReleaseBuffer(self.0) }
        }
    }
}
