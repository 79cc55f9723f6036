//! Reads TIDs from a storage index one B-tree leaf at a time.
//!
//! A regular index scan compares each entry with both bounds and returns it through several calls, which costs as much
//! as examining the tuple. This locks a leaf once and copies the entries in range. The page layout is B-tree version 4
//! (access/nbtree.h), used by PostgreSQL 12 to 18.

pub mod insert;

pub use insert::insert;

use super::keyscan::{Key, KeyRange};
use super::page::Page;
use super::relation::FileId;
use crate::access::tid::Tid;
use crate::error::OrochiError;
use crate::ffi::headers::{self, BTPageOpaqueData};
use crate::ffi::infallible;
use crate::pg_sys::{self, BlockNumber};
use crate::storage::recent_pages;
use crate::{Rel, check_for_interrupts};
use orochi_encoding::search;
use std::cell::RefCell;

/// The leading integers of the metapage, for which any bytes are valid.
#[repr(C)]
#[derive(Clone, Copy)]
struct Meta {
    magic: u32,
    version: u32,
    root: BlockNumber,
}

headers::assert_layout!(Meta = headers::BTMetaPageData { magic: btm_magic, version: btm_version, root: btm_root });

/// An entry of a storage relation's index, which has two columns that are never NULL.
#[repr(C)]
#[derive(Clone, Copy)]
struct Entry {
    tid: Tid,
    info: u16,
    id: u32,
    seq: i32,
}

headers::assert_layout!(Entry = pg_sys::IndexTupleData { tid: t_tid, info: t_info });
const _: () = assert!(headers::BTREE_VERSION == 4);

const LEAF: u16 = headers::BTP_LEAF as u16;
const DELETED_OR_HALF_DEAD: u16 = (headers::BTP_DELETED | headers::BTP_HALF_DEAD) as u16;
/// The TID field does not hold a heap TID.
const ALTERNATIVE: u16 = headers::INDEX_ALT_TID_MASK as u16;
/// It holds the offset and length of a posting list.
const LIST: u16 = headers::BT_IS_POSTING as u16;
/// The number of posting list entries or of key columns.
const NUMBER: u16 = headers::BT_OFFSET_MASK as u16;
/// TIDs on a page, at most (MaxTIDsPerBTreePage).
const MAX_TIDS_PER_PAGE: usize = pg_sys::BLCKSZ as usize / size_of::<Tid>();

/// What a reader collects of each entry.
pub trait Collected {
    fn from_entry(key: Key, tid: Tid) -> Self;
}

impl Collected for Tid {
    #[inline]
    fn from_entry(_: Key, tid: Tid) -> Self {
        tid
    }
}

impl Collected for (Key, Tid) {
    #[inline]
    fn from_entry(key: Key, tid: Tid) -> Self {
        (key, tid)
    }
}

/// A pivot key. Truncated columns are minus infinity.
type Separator = (i64, i64);

/// The keys whose search ends on a leaf: above the first, up to and including the second.
#[derive(Clone, Copy)]
struct Bounds(Separator, Separator);

impl Bounds {
    fn have(self, from: Separator) -> bool {
        self.0 < from && from <= self.1
    }
}

/// A leaf that has been read.
#[derive(Clone, Copy)]
struct Recent {
    file: FileId,
    bounds: Bounds,
    block: BlockNumber,
    /// The entry at which the last range began.
    start: Option<u16>,
}

thread_local! {
    /// The leaves of recent searches, latest first. A row change searches the same few several times.
    static RECENT: RefCell<[Option<Recent>; 8]> = const { RefCell::new([None; 8]) };
}

/// A page that is locked until it is dropped. Nothing may raise an ERROR meanwhile.
struct Locked(Page);

impl Locked {
    fn new(page: Page) -> Self {
        Self::in_mode(page, pg_sys::BUFFER_LOCK_SHARE)
    }

    fn in_mode(page: Page, mode: u32) -> Self {
        // SAFETY: the page is pinned.
        unsafe { infallible::LockBuffer(page.buffer(), mode as i32) };
        Self(page)
    }

    /// Relocks a share-locked page in another mode. It may change in between.
    fn raise(self, mode: u32) -> Self {
        if mode != pg_sys::BUFFER_LOCK_SHARE {
            // SAFETY: the page is pinned and locked.
            unsafe {
                infallible::LockBuffer(self.0.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32);
                infallible::LockBuffer(self.0.buffer(), mode as i32);
            }
        }
        self
    }

    /// A leaf's bounds from its own contents, which is correct even if its block has been recycled.
    fn bounds(&self) -> Option<Bounds> {
        let opaque = self.opaque().filter(|opaque| opaque.btpo_flags & (LEAF | DELETED_OR_HALF_DEAD) == LEAF)?;
        let (first, high) = if opaque.btpo_next == 0 { (1, (i64::MAX, i64::MAX)) } else { (2, self.separator(1)?) };
        let low = if opaque.btpo_prev == 0 { (i64::MIN, i64::MIN) } else { widened(self.key(first)?) };
        Some(Bounds(low, high))
    }

    /// Reads a value at an offset; `None` beyond the page.
    fn at<T: Copy>(&self, place: usize) -> Option<T> {
        let fits = place.checked_add(size_of::<T>()).is_some_and(|end| end <= pg_sys::BLCKSZ as usize);
        // SAFETY: the page is pinned, the range has been checked, and every `T` in this module consists of integers.
        fits.then(|| unsafe {
            pg_sys::BufferGetPage(self.0.buffer()).cast::<u8>().add(place).cast::<T>().read_unaligned()
        })
    }

    /// `None` for a zeroed page, which would pass for an empty last leaf.
    fn opaque(&self) -> Option<BTPageOpaqueData> {
        self.at::<BTPageOpaqueData>(pg_sys::BLCKSZ as usize - size_of::<BTPageOpaqueData>())
            .filter(|opaque| opaque.btpo_flags != 0 || opaque.btpo_level != 0)
    }

    /// The offset of an entry, counted from 1, and whether it is marked as dead.
    #[inline]
    fn place(&self, number: u16) -> Option<(usize, bool)> {
        let (start, _, flags) = self.0.item(number)?;
        Some((start, flags == pg_sys::LP_DEAD))
    }

    fn entry(&self, number: u16) -> Option<Entry> {
        self.at(self.place(number)?.0)
    }

    fn key(&self, number: u16) -> Option<Key> {
        self.entry(number).map(|entry| Key { id: entry.id, seq: entry.seq })
    }

    /// Reads a pivot tuple.
    fn separator(&self, number: u16) -> Option<Separator> {
        let start = self.place(number)?.0;
        let (info, columns): (u16, u16) = (self.at(start + 6)?, self.at(start + 4)?);
        let columns = if info & ALTERNATIVE == 0 { 2 } else { columns & NUMBER };
        let id = if columns < 1 { i64::MIN } else { self.at::<u32>(start + 8)?.into() };
        Some((id, if columns < 2 { i64::MIN } else { self.at::<i32>(start + 12)?.into() }))
    }

    /// The downlink of an entry on an internal page.
    fn child(&self, number: u16) -> Option<BlockNumber> {
        let tid = self.at::<Tid>(self.place(number)?.0)?;
        Some(tid.block())
    }

    /// The partition point of the entries `from..end`.
    fn first_not(&self, from: u16, end: u16, guess: Option<u16>, holds: impl Fn(u16) -> Option<bool>) -> Option<u16> {
        let found = search::first_not(from.into()..end.into(), guess.map(usize::from), |number| holds(number as u16));
        found.map(|number| number as u16)
    }

    /// The lower bound of a key among the entries `from..end` of the leaf that [`Leaves::first`] just returned. The
    /// search starts at the previous result.
    fn seek(&self, from: u16, end: u16, key: Key) -> Option<u16> {
        RECENT.with_borrow_mut(|[last, ..]| {
            let guess = last.and_then(|last| last.start);
            let start = self.first_not(from, end, guess, |number| Some(self.key(number)? < key));
            last.iter_mut().for_each(|last| last.start = start);
            start
        })
    }

    /// Appends the TIDs of an entry, unless it is dead or an unwanted blob piece.
    #[inline]
    fn add<T: Collected>(&self, number: u16, with_dead: bool, any_seq: bool, tids: &mut Vec<T>) -> Option<()> {
        let (start, is_dead) = self.place(number)?;
        let entry = self.at::<Entry>(start)?;
        if (is_dead && !with_dead) || (entry.seq < 0 && !any_seq) {
            return Some(());
        }
        let key = Key { id: entry.id, seq: entry.seq };
        if entry.info & ALTERNATIVE == 0 {
            tids.push(T::from_entry(key, entry.tid));
            return Some(());
        }
        let (list, count) = entry.tid.parts();
        if count & LIST == 0 {
            return None;
        }
        let first = start.checked_add(list as usize)?;
        for number in 0..usize::from(count & NUMBER) {
            tids.push(T::from_entry(key, self.at(first + number * size_of::<Tid>())?));
        }
        Some(())
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: this guard holds the lock, and its `Page` the pin.
            unsafe { infallible::LockBuffer(self.0.buffer(), pg_sys::BUFFER_LOCK_UNLOCK as i32) };
        }
    }
}

/// Reads the entries of a range of keys.
pub struct Leaves<'r> {
    index: Rel<'r>,
    range: KeyRange,
    next: Next,
    /// A standby must ignore the primary's dead marks.
    with_dead: bool,
}

/// The leaf that comes next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    First,
    Block(BlockNumber),
    None,
}

// PRIVATE: [speed] Descends a storage index and reads its leaves without nbtree.
// Without it: No separate figure for reads.
// Check: `_bt_moveright`, `_bt_readpage`.
impl<'r> Leaves<'r> {
    /// The caller must hold a snapshot, which prevents the recycling of pages during the scan.
    pub fn new(index: Rel<'r>, range: KeyRange) -> Self {
        // SAFETY: reads a flag of the current transaction state, which always exists.
        let with_dead = unsafe { infallible::TransactionStartedDuringRecovery() };
        // While TRUNCATE rebuilds indexes, the range is empty and the index must not be read.
        let next = if range.from <= range.to { Next::First } else { Next::None };
        Self { index, range, next, with_dead }
    }

    fn damaged(&self, block: BlockNumber) -> OrochiError {
        OrochiError::Corrupted {
            relation: self.index.name(),
            what: format!("block {block} is not a valid B-tree page"),
        }
    }

    /// The leaf where the range begins; none if the index is empty. If it is locked exclusively it may have been split or deleted just now.
    fn first(&self, mode: u32) -> Result<Option<(BlockNumber, Locked)>, OrochiError> {
        let (file, from) = (self.index.file(), widened(self.range.from));
        let known = RECENT.with_borrow_mut(|recent| {
            let found =
                recent.iter().position(|leaf| leaf.is_some_and(|leaf| leaf.file == file && leaf.bounds.have(from)));
            let place = found.unwrap_or(recent.len() - 1);
            recent[..=place].rotate_right(1);
            recent[0].take().filter(|_| found.is_some())
        });
        let with_bounds = |(block, leaf): (BlockNumber, Locked)| (block, leaf.bounds(), leaf);
        let again = known.and_then(|Recent { block, .. }| {
            Some((block, Locked::in_mode(recent_pages::pin_cached(self.index, block)?, mode)))
        });
        let found = match again.map(with_bounds).filter(|(_, bounds, _)| bounds.is_some_and(|it| it.have(from))) {
            None => self.search(from)?.map(|(block, leaf)| with_bounds((block, leaf.raise(mode)))),
            found => found,
        };
        Ok(found.map(|(block, bounds, leaf)| {
            let start = known.filter(|known| known.block == block).and_then(|known| known.start);
            RECENT.with_borrow_mut(|recent| recent[0] = bounds.map(|bounds| Recent { file, bounds, block, start }));
            (block, leaf)
        }))
    }

    /// Descends from the root.
    fn search(&self, from: Separator) -> Result<Option<(BlockNumber, Locked)>, OrochiError> {
        let header = size_of::<pg_sys::PageHeaderData>();
        let meta = Locked::new(recent_pages::read(self.index, 0)).at::<Meta>(header);
        let known = meta.filter(|meta| meta.magic == headers::BTREE_MAGIC && meta.version == headers::BTREE_VERSION);
        let mut block = known.ok_or_else(|| self.damaged(0))?.root;
        if block == 0 {
            return Ok(None);
        }
        loop {
            check_for_interrupts();
            let page = Locked::new(recent_pages::read(self.index, block));
            page.0.fetch_all_line_pointers();
            match descend(&page, from).ok_or_else(|| self.damaged(block))? {
                Some(next) => block = next,
                None => return Ok(Some((block, page))),
            }
        }
    }

    /// Appends the next leaf's TIDs in key order; false after the last leaf. A TID may be reused before it is fetched,
    /// but not for a tuple that an earlier MVCC snapshot sees.
    pub fn next<T: Collected>(&mut self, tids: &mut Vec<T>) -> Result<bool, OrochiError> {
        check_for_interrupts();
        // Most point lookups find at most one TID.
        let additional = if tids.is_empty() { 0 } else { MAX_TIDS_PER_PAGE };
        tids.try_reserve(additional).map_err(|_| OrochiError::OutOfMemory {
            detail: format!("Failed to allocate memory for {} tuple identifiers.", tids.len() + MAX_TIDS_PER_PAGE),
        })?;
        let is_first = self.next == Next::First;
        let leaf = match std::mem::replace(&mut self.next, Next::None) {
            Next::First => self.first(pg_sys::BUFFER_LOCK_SHARE)?,
            Next::Block(block) => Some((block, Locked::new(Page::read(self.index, block)))),
            Next::None => None,
        };
        let Some((block, leaf)) = leaf else { return Ok(false) };
        self.next =
            self.read(&leaf, is_first, tids).ok_or_else(|| self.damaged(block))?.map_or(Next::None, Next::Block);
        Ok(self.next != Next::None)
    }

    /// Reads a leaf, and returns the next one. `None` if it is corrupted.
    fn read<T: Collected>(&self, page: &Locked, is_first: bool, tids: &mut Vec<T>) -> Option<Option<BlockNumber>> {
        let KeyRange { from, to } = self.range;
        let opaque = page.opaque()?;
        let next = (opaque.btpo_next != 0).then_some(opaque.btpo_next);
        if opaque.btpo_flags & DELETED_OR_HALF_DEAD != 0 {
            return Some(next);
        }
        // All but the rightmost page of a level start with a high key.
        let (first, end) = (if next.is_some() { 2 } else { 1 }, page.0.items() + 1);
        let start = match is_first {
            true => page.seek(first, end, from)?,
            false => page.first_not(first, end, Some(first), |number| Some(page.key(number)? < from))?,
        };
        let is_within = |number| Some(page.key(number)? <= to);
        // Most point lookups find nothing, and most range scans need the rest of the leaf.
        let stop = page.first_not(start, end, Some(if is_first { start } else { end }), is_within)?;
        // A range over several ids excludes the negative sequence numbers of blob pieces.
        let any_seq = from.id == to.id;
        tids.reserve(usize::from(stop.saturating_sub(start)));
        for number in start..stop {
            page.add(number, self.with_dead, any_seq, tids)?;
        }
        let continues = stop == end && next.is_some() && page.separator(1)? <= widened(to);
        Some(next.filter(|_| continues))
    }
}

fn widened(key: Key) -> Separator {
    (key.id.into(), key.seq.into())
}

/// The next page in the descent to `from`: the right sibling after a concurrent split, or a child. `Some(None)` at the
/// leaf, `None` if the page is corrupted.
fn descend(page: &Locked, from: Separator) -> Option<Option<BlockNumber>> {
    let opaque = page.opaque()?;
    let is_last = opaque.btpo_next == 0;
    if !is_last && (opaque.btpo_flags & DELETED_OR_HALF_DEAD != 0 || page.separator(1)? < from) {
        return Some(Some(opaque.btpo_next));
    }
    if opaque.btpo_level == 0 {
        return Some(None);
    }
    // The first downlink is minus infinity.
    let (first, end) = (if is_last { 1 } else { 2 }, page.0.items() + 1);
    let after = page.first_not(first + 1, end, None, |number| Some(page.separator(number)? < from))?;
    page.child(after - 1).map(Some)
}
