//! Private copies of heap pages, with the tuples that a snapshot sees.
//!
//! Copying a page reads it sequentially, which is faster than visiting its tuples in a shared buffer. No pin outlives a call.

use super::locked_page::SharedPage;
use super::page::{LINE_POINTERS, Page, split_line_pointer};
use super::tid::Tid;
use crate::error::OrochiError;
use crate::transaction::snapshot::Snap;
use crate::transaction::state;
use crate::{Rel, pg_sys};
use pgrx::PgSqlErrorCode;

const PAGE: usize = pg_sys::BLCKSZ as usize;
const TUPLE_HEADER: usize = std::mem::offset_of!(pg_sys::HeapTupleHeaderData, t_bits);

/// Reads the blocks of one heap. It must not outlive the memory context in which it was created.
#[derive(Clone, Copy)]
pub struct BlockReader<'r> {
    heap: Rel<'r>,
    /// Null for the default strategy.
    strategy: pg_sys::BufferAccessStrategy,
}

impl<'r> BlockReader<'r> {
    /// Like a sequential scan, it uses a ring of buffers for a table that exceeds a quarter of `shared_buffers`.
    pub fn new(heap: Rel<'r>) -> Self {
        assert!(heap.is_heap());
        // SAFETY: the number of buffers is fixed, and the strategy is allocated in the current context.
        let strategy = unsafe {
            if !heap.is_temporary() && heap.physical_blocks() > pg_sys::NBuffers.unsigned_abs() / 4 {
                pg_sys::GetAccessStrategy(pg_sys::BufferAccessStrategyType::BAS_BULKREAD)
            } else {
                std::ptr::null_mut()
            }
        };
        Self { heap, strategy }
    }

    fn pin(self, block: u32) -> Page {
        let (main, normal) = (pg_sys::ForkNumber::MAIN_FORKNUM, pg_sys::ReadBufferMode::RBM_NORMAL);
        // SAFETY: the heap is open, a nonexistent block raises an error, and the new pin has no other owner.
        unsafe { Page::pinned(pg_sys::ReadBufferExtended(self.heap.raw(), main, block, normal, self.strategy)) }
    }

    fn damaged(self, tid: Tid) -> OrochiError {
        OrochiError::OperationFailed {
            what: format!("invalid tuple in block {} of table \"{}\"", tid.block(), self.heap.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_DATA_CORRUPTED,
            detail: format!("Line pointer {} points outside its page.", tid.offset()),
            hint: None,
        }
    }
}

/// A tuple in [`PageCopies::bytes`]. Invariant: it is maximally aligned, and at least as long as a header.
#[derive(Clone, Copy)]
pub struct CopiedTuple {
    start: u32,
    len: u16,
    tid: Tid,
}

impl CopiedTuple {
    #[inline]
    pub fn range(self) -> std::ops::Range<usize> {
        self.start as usize..self.start as usize + usize::from(self.len)
    }

    pub fn tid(self) -> Tid {
        self.tid
    }
}

/// Pages of one heap, and their visible tuples in physical order.
#[derive(Default)]
pub struct PageCopies {
    words: Vec<u64>,
    pages: usize,
    tuples: Vec<CopiedTuple>,
}

impl PageCopies {
    /// Removes all pages, and keeps their memory.
    pub fn clear(&mut self) {
        self.pages = 0;
        self.tuples.clear();
    }

    pub fn page_count(&self) -> usize {
        self.pages
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &bytemuck::cast_slice(&self.words)[..self.pages * PAGE]
    }

    #[inline]
    pub fn tuples(&self) -> &[CopiedTuple] {
        &self.tuples
    }

    /// Appends a block as a sequential scan would see it, which includes pruning and the checks of SERIALIZABLE.
    pub fn push_visible(&mut self, reader: BlockReader, block: u32, snapshot: Snap) -> Result<(), OrochiError> {
        let page = reader.pin(block);
        let buffer = page.buffer();
        // SAFETY: the buffer is pinned and not locked, and holds a page of this heap.
        unsafe { pg_sys::heap_page_prune_opt(reader.heap.raw(), buffer) };
        let locked = SharedPage::lock(page);
        let first = self.tuples.len();
        let is_all_visible = self.push_page(reader, block, &locked)?;
        // SAFETY: the snapshot outlives its handle.
        let is_from_standby = unsafe { (*snapshot.raw()).takenDuringRecovery };
        let is_serializable = state::is_serializable();
        if is_all_visible && snapshot.is_plain() && !is_from_standby && !is_serializable {
            return Ok(());
        }
        let page_start = (self.pages - 1) * PAGE;
        let mut kept = first;
        for index in first..self.tuples.len() {
            let copy = self.tuples[index];
            let original = locked.bytes()[copy.start as usize - page_start..].as_ptr();
            // SAFETY: the copy has an aligned header, and the original is at the same offset of the locked page.
            let is_visible = unsafe {
                let header = &*self.bytes()[copy.range()].as_ptr().cast();
                let known =
                    if snapshot.is_plain() && !is_serializable { snapshot.certainly_sees(header) } else { None };
                known.unwrap_or_else(|| check_visibility(reader.heap, snapshot, buffer, copy, original))
            };
            self.tuples[kept] = copy;
            kept += usize::from(is_visible);
        }
        self.tuples.truncate(kept);
        Ok(())
    }

    /// Appends a block only if its page is marked all-visible while it is locked, and returns whether it was.
    pub fn push_if_all_visible(&mut self, reader: BlockReader, block: u32) -> Result<bool, OrochiError> {
        let first = self.tuples.len();
        let is_all_visible = self.push_page(reader, block, &SharedPage::lock(reader.pin(block)))?;
        if !is_all_visible {
            self.pages -= 1;
            self.tuples.truncate(first);
        }
        Ok(is_all_visible)
    }

    /// Appends a page with all its tuples, and returns its all-visible flag.
    fn push_page(&mut self, reader: BlockReader, block: u32, page: &SharedPage) -> Result<bool, OrochiError> {
        let page_start = self.pages * PAGE;
        self.pages += 1;
        if self.words.len() < self.pages * PAGE / 8 {
            self.words.resize(self.pages * PAGE / 8, 0);
        }
        let copy = &mut bytemuck::cast_slice_mut::<u64, u8>(&mut self.words)[page_start..page_start + PAGE];
        copy.copy_from_slice(page.bytes());
        // SAFETY: the copy is aligned, and starts with a page header or with zeros.
        let header = unsafe { &*copy.as_ptr().cast::<pg_sys::PageHeaderData>() };
        let line_pointers = copy.get(LINE_POINTERS..usize::from(header.pd_lower)).unwrap_or_default();
        for (item, offset) in line_pointers.as_chunks().0.iter().zip(1..) {
            let (start, len, flags) = split_line_pointer(u32::from_ne_bytes(*item));
            if flags != pg_sys::LP_NORMAL {
                continue;
            }
            let tid = Tid::new(block, offset);
            if len < TUPLE_HEADER || start + len > PAGE || !start.is_multiple_of(8) {
                return Err(reader.damaged(tid));
            }
            self.tuples.push(CopiedTuple { start: (page_start + start) as u32, len: len as u16, tid });
        }
        Ok(u32::from(header.pd_flags) & pg_sys::PD_ALL_VISIBLE != 0)
    }
}

/// Asks PostgreSQL whether a snapshot sees a tuple, and reports the read of a serializable transaction.
///
/// # Safety
/// `original` must be the tuple of which `copy` was made, on the pinned and locked page in `buffer`.
unsafe fn check_visibility(
    heap: Rel,
    snapshot: Snap,
    buffer: pg_sys::Buffer,
    copy: CopiedTuple,
    original: *const u8,
) -> bool {
    let mut tuple = pg_sys::HeapTupleData {
        t_len: copy.len.into(),
        t_self: copy.tid.raw(),
        t_tableOid: heap.oid(),
        t_data: original.cast_mut().cast(),
    };
    // SAFETY: the tuple is on the buffer's page, whose lock allows setting hint bits.
    unsafe {
        let is_visible = pg_sys::HeapTupleSatisfiesVisibility(&mut tuple, snapshot.raw(), buffer);
        if state::is_serializable() {
            pg_sys::HeapCheckForSerializableConflictOut(is_visible, heap.raw(), &mut tuple, buffer, snapshot.raw());
        }
        is_visible
    }
}
