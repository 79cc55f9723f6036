//! The metapage: block 0 of the main fork, which allocates row numbers, stripe IDs and blob IDs.
//!
//! It is created on first allocation, so a new, truncated or reset unlogged table has none. Allocation is
//! non-transactional: numbers are never reused.

use super::key::MAX_BLOCKS;
use crate::pg::access::files;
use crate::pg::access::locked_page::{ExclusivePage, LockedPage, SharedPage};
use crate::pg::access::page::Page;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, shmem::Area};
use crate::pg::storage::recent_pages;
use crate::pg::transaction::ids::current_full_xid;
use crate::pg::{LockMode, OidExt, OpenRel, Rel, check_for_interrupts};
use std::sync::atomic::{AtomicU64, Ordering};

const MAGIC: u32 = 0x4f52_4f43;
const MAX_STRIPES: u32 = i32::MAX as u32;
/// Version of the storage format of a new table.
const FORMAT_VERSION: u16 = 2;
/// The version of a table that has had a bulk tombstone, which older libraries would ignore.
const WITH_BULK_TOMBSTONES: u16 = 3;
/// The version of a table that has had a packed index, whose entries older libraries would miss.
const WITH_PACKED_INDEXES: u16 = 4;
/// Beyond this, the oldest entry of [`packed_files`] is dropped. Entries of rebuilt indexes are left to expire so.
const MAX_PACKED_FILES: usize = 128;

/// Content of the metapage after the page header.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct Meta {
    magic: u32,
    version: u16,
    /// From version 4 on, 1 if the table has had a bulk tombstone.
    bulk_tombstones: u16,
    /// The next virtual block to allocate.
    pub next_block: u32,
    /// Next stripe id.
    pub next_stripe: u32,
    /// Next blob id.
    pub next_blob: u32,
    /// The number of [`packed_files`] that follow this structure.
    packed_files: u32,
    /// Full transaction id of the rewrite that made this file, 0 if none did.
    pub rewrite_xid: u64,
}

/// The fields that change at most once per file.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct StableFields {
    /// Includes uncommitted ones.
    pub has_bulk_tombstones: bool,
    /// Includes uncommitted and dropped ones.
    pub has_packed_indexes: bool,
    /// See [`Meta::rewrite_xid`].
    pub rewrite_xid: u64,
}

/// Counts changes of the stable fields in all tables. It is incremented under the page lock.
pub static CHANGES: Area<AtomicU64> = Area::new(c"orochi metapage changes");

impl Meta {
    /// The counter that is closest to its limit, and the fraction that is used.
    pub fn fullest_counter(&self) -> (&'static str, f64) {
        let counters = [
            ("row numbers", self.next_block, MAX_BLOCKS),
            ("stripe numbers", self.next_stripe, MAX_STRIPES),
            ("blob numbers", self.next_blob, MAX_BLOCKS),
        ];
        let used = counters.into_iter().map(|(name, next, limit)| (name, f64::from(next) / f64::from(limit)));
        used.max_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or_default()
    }

    fn stable_fields(&self) -> StableFields {
        StableFields {
            has_bulk_tombstones: self.version == WITH_BULK_TOMBSTONES || self.bulk_tombstones != 0,
            has_packed_indexes: self.version >= WITH_PACKED_INDEXES,
            rewrite_xid: self.rewrite_xid,
        }
    }

    fn new() -> Self {
        Self {
            magic: MAGIC,
            version: FORMAT_VERSION,
            bulk_tombstones: 0,
            next_block: 0,
            next_stripe: 0,
            next_blob: 0,
            packed_files: 0,
            rewrite_xid: 0,
        }
    }
}

// SAFETY: all fields are integers.
unsafe impl bytemuck::Zeroable for Meta {}
// SAFETY: `repr(C)`, with integer fields and explicit padding.
unsafe impl bytemuck::Pod for Meta {}

fn check(table: Rel, meta: &Meta) -> Result<(), OrochiError> {
    if meta.magic != MAGIC {
        return Err(OrochiError::Corrupted {
            relation: table.name(),
            what: "invalid magic number in the metapage".into(),
        });
    }
    if !(FORMAT_VERSION..=WITH_PACKED_INDEXES).contains(&meta.version) {
        let (found, known) = (meta.version, WITH_PACKED_INDEXES);
        return Err(OrochiError::UnknownFormat { relation: table.name(), found, known });
    }
    Ok(())
}

/// The metapage's content, unchecked; `None` if the page is not there or was never written.
fn peek(table: Rel) -> Option<Meta> {
    SharedPage::lock(recent_pages::read_if_exists(table, 0)?).content()
}

/// Reads the metapage; `None` if the table has none yet.
pub fn read(table: Rel) -> Option<Meta> {
    let meta = peek(table).or_else(|| peek_again(table).or_raise())?;
    check(table, &meta).or_raise();
    Some(meta)
}

/// Cached in the relcache entry until [`CHANGES`] advances. A standby has no counter, and does not cache.
#[inline]
pub fn stable_fields(table: Rel) -> StableFields {
    let changes = CHANGES.get().map(|changes| changes.load(Ordering::Acquire));
    // SAFETY: only this function uses the `rd_amcache` of a columnar table, and always with this type.
    let cached = unsafe { table.am_cache::<(u64, StableFields)>() };
    if let Some((_, known)) = cached.filter(|(then, _)| Some(*then) == changes) {
        return known;
    }
    let changes = changes.filter(|_| !server::in_recovery());
    let found = read(table).map(|meta| meta.stable_fields());
    if let Some(known) = changes.zip(found) {
        // SAFETY: this is the type that is read above, and nothing else uses the cache.
        unsafe { table.set_am_cache::<(u64, StableFields)>(known) };
    }
    found.unwrap_or_default()
}

/// Rechecks a missing metapage. Row numbers are allocated before their rows, so with a non-empty storage relation the
/// page is either lost or was just created.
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

/// Whether any page has ever had a tuple. A crash can leave empty pages whose WAL was not flushed.
fn has_tuples(heap: Rel) -> bool {
    (0..heap.physical_blocks()).any(|block| {
        check_for_interrupts();
        SharedPage::lock(Page::read(heap, block)).has_line_pointers()
    })
}

/// Locks the metapage exclusively. It may be new: the file is extended unless the storage relation shows that the page was lost.
fn lock_for_change(table: Rel) -> ExclusivePage {
    if let Some(page) = recent_pages::read_if_exists(table, 0) {
        let locked = ExclusivePage::lock(page);
        if !locked.is_new() {
            return locked;
        }
    }
    if read(table).is_none() {
        files::ensure_first_block(table);
    }
    ExclusivePage::lock(recent_pages::read(table, 0))
}

/// Changes the metapage, creating it if necessary.
pub fn update<T>(table: Rel, change: impl FnOnce(&mut Meta) -> Result<T, OrochiError>) -> T {
    let locked = lock_for_change(table);
    let fresh = locked.is_new();
    let mut meta = locked.content().unwrap_or_else(Meta::new);
    let before = meta.stable_fields();
    if fresh && table.is_successor() {
        meta.rewrite_xid = current_full_xid();
    }
    let result = check(table, &meta).and_then(|()| change(&mut meta));
    match result {
        Ok(value) => {
            if let Some(changes) = CHANGES.get().filter(|_| meta.stable_fields() != before) {
                changes.fetch_add(1, Ordering::AcqRel);
            }
            locked.write(table, bytemuck::bytes_of(&meta));
            value
        }
        Err(error) => {
            drop(locked);
            error.raise()
        }
    }
}

/// Upgrades the format version before the first bulk tombstone.
pub fn allow_bulk_tombstones(table: Rel) {
    if read(table).is_none_or(|meta| !meta.stable_fields().has_bulk_tombstones) {
        update(table, |meta| {
            match meta.version {
                WITH_PACKED_INDEXES.. => meta.bulk_tombstones = 1,
                _ => meta.version = WITH_BULK_TOMBSTONES,
            }
            Ok(())
        });
    }
}

/// Upgrades the format version before an index is packed.
pub fn allow_packed_indexes(table: Rel) {
    update(table, |meta| {
        meta.bulk_tombstones = meta.stable_fields().has_bulk_tombstones.into();
        meta.version = meta.version.max(WITH_PACKED_INDEXES);
        Ok(())
    });
}

/// The length of a metapage's content; `None` for any other page.
pub fn content_bytes<const EXCLUSIVE: bool>(page: &LockedPage<EXCLUSIVE>) -> Option<usize> {
    let meta = page.content::<Meta>().filter(|meta| meta.magic == MAGIC)?;
    Some(size_of::<Meta>() + (meta.packed_files as usize).min(MAX_PACKED_FILES) * size_of::<u32>())
}

/// The file numbers of the indexes that were packed, oldest first.
fn packed_files<const EXCLUSIVE: bool>(page: &LockedPage<EXCLUSIVE>) -> impl Iterator<Item = u32> {
    let end = content_bytes(page).unwrap_or(size_of::<Meta>());
    let (numbers, _) = page.body()[size_of::<Meta>()..end].as_chunks();
    numbers.iter().copied().map(u32::from_ne_bytes)
}

/// Whether the current file of an index is recorded as packed.
pub fn lists_as_packed(table: Rel, index: Rel) -> bool {
    let Some(page) = recent_pages::read_if_exists(table, 0).map(SharedPage::lock) else { return false };
    packed_files(&page).any(|number| number == index.file().number)
}

/// Records whether the current file of an index is packed. A rollback drops that file, so it need not undo this.
pub fn set_packed(table: Rel, index: Rel, is_packed: bool) {
    if lists_as_packed(table, index) == is_packed {
        return;
    }
    let locked = lock_for_change(table);
    let Some(mut meta) = locked.content::<Meta>() else { return };
    // The list would overwrite the line pointers of rows that can still be salvaged.
    if locked.has_tuples() {
        return;
    }
    let number = index.file().number;
    let mut files: Vec<u32> = packed_files(&locked).filter(|other| *other != number).collect();
    if is_packed {
        files.push(number);
    }
    if files.len() > MAX_PACKED_FILES {
        files.remove(0);
    }
    meta.packed_files = files.len() as u32;
    // Clears the place of a removed entry.
    files.push(0);
    locked.write(table, &[bytemuck::bytes_of(&meta), bytemuck::cast_slice(&files)].concat());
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
        if meta.next_stripe == MAX_STRIPES {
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

/// The number of allocated virtual blocks.
pub fn next_block(table: Rel) -> u32 {
    read(table).map_or(0, |meta| meta.next_block)
}

/// Records that the file was made by a rewrite in transaction `xid`.
pub fn set_rewrite_xid(table: Rel, xid: u64) {
    update(table, |meta| {
        meta.rewrite_xid = xid;
        Ok(())
    });
}
