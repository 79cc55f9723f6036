//! Small WAL-logged changes. They use generic WAL records, without the page copies and comparison of `GenericXLogFinish`.

use super::{CONTENT, HEADER, Locked, init};
use crate::ffi::infallible;
use crate::{Rel, pg_sys};

/// Pending writes to a page, in the format of a generic WAL record: offset, length and bytes of each.
#[derive(Default)]
pub struct Patch(Vec<u8>);

impl Patch {
    /// Overwrites bytes at an offset within the page's content, once the closure has returned.
    pub fn write(&mut self, offset: usize, bytes: &[u8]) {
        assert!(offset + bytes.len() <= CONTENT, "write beyond the end of an index page");
        self.0.reserve(4 + bytes.len());
        self.0.extend(((HEADER + offset) as u16).to_ne_bytes());
        self.0.extend((bytes.len() as u16).to_ne_bytes());
        self.0.extend_from_slice(bytes);
        assert!(self.0.len() <= usize::from(u16::MAX), "too many writes for one WAL record");
    }

    fn apply(&self, page: &mut [u8]) {
        let mut rest = &self.0[..];
        while let Some((&[a, b, c, d], tail)) = rest.split_first_chunk() {
            let (bytes, tail) = tail.split_at(u16::from_ne_bytes([c, d]).into());
            page[u16::from_ne_bytes([a, b]).into()..][..bytes.len()].copy_from_slice(bytes);
            rest = tail;
        }
    }
}

/// Reads a page under an exclusive lock, and applies the writes that `edit` asks for.
pub fn patch<R>(index: Rel, block: u32, edit: impl FnOnce(&[u8], &mut Patch) -> R) -> R {
    patch_pages(index, index.needs_wal(), [block], |[page], [patch]| edit(page, patch))
}

// PRIVATE: [speed] Assembles generic WAL records.
// Without it: Estimated: 1.4x for an HNSW insert.
// Check: `applyPageRedo`.
/// Changes distinct pages atomically, locking them in the given order. An index build may omit WAL and call [`super::log_all`].
pub fn patch_pages<const N: usize, R>(
    index: Rel,
    is_logged: bool,
    blocks: [u32; N],
    edit: impl FnOnce([&[u8]; N], &mut [Patch; N]) -> R,
) -> R {
    const { assert!(N <= 4, "a generic WAL record has at most four pages") };
    let locked = blocks.map(|block| Locked::new(index, block, pg_sys::BUFFER_LOCK_EXCLUSIVE));
    let mut patches = std::array::from_fn(|_| Patch::default());
    let result = edit(locked.each_ref().map(Locked::content), &mut patches);
    let changes = || locked.iter().zip(&patches).filter(|(_, patch)| !patch.0.is_empty());
    if changes().next().is_none() {
        return result;
    }
    // SAFETY: the pages are locked exclusively, and `Patch::write` has checked the bounds. The critical section makes
    // changes and record atomic; the registered data outlives `XLogInsert`.
    unsafe {
        pg_sys::CritSectionCount += 1;
        if is_logged {
            infallible::XLogBeginInsert();
        }
        for (number, (buffer, patch)) in (0u8..).zip(changes()) {
            let page = buffer.page();
            let mut flags = pg_sys::REGBUF_STANDARD;
            if (*page.cast::<pg_sys::PageHeaderData>()).pd_upper == 0 {
                init(page);
                flags |= pg_sys::REGBUF_FORCE_IMAGE;
            }
            patch.apply(std::slice::from_raw_parts_mut(page.cast(), HEADER + CONTENT));
            infallible::MarkBufferDirty(buffer.0);
            if is_logged {
                infallible::XLogRegisterBuffer(number, buffer.0, flags as u8);
                infallible::XLogRegisterBufData(number, patch.0.as_ptr().cast(), patch.0.len() as u32);
            }
        }
        if is_logged {
            let end = infallible::XLogInsert(pg_sys::RmgrIds::RM_GENERIC_ID as pg_sys::RmgrId, 0);
            for (buffer, _) in changes() {
                let lsn = &mut (*buffer.page().cast::<pg_sys::PageHeaderData>()).pd_lsn;
                (lsn.xlogid, lsn.xrecoff) = ((end >> 32) as u32, end as u32);
            }
        }
        pg_sys::CritSectionCount -= 1;
    }
    result
}
