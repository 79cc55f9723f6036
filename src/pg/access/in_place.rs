//! In-place updates of bits in a tuple that the current transaction inserted.
//!
//! The WAL record is generic, so any server can replay it. It is assembled here because `GenericXLogFinish` copies and
//! compares the whole page.

use super::page::Page;
use super::tuple::OVERHEAD;
use crate::pg::error::OrochiError;
use crate::pg::ffi::infallible;
use crate::pg::{Rel, pg_sys};

/// Bytes of the record's data at most: each piece has its place on the page and its length, two bytes each, and its bytes (generic_xlog.c).
const MAX_RECORD_BYTES: usize = 32;

/// Adds bits to the payload of a storage tuple: each piece says where in it they begin. Readers who lock the page see all pieces or none. False if
/// it `may` not, which is asked while the page is locked.
pub fn set_bits(
    storage: Rel,
    place: pg_sys::ItemPointerData,
    pieces: &[(usize, &[u8])],
    may: impl FnOnce() -> bool,
) -> Result<bool, OrochiError> {
    set_from(storage, place, OVERHEAD, pieces, may)
}

/// Freezes a tuple, so that it outlives a rollback.
pub fn freeze(storage: Rel, place: pg_sys::ItemPointerData) -> Result<(), OrochiError> {
    let flags = std::mem::offset_of!(pg_sys::HeapTupleHeaderData, t_infomask);
    set_from(storage, place, flags, &[(0, &(pg_sys::HEAP_XMIN_FROZEN as u16).to_ne_bytes())], || true).map(drop)
}

/// As [`set_bits`], with places that count from the byte `first` of the tuple.
fn set_from(
    storage: Rel,
    place: pg_sys::ItemPointerData,
    first: usize,
    pieces: &[(usize, &[u8])],
    may: impl FnOnce() -> bool,
) -> Result<bool, OrochiError> {
    let (block, offset) = pgrx::itemptr::item_pointer_get_both(place);
    let page = Page::read(storage, block);
    let fits = |len: usize| {
        pieces.iter().all(|(at, bits)| first + at + bits.len() <= len)
            && pieces.iter().map(|(_, bits)| 4 + bits.len()).sum::<usize>() <= MAX_RECORD_BYTES
    };
    // SAFETY: the page is pinned, and locked exclusively until the change is logged; all pieces lie within the tuple.
    unsafe {
        infallible::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        let tuple = page.item(offset).filter(|(_, len, flags)| *flags == pg_sys::LP_NORMAL && fits(*len));
        let may = may();
        if let Some((start, ..)) = tuple.filter(|_| may) {
            write(storage, &page, start + first, pieces);
        }
        infallible::LockBuffer(page.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
        tuple.map(|_| may).ok_or_else(|| OrochiError::Internal("could not find the tuple to update in place".into()))
    }
}

/// # Safety
/// The page must be locked exclusively, and have the pieces behind `start`.
unsafe fn write(storage: Rel, page: &Page, start: usize, pieces: &[(usize, &[u8])]) {
    let (mut record, mut len, needs_wal) = ([0u8; MAX_RECORD_BYTES], 0, storage.needs_wal());
    // SAFETY: the caller's promise; the record outlives XLogInsert, and an ERROR in between is a PANIC, as for every change of a page.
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
