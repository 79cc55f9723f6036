//! In-place updates of bits in a tuple that the current transaction inserted.
//!
//! The WAL record is generic, so any server can replay it. It is assembled here because `GenericXLogFinish` copies and
//! compares the whole page.

use super::page::Page;
use super::tuple::OVERHEAD;
use crate::access::tid::Tid;
use crate::error::OrochiError;
use crate::ffi::infallible;
use crate::{Rel, pg_sys};

/// Maximum size of the record's data. Each piece has a two-byte page offset, a two-byte length, and its bytes (generic_xlog.c).
const MAX_RECORD_BYTES: usize = 32;

/// Sets bits at offsets in a storage tuple's payload, atomically for readers that lock the page. False if `is_allowed`,
/// which runs under that lock, fails.
pub fn set_bits(
    storage: Rel,
    tid: Tid,
    pieces: &[(usize, &[u8])],
    is_allowed: impl FnOnce() -> bool,
) -> Result<bool, OrochiError> {
    set_from(storage, tid, OVERHEAD, pieces, is_allowed)
}

// PRIVATE: [wal] Freezes a tuple by setting the bits in its header.
// Check: `heap_prepare_freeze_tuple`, `HeapTupleHeaderXminFrozen`.
/// Freezes a tuple, so that it outlives a rollback.
pub fn freeze(storage: Rel, tid: Tid) -> Result<(), OrochiError> {
    let flags = std::mem::offset_of!(pg_sys::HeapTupleHeaderData, t_infomask);
    set_from(storage, tid, flags, &[(0, &(pg_sys::HEAP_XMIN_FROZEN as u16).to_ne_bytes())], || true).map(drop)
}

/// Like [`set_bits`], with offsets from byte `first` of the tuple.
fn set_from(
    storage: Rel,
    tid: Tid,
    first: usize,
    pieces: &[(usize, &[u8])],
    is_allowed: impl FnOnce() -> bool,
) -> Result<bool, OrochiError> {
    let (block, offset) = tid.parts();
    let page = Page::read(storage, block);
    let fits = |len: usize| {
        pieces.iter().all(|(at, bits)| first + at + bits.len() <= len)
            && pieces.iter().map(|(_, bits)| 4 + bits.len()).sum::<usize>() <= MAX_RECORD_BYTES
    };
    // SAFETY: the page is pinned, and locked exclusively until the change is logged; all pieces lie within the tuple.
    unsafe {
        infallible::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        let tuple = page.item(offset).filter(|(_, len, flags)| *flags == pg_sys::LP_NORMAL && fits(*len));
        let is_allowed = is_allowed();
        if let Some((start, ..)) = tuple.filter(|_| is_allowed) {
            write(storage, &page, start + first, pieces);
        }
        infallible::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
        tuple
            .map(|_| is_allowed)
            .ok_or_else(|| OrochiError::Internal("could not find the tuple to update in place".into()))
    }
}

// PRIVATE: [speed] Changes a heap tuple in place, and assembles a generic WAL record.
// Without it: Estimated: up to 3x for a bulk DELETE.
// Check: `applyPageRedo`.
/// # Safety
/// The page must be locked exclusively, and contain the pieces at their offsets from `start`.
unsafe fn write(storage: Rel, page: &Page, start: usize, pieces: &[(usize, &[u8])]) {
    let (mut record, mut len, needs_wal) = ([0u8; MAX_RECORD_BYTES], 0, storage.needs_wal());
    // SAFETY: the pieces are within the exclusively locked page, and the record outlives `XLogInsert`. The critical
    // section makes any error a PANIC.
    unsafe {
        let base = pg_sys::BufferGetPage(page.buffer()).cast::<u8>();
        pg_sys::CritSectionCount += 1;
        for (at, bits) in pieces {
            let bytes = std::slice::from_raw_parts_mut(base.add(start + at), bits.len());
            bytes.iter_mut().zip(*bits).for_each(|(byte, bits)| *byte |= bits);
            for part in [&((start + at) as u16).to_ne_bytes()[..], &(bits.len() as u16).to_ne_bytes(), bytes] {
                record[len..len + part.len()].copy_from_slice(part);
                len += part.len();
            }
        }
        infallible::MarkBufferDirty(page.buffer());
        if needs_wal {
            infallible::XLogBeginInsert();
            infallible::XLogRegisterBuffer(0, page.buffer(), pg_sys::REGBUF_STANDARD as u8);
            infallible::XLogRegisterBufData(0, record.as_mut_ptr().cast(), len as _);
            page.set_lsn(infallible::XLogInsert(pg_sys::RmgrIds::RM_GENERIC_ID as u8, 0));
        }
        pg_sys::CritSectionCount -= 1;
    }
}
