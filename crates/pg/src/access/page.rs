//! Heap pages and the visibility of their tuples.

use super::tuple::View;
use crate::access::tid::Tid;
use crate::ffi::infallible;
use crate::server::process::yield_cpu;
use crate::storage::buffer_hints;
use crate::transaction::snapshot::Snap;
use crate::transaction::state;
use crate::{Rel, pg_sys};

/// A pinned page.
pub struct Page(pg_sys::Buffer);

impl Page {
    /// Pins a page of the relation.
    pub fn read(relation: Rel, block: pg_sys::BlockNumber) -> Self {
        let (main, normal) = (pg_sys::ForkNumber::MAIN_FORKNUM, pg_sys::ReadBufferMode::RBM_NORMAL);
        // SAFETY: the relation is open, and a nonexistent block raises an error.
        Self(unsafe { pg_sys::ReadBufferExtended(relation.raw(), main, block, normal, std::ptr::null_mut()) })
    }

    /// The same through [`buffer_hints`].
    #[inline]
    pub fn read_by_hint(relation: Rel, block: pg_sys::BlockNumber) -> Self {
        Self(buffer_hints::pin(relation, block))
    }

    /// Takes over a pin.
    ///
    /// # Safety
    /// The caller must own a pin on the buffer, and must not release it.
    pub(crate) unsafe fn pinned(buffer: pg_sys::Buffer) -> Self {
        Self(buffer)
    }

    /// Leaves the pin to the caller.
    pub(crate) fn into_buffer(self) -> pg_sys::Buffer {
        std::mem::ManuallyDrop::new(self).0
    }

    pub fn buffer(&self) -> pg_sys::Buffer {
        self.0
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: this guard owns the pin.
            unsafe { infallible::ReleaseBuffer(self.0) };
        }
    }
}

/// Where line pointers begin on a page.
pub(super) const LINE_POINTERS: usize = std::mem::offset_of!(pg_sys::PageHeaderData, pd_linp);

/// The offset, length and flags of an `ItemIdData`. Its generated accessors loop over single bits, and take 30 ns.
#[inline]
pub(super) fn split_line_pointer(item: u32) -> (usize, usize, u32) {
    ((item & 0x7fff) as usize, (item >> 17) as usize, item >> 15 & 3)
}

/// Reads heap tuples by TID, with one pin and lock for consecutive TIDs on a page.
///
/// It takes no predicate locks.
pub struct Reader<'r> {
    heap: Rel<'r>,
    snapshot: Snap,
    open: Option<(Page, pg_sys::BlockNumber)>,
    /// The next page, which is being prefetched into the CPU cache.
    ahead: Option<(Page, pg_sys::BlockNumber)>,
}

/// TIDs on one page.
#[derive(Debug, Clone, Copy)]
pub struct Run<'a> {
    tids: &'a [Tid],
    gone: u64,
    /// A TID whose line pointer is unused or does not exist.
    pub unused: Option<Tid>,
    seen: u64,
}

impl<'a> Run<'a> {
    pub fn len(&self) -> usize {
        self.tids.len()
    }

    /// How many of them hold no tuple.
    pub fn gone(&self) -> usize {
        self.gone.count_ones() as usize
    }

    /// The visible ones, with their indexes.
    pub fn seen(&self) -> impl Iterator<Item = (usize, Tid)> + use<'a> {
        let seen = self.seen;
        self.tids.iter().copied().enumerate().filter(move |(number, _)| seen >> number & 1 == 1)
    }
}

impl<'r> Reader<'r> {
    /// `None` for a non-MVCC snapshot or a serializable transaction.
    pub fn new(heap: Rel<'r>, snapshot: Snap) -> Option<Self> {
        let plain = snapshot.is_plain() && !state::is_serializable();
        plain.then_some(Self { heap, snapshot, open: None, ahead: None })
    }

    /// Pins the first TID's page, checks the visibility of the run on it, and prefetches the next page. `None` without TIDs.
    pub fn open<'a>(&mut self, tids: &'a [Tid]) -> Option<Run<'a>> {
        let block = tids.first()?.block();
        let (here, rest) = tids.split_at(on_one_page(tids));
        if self.open.as_ref().is_none_or(|(_, open)| *open != block) {
            yield_cpu();
            self.open = None;
            self.open = Some(self.ahead.take().filter(|(_, ahead)| *ahead == block).unwrap_or_else(|| {
                let page = Page::read(self.heap, block);
                page.fetch_tuples(here);
                (page, block)
            }));
        }
        if let Some(next) = rest.first().map(|next| next.block()).filter(|next| *next != block) {
            let page = Page::read(self.heap, next);
            page.fetch_line_pointers();
            self.ahead = Some((page, next));
        }
        let (page, _) = self.open.as_ref()?;
        let run = self.look(page, here);
        let (page, _) = self.ahead.as_ref().or(self.open.as_ref())?;
        page.fetch_tuples(&rest[..on_one_page(rest)]);
        Some(run)
    }

    fn look<'a>(&self, page: &Page, tids: &'a [Tid]) -> Run<'a> {
        let mut run = Run { tids, gone: 0, unused: None, seen: 0 };
        // SAFETY: the page is pinned, and locked while transactions are looked up and hints written.
        unsafe {
            infallible::LockBuffer(page.0, pg_sys::BUFFER_LOCK_SHARE as i32);
            for (number, place) in tids.iter().enumerate() {
                let Some((header, len)) = page.tuple(place.offset()) else {
                    run.gone |= 1 << number;
                    if !page.is_used(place.offset()) {
                        run.unused = Some(*place);
                    }
                    continue;
                };
                let certain = self.snapshot.certainly_sees(&*header);
                let seen = certain.unwrap_or_else(|| sees(self.heap, self.snapshot, page.0, *place, header, len));
                run.seen |= u64::from(seen) << number;
            }
            infallible::LockBuffer(page.0, pg_sys::BUFFER_LOCK_UNLOCK as i32);
        }
        run
    }

    /// A tuple that [`Self::open`] has seen on the page that it opened last.
    #[inline]
    pub fn tuple(&self, place: Tid) -> Option<View<'_>> {
        let (page, _) = self.open.as_ref()?;
        let (header, len) = page.tuple(place.offset())?;
        // SAFETY: the tuple was there when the page was locked, and the pin keeps it where it is.
        Some(unsafe { View::new(header, len) })
    }
}

impl Page {
    /// Whether the WAL is flushed up to the page's LSN. Until then, a crash can undo an asynchronously committed deletion.
    pub fn is_durable(&self) -> bool {
        // SAFETY: the page is pinned.
        unsafe { !pg_sys::XLogNeedsFlush(pg_sys::BufferGetLSNAtomic(self.0)) }
    }

    /// Whether a line pointer is in use, as it must be for as long as an index entry points to it.
    pub fn has_item(&self, number: u16) -> bool {
        // SAFETY: the page is pinned, and nothing can fail while it is locked.
        unsafe {
            infallible::LockBuffer(self.0, pg_sys::BUFFER_LOCK_SHARE as i32);
            let is_used = self.is_used(number);
            infallible::LockBuffer(self.0, pg_sys::BUFFER_LOCK_UNLOCK as i32);
            is_used
        }
    }

    fn is_used(&self, number: u16) -> bool {
        self.item(number).is_some_and(|(_, _, flags)| flags != pg_sys::LP_UNUSED)
    }

    /// `PageSetLSN`.
    ///
    /// # Safety
    /// The page must be locked exclusively.
    pub(super) unsafe fn set_lsn(&self, end: pg_sys::XLogRecPtr) {
        // SAFETY: the page is pinned, and the exclusive lock excludes other readers of its header.
        let lsn = unsafe { &mut (*pg_sys::BufferGetPage(self.0).cast::<pg_sys::PageHeaderData>()).pd_lsn };
        (lsn.xlogid, lsn.xrecoff) = ((end >> 32) as u32, end as u32);
    }

    /// Whether the page says that every snapshot sees all of its tuples. It must be locked.
    pub(crate) fn is_all_visible(&self) -> bool {
        // SAFETY: the page is pinned.
        let flags = unsafe { (*pg_sys::BufferGetPage(self.0).cast::<pg_sys::PageHeaderData>()).pd_flags };
        u32::from(flags) & pg_sys::PD_ALL_VISIBLE != 0
    }

    /// Prefetches tuples into the CPU cache. The hardware cannot predict their addresses.
    fn fetch_tuples(&self, tids: &[Tid]) {
        let offsets = tids.iter().map(|place| place.offset());
        offsets.filter_map(|offset| self.tuple(offset)).for_each(|(header, len)| fetch(header.cast(), len));
    }

    /// Prefetches all line pointers before a binary search.
    #[inline]
    pub(crate) fn fetch_all_line_pointers(&self) {
        let len = LINE_POINTERS + usize::from(self.items()) * size_of::<pg_sys::ItemIdData>();
        (0..len).step_by(AHEAD).for_each(|place| fetch(self.start().wrapping_add(place), AHEAD));
    }

    fn fetch_line_pointers(&self) {
        // SAFETY: the page is pinned.
        fetch(unsafe { pg_sys::BufferGetPage(self.0) }.cast_const().cast(), LINE_POINTERS_AHEAD);
    }

    /// The address and length of a tuple; `None` unless the line pointer is normal.
    #[inline]
    pub fn tuple(&self, offset: u16) -> Option<(*const pg_sys::HeapTupleHeaderData, usize)> {
        let (start, len, _) = self.item(offset).filter(|(_, _, flags)| *flags == pg_sys::LP_NORMAL)?;
        // SAFETY: the page is pinned. A line pointer that leads to a tuple does not change meanwhile.
        Some((unsafe { self.start().add(start).cast() }, len))
    }

    /// The offset, length and flags of a line pointer, counted from 1.
    #[inline]
    pub fn item(&self, number: u16) -> Option<(usize, usize, u32)> {
        let place = usize::from(number).checked_sub(1).filter(|_| number <= self.items())?;
        // SAFETY: the page is pinned, and `number` has been checked against its line pointer count.
        let item = unsafe { self.start().add(LINE_POINTERS).cast::<u32>().add(place).read() };
        Some(split_line_pointer(item))
    }

    /// Number of line pointers. Those that lead to tuples stay while the page is pinned.
    #[inline]
    pub fn items(&self) -> u16 {
        // SAFETY: the page is pinned.
        let end = unsafe { (*self.start().cast::<pg_sys::PageHeaderData>()).pd_lower };
        let bytes = usize::from(end).min(pg_sys::BLCKSZ as usize).saturating_sub(LINE_POINTERS);
        (bytes / size_of::<pg_sys::ItemIdData>()) as u16
    }

    #[inline]
    fn start(&self) -> *const u8 {
        // SAFETY: the page is pinned.
        unsafe { pg_sys::BufferGetPage(self.0).cast_const().cast() }
    }
}

/// The number of leading TIDs on the same page, at most 64.
pub fn on_one_page<'a>(tids: impl IntoIterator<Item = &'a Tid>) -> usize {
    let mut first = None;
    tids.into_iter().take(64).map(|tid| tid.block()).take_while(|block| *first.get_or_insert(*block) == *block).count()
}

/// Maximum number of prefetched bytes per tuple.
const AHEAD: usize = 128;
/// Prefetched bytes at the start of a page: the line pointers of medium-sized tuples.
const LINE_POINTERS_AHEAD: usize = 192;

/// Prefetches memory into the CPU cache.
#[inline]
fn fetch(start: *const u8, len: usize) {
    #[cfg(target_arch = "x86_64")]
    for line in (0..len.min(AHEAD)).step_by(64) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: this reads nothing, and may be given any address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(start.wrapping_add(line).cast()) }
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (start, len);
}

/// Asks PostgreSQL whether a snapshot sees a tuple.
///
/// # Safety
/// The tuple must have this TID, on the pinned and locked page in `buffer`.
unsafe fn sees(
    heap: Rel,
    snapshot: Snap,
    buffer: pg_sys::Buffer,
    place: Tid,
    header: *const pg_sys::HeapTupleHeaderData,
    len: usize,
) -> bool {
    let mut tuple = pg_sys::HeapTupleData {
        t_len: len as u32,
        t_self: place.raw(),
        t_tableOid: heap.oid(),
        t_data: header.cast_mut(),
    };
    // SAFETY: the tuple is on the buffer's page, whose lock allows setting hint bits.
    unsafe { pg_sys::HeapTupleSatisfiesVisibility(&mut tuple, snapshot.raw(), buffer) }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn line_pointers_have_the_layout_of_the_bindings() {
        let bytes = pg_sys::ItemIdData::new_bitfield_1(0x5a31, pg_sys::LP_REDIRECT, 0x4c17);
        assert_eq!(split_line_pointer(bytes.get(0, 32) as u32), (0x5a31, 0x4c17, pg_sys::LP_REDIRECT));
    }
}
