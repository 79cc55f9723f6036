//! The metapage: block 0 of the main fork, which allocates row numbers, stripe IDs and blob IDs.
//!
//! It is created on first allocation, so a new, truncated or reset unlogged table has none. Allocation is
//! non-transactional: numbers are never reused.

use super::key::MAX_BLOCKS;
use crate::pg::access::page::Page;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, shmem::Area};
use crate::pg::storage::recent_pages;
use crate::pg::{LockMode, OidExt, OpenRel, Rel, check_for_interrupts, pg_sys};
use std::sync::atomic::{AtomicU64, Ordering};

const MAGIC: u32 = 0x4f52_4f43;
/// Version of the storage format of a new table.
const FORMAT_VERSION: u16 = 2;
/// That of a table that has had a bulk tombstone, of which older libraries would take no notice.
const WITH_BULK_TOMBSTONES: u16 = 3;
const CONTENT: usize = 24;

/// Content of the metapage after the page header.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Meta {
    magic: u32,
    version: u16,
    _pad: u16,
    /// Next virtual block to hand out.
    pub next_block: u32,
    /// Next stripe id.
    pub next_stripe: u32,
    /// Next blob id.
    pub next_blob: u32,
    _pad2: u32,
    /// Full transaction id of the rewrite that made this file, 0 if none did.
    pub rewrite_xid: u64,
}

/// What a metapage says that changes once in a file's life at most.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct StableFields {
    /// False if there is none, of transactions in progress either.
    pub has_bulk_tombstones: bool,
    /// See [`Meta::rewrite_xid`].
    pub rewrite_xid: u64,
}

/// How often that has changed, for all tables together. It is counted while the page is locked.
pub static CHANGES: Area<AtomicU64> = Area::new(c"orochi metapage changes");

impl Meta {
    fn lasting(&self) -> StableFields {
        StableFields { has_bulk_tombstones: self.version >= WITH_BULK_TOMBSTONES, rewrite_xid: self.rewrite_xid }
    }

    fn new() -> Self {
        Self {
            magic: MAGIC,
            version: FORMAT_VERSION,
            _pad: 0,
            next_block: 0,
            next_stripe: 0,
            next_blob: 0,
            _pad2: 0,
            rewrite_xid: 0,
        }
    }
}

/// A pinned and locked buffer.
struct Locked(pg_sys::Buffer);

impl Locked {
    fn new(page: Page, mode: u32) -> Self {
        // SAFETY: the page is pinned.
        unsafe { pg_sys::LockBuffer(page.buffer(), mode as i32) };
        Self(page.into_buffer())
    }

    fn meta(&self) -> *mut Meta {
        // SAFETY: the buffer is pinned and holds a page, which is larger than header and content.
        unsafe { pg_sys::BufferGetPage(self.0).cast::<u8>().add(CONTENT).cast() }
    }

    /// Whether nobody has written the page yet.
    fn is_new(&self) -> bool {
        // SAFETY: as above.
        unsafe { pg_sys::PageIsNew(pg_sys::BufferGetPage(self.0)) }
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        if !crate::pg::unwinding() {
            // SAFETY: pinned and locked by `new`.
            unsafe { pg_sys::UnlockReleaseBuffer(self.0) }
        }
    }
}

/// Makes the file a block long unless another backend just did. The block stays empty: who changes the metapage next fills it, and may be somebody else.
fn extend(table: Rel) {
    // SAFETY: the relation is open for writing; the extension lock keeps others from making it longer.
    unsafe {
        let lock = LockMode::Exclusive.raw();
        pg_sys::LockRelationForExtension(table.raw(), lock);
        if table.physical_blocks() == 0 {
            pg_sys::ReleaseBuffer(pg_sys::ReadBufferExtended(
                table.raw(),
                pg_sys::ForkNumber::MAIN_FORKNUM,
                pg_sys::InvalidBlockNumber,
                pg_sys::ReadBufferMode::RBM_NORMAL,
                std::ptr::null_mut(),
            ));
        }
        pg_sys::UnlockRelationForExtension(table.raw(), lock);
    }
}

/// Applies a change to the page in one WAL record.
///
/// # Safety
/// `change` must leave a valid page.
unsafe fn write(table: Rel, locked: &Locked, change: impl FnOnce(*mut u8)) {
    // SAFETY: the buffer is exclusively locked; the working copy becomes the page in GenericXLogFinish.
    unsafe {
        let state = pg_sys::GenericXLogStart(table.raw());
        let page = pg_sys::GenericXLogRegisterBuffer(state, locked.0, pg_sys::GENERIC_XLOG_FULL_IMAGE as i32);
        change(page.cast());
        pg_sys::GenericXLogFinish(state);
    }
}

fn check(table: Rel, meta: &Meta) -> Result<(), OrochiError> {
    if meta.magic != MAGIC {
        return Err(OrochiError::Corrupted {
            relation: table.name(),
            what: "invalid magic number in the metapage".into(),
        });
    }
    if !(FORMAT_VERSION..=WITH_BULK_TOMBSTONES).contains(&meta.version) {
        let (found, known) = (meta.version, WITH_BULK_TOMBSTONES);
        return Err(OrochiError::UnknownFormat { relation: table.name(), found, known });
    }
    Ok(())
}

/// The metapage's content, unchecked; `None` if the page is not there or was never written.
fn peek(table: Rel) -> Option<Meta> {
    let locked = Locked::new(recent_pages::read_if_there(table, 0)?, pg_sys::BUFFER_LOCK_SHARE);
    // SAFETY: the page is pinned and share-locked; its content is plain data.
    (!locked.is_new()).then(|| unsafe { *locked.meta() })
}

/// Reads the metapage; `None` if the table has none yet.
pub fn read(table: Rel) -> Option<Meta> {
    let meta = peek(table).or_else(|| peek_again(table).or_raise())?;
    check(table, &meta).or_raise();
    Some(meta)
}

/// What lasts of the metapage, which is kept with the relation until [`CHANGES`] counts on. A standby counts nothing, and keeps nothing.
#[inline]
pub fn lasting(table: Rel) -> StableFields {
    let changes = CHANGES.get().map(|changes| changes.load(Ordering::Acquire));
    // SAFETY: nothing else is kept with a columnar table.
    if let Some((_, known)) = unsafe { table.kept::<(u64, StableFields)>() }.filter(|(then, _)| Some(*then) == changes)
    {
        return known;
    }
    let changes = changes.filter(|_| !server::in_recovery());
    let found = read(table).map(|meta| meta.lasting());
    if let Some(known) = changes.zip(found) {
        // SAFETY: as above.
        unsafe { table.keep::<(u64, StableFields)>(known) };
    }
    found.unwrap_or_default()
}

/// Looks once more for a metapage that was not there. Numbers come before the rows that have them, so a storage relation that holds
/// anything says that the page was lost, unless another backend has made it just now.
fn peek_again(table: Rel) -> Result<Option<Meta>, OrochiError> {
    let oid = table.storage_relation();
    if oid.is_invalid() {
        return Ok(None);
    }
    let storage = OpenRel::table(oid, LockMode::AccessShare);
    if !has_tuples(storage.rel()) {
        return Ok(None);
    }
    match peek(table) {
        None => Err(OrochiError::Corrupted { relation: table.name(), what: "the metapage is missing".into() }),
        found => Ok(found),
    }
}

/// True if a page of a heap has ever had a tuple. Pages without one are what a transaction leaves behind that had made the file longer when
/// the server crashed, and whose records had not reached the disk.
fn has_tuples(heap: Rel) -> bool {
    (0..heap.physical_blocks()).any(|block| {
        check_for_interrupts();
        let locked = Locked::new(Page::read(heap, block), pg_sys::BUFFER_LOCK_SHARE);
        // SAFETY: the page is pinned and share-locked while its header is read.
        unsafe {
            let header = pg_sys::BufferGetPage(locked.0).cast::<pg_sys::PageHeaderData>();
            usize::from((*header).pd_lower) > std::mem::offset_of!(pg_sys::PageHeaderData, pd_linp)
        }
    })
}

/// Locks the metapage for a change. It may be new: the file is made long enough if need be, unless the storage relation says that numbers were given before.
fn lock_for_change(table: Rel) -> Locked {
    if let Some(page) = recent_pages::read_if_there(table, 0) {
        let locked = Locked::new(page, pg_sys::BUFFER_LOCK_EXCLUSIVE);
        if !locked.is_new() {
            return locked;
        }
    }
    if read(table).is_none() {
        extend(table);
    }
    Locked::new(recent_pages::read(table, 0), pg_sys::BUFFER_LOCK_EXCLUSIVE)
}

/// Changes the metapage, making it if need be, and returns what `change` returns.
pub fn update<T>(table: Rel, change: impl FnOnce(&mut Meta) -> Result<T, OrochiError>) -> T {
    let locked = lock_for_change(table);
    let fresh = locked.is_new();
    // SAFETY: the page is pinned and exclusively locked; its content is plain data.
    let mut meta = if fresh { Meta::new() } else { unsafe { *locked.meta() } };
    let before = meta.lasting();
    if fresh && table.is_successor() {
        // SAFETY: a rewrite runs in a transaction that writes.
        meta.rewrite_xid = unsafe { pg_sys::GetCurrentFullTransactionId().value };
    }
    let result = check(table, &meta).and_then(|()| change(&mut meta));
    match result {
        Ok(value) => {
            if let Some(changes) = CHANGES.get().filter(|_| meta.lasting() != before) {
                changes.fetch_add(1, Ordering::AcqRel);
            }
            // SAFETY: the page is initialised here or was before, and gets plain data.
            unsafe {
                write(table, &locked, |page| {
                    if fresh {
                        pg_sys::PageInit(page.cast(), pg_sys::BLCKSZ as usize, 0);
                        (*page.cast::<pg_sys::PageHeaderData>()).pd_lower = (CONTENT + size_of::<Meta>()) as u16;
                    }
                    page.add(CONTENT).cast::<Meta>().write(meta);
                });
            }
            value
        }
        Err(error) => {
            drop(locked);
            error.raise()
        }
    }
}

/// Says that the table is about to get a bulk tombstone.
pub fn allow_bulk_tombstones(table: Rel) {
    if read(table).is_none_or(|meta| !meta.lasting().has_bulk_tombstones) {
        update(table, |meta| {
            meta.version = WITH_BULK_TOMBSTONES;
            Ok(())
        });
    }
}

/// Reserves `blocks` consecutive virtual blocks and returns the first.
pub fn reserve_blocks(table: Rel, blocks: u32) -> u32 {
    update(table, |meta| {
        let first = meta.next_block;
        if first > MAX_BLOCKS - blocks {
            return Err(OrochiError::Exhausted { relation: table.name(), what: "row numbers" });
        }
        meta.next_block = first + blocks;
        Ok(first)
    })
}

/// Reserves a stripe id.
pub fn reserve_stripe(table: Rel) -> u32 {
    update(table, |meta| {
        if meta.next_stripe == i32::MAX as u32 {
            return Err(OrochiError::Exhausted { relation: table.name(), what: "stripe numbers" });
        }
        meta.next_stripe += 1;
        Ok(meta.next_stripe - 1)
    })
}

/// Reserves a blob id.
pub fn reserve_blob(table: Rel) -> u32 {
    update(table, |meta| {
        if meta.next_blob == MAX_BLOCKS {
            return Err(OrochiError::Exhausted { relation: table.name(), what: "blob numbers" });
        }
        meta.next_blob += 1;
        Ok(meta.next_blob - 1)
    })
}

/// Blocks handed out so far.
pub fn next_block(table: Rel) -> u32 {
    read(table).map_or(0, |meta| meta.next_block)
}

/// Notes that the file was made by a rewrite in transaction `xid`.
pub fn set_rewrite_xid(table: Rel, xid: u64) {
    update(table, |meta| {
        meta.rewrite_xid = xid;
        Ok(())
    });
}
