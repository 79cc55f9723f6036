//! The metapage, and the directory with one entry for each segment. docs/format.md has the layouts.
//!
//! Directory pages are allocated in runs of 1, 1, 2, 4, ... pages, which never move. The metapage lists the runs.

use super::block_set::{BlockSet, SEGMENT_BLOCKS};
use crate::columnar::stripe::extent::{self, Extent, TAG_BYTES};
use crate::pg::Rel;
use crate::pg::error::OrochiError;
use crate::pg::index::index_pages::{self, Patch};
use crate::pg::server::random;
use bytemuck::{Pod, Zeroable};
use std::ops::Range;

const METAPAGE: u32 = 0;
const MAGIC: [u8; 6] = *b"OROCSI";
const VERSION: u16 = 1;
/// The owner in the tags of directory pages. No stripe has this ID.
const DIRECTORY_OWNER: u32 = u32::MAX;
pub const ENTRIES_PER_PAGE: u32 = (extent::PAYLOAD_BYTES / size_of::<Entry>()) as u32;
/// Enough for the largest heap.
const RUNS: usize = 18;

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Metapage {
    magic: [u8; 6],
    version: u16,
    next_stripe: u32,
    /// The first block of each run; 0 if it is not allocated.
    runs: [u32; RUNS],
    padding: u32,
    checksum: u64,
}

/// The checksum of a structure that ends with one. That of zeros is 0.
fn checksum_of<T: Pod>(value: &T) -> u64 {
    let covered = &bytemuck::bytes_of(value)[..size_of::<T>() - size_of::<u64>()];
    if covered.iter().all(|byte| *byte == 0) { 0 } else { orochi_encoding::checksum(covered) }
}

/// Adds the words in which two versions of a structure differ.
fn write_difference<T: Pod>(patch: &mut Patch, offset: usize, old: &T, new: &T) {
    let [old, new] = [old, new].map(|value| bytemuck::bytes_of(value).as_chunks::<8>().0);
    for (index, word) in new.iter().enumerate().filter(|(index, word)| **word != old[*index]) {
        patch.write(offset + index * 8, word);
    }
}

/// The stripe of a segment. All zeros means that nothing is cached.
#[derive(Debug, Clone, Copy, Default, Pod, Zeroable)]
#[repr(C)]
pub struct Entry {
    /// The blocks whose rows the stripe has, unless they have changed since the last VACUUM.
    pub current: BlockSet,
    /// The length of the stripe, which [`ROW_COUNTS_BYTES`] follow.
    pub stripe_bytes: u64,
    pub footer_offset: u64,
    pub plain_bytes: u64,
    /// The transaction that replaced the previous stripe, whose pages older snapshots may still read.
    pub retired_by: u64,
    /// As a `timestamptz`; 0 before the first refresh.
    pub refreshed_at: i64,
    pub stripe_id: u32,
    pub first_block: u32,
    pub footer_len: u32,
    /// 0 if there is no stripe.
    pub row_count: u32,
    pub retired_first_block: u32,
    pub retired_blocks: u32,
    pub column_count: u16,
    /// The number of heap blocks that were copied, including empty ones.
    pub copied_blocks: u16,
    /// The number of blocks at the segment's end that did not fit into the stripe.
    pub excess_blocks: u16,
    /// The next refresh waits for 2 to this power times the naptime.
    pub backoff: u8,
    /// 1 once the stripe has raised the backoff.
    pub is_short_lived: u8,
    /// Set by [`Directory::update`].
    pub checksum: u64,
}

/// The number of rows from each block as a `u16`, and a checksum.
pub const ROW_COUNTS_BYTES: usize = SEGMENT_BLOCKS as usize * size_of::<u16>() + size_of::<u64>();

impl Entry {
    pub fn extent(&self) -> Extent {
        Extent { blob: self.stripe_id, first_block: self.first_block }
    }

    /// The index blocks of the stripe.
    pub fn stripe_blocks(&self) -> Range<u32> {
        let bytes = if self.row_count == 0 { 0 } else { self.stripe_bytes as usize + ROW_COUNTS_BYTES };
        self.extent().blocks(0, bytes)
    }

    /// The index blocks of the previous stripe.
    pub fn retired(&self) -> Range<u32> {
        self.retired_first_block..self.retired_first_block.saturating_add(self.retired_blocks)
    }
}

/// The run of a directory page, and its position in that.
fn run_of(page: u32) -> (usize, u32) {
    match page.checked_ilog2() {
        None => (0, 0),
        Some(bits) => (bits as usize + 1, page - (1 << bits)),
    }
}

/// The directory pages of a run.
fn pages_of(run: usize) -> Range<u32> {
    if run == 0 { 0..1 } else { 1 << (run - 1)..1 << run }
}

fn entry_offset(segment: u32) -> usize {
    TAG_BYTES + (segment % ENTRIES_PER_PAGE) as usize * size_of::<Entry>()
}

/// The contents of the metapage of an empty index.
pub fn initial_metapage() -> Vec<u8> {
    // TRUNCATE can rebuild an index in the same file, and sessions cache stripes by file and ID.
    let next_stripe = random::number() as u32;
    let mut metapage = Metapage { magic: MAGIC, version: VERSION, next_stripe, ..Metapage::zeroed() };
    metapage.checksum = checksum_of(&metapage);
    bytemuck::bytes_of(&metapage).to_vec()
}

/// The directory of an open columnstore index.
#[derive(Clone, Copy)]
pub struct Directory<'r>(Rel<'r>);

impl<'r> Directory<'r> {
    /// Raises an internal error for any other relation.
    pub fn of(index: Rel<'r>) -> Self {
        assert!(super::am::is_columnstore(index), "not a columnstore index");
        Self(index)
    }

    pub fn index(self) -> Rel<'r> {
        self.0
    }

    /// Writes the metapage of a new index.
    pub fn create(self) {
        index_pages::replace(self.0, index_pages::extend_by(self.0, 1), &initial_metapage());
        self.cache_runs([0; RUNS]);
    }

    fn cache_runs(self, runs: [u32; RUNS]) {
        // SAFETY: `of` has checked the access method, which caches nothing else.
        unsafe { self.0.set_am_cache(runs) };
    }

    fn parse_metapage(self, page: &[u8]) -> Result<Metapage, OrochiError> {
        let metapage: Metapage = bytemuck::pod_read_unaligned(&page[..size_of::<Metapage>()]);
        if metapage.magic != MAGIC {
            return Err(extent::corrupted(self.0, "an invalid metapage"));
        }
        if metapage.version != VERSION {
            let (name, version) = (self.0.name(), metapage.version);
            return Err(OrochiError::Unsupported {
                what: format!("columnstore index \"{name}\" has the unknown format version {version}"),
                hint: Some("Upgrade Orochi, or REINDEX the index."),
            });
        }
        if metapage.checksum != checksum_of(&metapage) {
            return Err(extent::corrupted(self.0, "a checksum mismatch in the metapage"));
        }
        Ok(metapage)
    }

    fn update_metapage<R>(self, change: impl FnOnce(&mut Metapage) -> R) -> Result<R, OrochiError> {
        index_pages::patch(self.0, METAPAGE, |page, patch| {
            let old = self.parse_metapage(page)?;
            let mut new = old;
            let result = change(&mut new);
            new.checksum = checksum_of(&new);
            write_difference(patch, 0, &old, &new);
            Ok(result)
        })
    }

    fn verified(self, segment: u32, entry: Entry) -> Result<Entry, OrochiError> {
        if entry.checksum != checksum_of(&entry) {
            return Err(extent::corrupted(self.0, &format!("a checksum mismatch in the entry of segment {segment}")));
        }
        Ok(entry)
    }

    fn read_runs(self) -> Result<[u32; RUNS], OrochiError> {
        let runs = index_pages::read(self.0, METAPAGE, |page| self.parse_metapage(page))?.runs;
        self.cache_runs(runs);
        Ok(runs)
    }

    /// The index block of a directory page, if it is allocated.
    #[inline]
    fn locate(self, page: u32) -> Result<Option<u32>, OrochiError> {
        let (run, position) = run_of(page);
        // SAFETY: `of` has checked the access method, and `cache_runs` stores this type.
        let cached = unsafe { self.0.am_cache::<[u32; RUNS]>() }.map_or(0, |runs| runs[run]);
        let first = if cached == 0 { self.read_runs()?[run] } else { cached };
        Ok((first != 0).then(|| first.saturating_add(position)))
    }

    #[inline]
    fn entries(self, number: u32, page: &[u8]) -> Result<&[Entry], OrochiError> {
        match page.strip_prefix(&extent::tag(DIRECTORY_OWNER, number)) {
            Some(payload) => Ok(bytemuck::cast_slice(&payload[..ENTRIES_PER_PAGE as usize * size_of::<Entry>()])),
            None => Err(extent::corrupted(self.0, &format!("an invalid directory page {number}"))),
        }
    }

    /// Calls `visit` with a segment's entry under a shared lock. `None` if the directory does not reach that far.
    #[inline]
    fn visit<R>(self, segment: u32, visit: impl FnOnce(&Entry) -> R) -> Result<Option<R>, OrochiError> {
        let number = segment / ENTRIES_PER_PAGE;
        let Some(block) = self.locate(number)? else { return Ok(None) };
        index_pages::read(self.0, block, |page| {
            Ok(Some(visit(&self.entries(number, page)?[(segment % ENTRIES_PER_PAGE) as usize])))
        })
    }

    pub fn entry(self, segment: u32) -> Result<Entry, OrochiError> {
        self.verified(segment, self.visit(segment, |entry| *entry)?.unwrap_or_default())
    }

    /// Replaces `entries` with those of some segments, which must be on one directory page.
    pub fn read_entries(self, segments: Range<u32>, entries: &mut Vec<Entry>) -> Result<(), OrochiError> {
        let number = segments.start / ENTRIES_PER_PAGE;
        let first = (segments.start % ENTRIES_PER_PAGE) as usize;
        entries.clear();
        match self.locate(number)? {
            Some(block) => index_pages::read(self.0, block, |page| {
                self.entries(number, page).map(|all| entries.extend_from_slice(&all[first..first + segments.len()]))
            })?,
            None => entries.resize(segments.len(), Entry::default()),
        }
        segments.zip(entries).try_for_each(|(segment, entry)| self.verified(segment, *entry).map(drop))
    }

    /// Changes an entry under an exclusive lock, and logs the words that differ. The directory must have the entry.
    pub fn update(self, segment: u32, change: impl FnOnce(&mut Entry)) -> Result<(), OrochiError> {
        let number = segment / ENTRIES_PER_PAGE;
        let missing = || extent::corrupted(self.0, &format!("no directory page {number}"));
        index_pages::patch(self.0, self.locate(number)?.ok_or_else(missing)?, |page, patch| {
            let old = self.verified(segment, self.entries(number, page)?[(segment % ENTRIES_PER_PAGE) as usize])?;
            let mut new = old;
            change(&mut new);
            new.checksum = checksum_of(&new);
            write_difference(patch, entry_offset(segment), &old, &new);
            Ok(())
        })
    }

    /// Records that a heap block has changed. If that is known, it takes only a shared lock.
    #[inline]
    pub fn mark_changed(self, block: u32) -> Result<(), OrochiError> {
        let (segment, position) = (block / SEGMENT_BLOCKS, block % SEGMENT_BLOCKS);
        if self.visit(segment, |entry| entry.current.contains(position))? != Some(true) {
            return Ok(());
        }
        let mut changed = BlockSet::default();
        changed.insert(position);
        self.update(segment, |entry| entry.current = entry.current.and_not(&changed))
    }

    /// Calls `visit` with each segment of the allocated runs and its entry, without a lock.
    pub fn for_each_entry(self, mut visit: impl FnMut(u32, &Entry)) -> Result<(), OrochiError> {
        for (run, first) in self.read_runs()?.into_iter().enumerate().filter(|(_, first)| *first != 0) {
            for (number, block) in pages_of(run).zip(first..) {
                let entries = index_pages::read(self.0, block, |page| self.entries(number, page).map(<[_]>::to_vec))?;
                for (segment, entry) in (number * ENTRIES_PER_PAGE..).zip(entries) {
                    visit(segment, &self.verified(segment, entry)?);
                }
            }
        }
        Ok(())
    }

    /// The index blocks of the metapage and the directory.
    pub fn own_blocks(self) -> Result<Vec<Range<u32>>, OrochiError> {
        let runs = self.read_runs()?.into_iter().enumerate().filter(|(_, first)| *first != 0);
        let runs = runs.map(|(run, first)| first..first.saturating_add(pages_of(run).len() as u32));
        Ok(std::iter::once(METAPAGE..METAPAGE + 1).chain(runs).collect())
    }

    /// Allocates the entries of this many segments. Only one process may do so at a time.
    pub fn extend_to(self, segments: u32) -> Result<(), OrochiError> {
        let Some(last) = segments.checked_sub(1) else { return Ok(()) };
        let runs = self.read_runs()?;
        for run in (0..=run_of(last / ENTRIES_PER_PAGE).0).filter(|run| runs[*run] == 0) {
            let first = index_pages::extend_by(self.0, pages_of(run).len() as u32);
            for (number, block) in pages_of(run).zip(first..) {
                index_pages::replace(self.0, block, &extent::tag(DIRECTORY_OWNER, number));
            }
            self.update_metapage(|metapage| metapage.runs[run] = first)?;
        }
        Ok(())
    }

    pub fn new_stripe_id(self) -> Result<u32, OrochiError> {
        self.update_metapage(|metapage| {
            let id = metapage.next_stripe % DIRECTORY_OWNER;
            metapage.next_stripe = id + 1;
            id
        })
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn runs_cover_the_largest_heap() {
        assert_eq!((size_of::<Entry>(), ENTRIES_PER_PAGE), (208, 39));
        for page in 0..=u32::MAX / SEGMENT_BLOCKS / ENTRIES_PER_PAGE {
            let (run, position) = run_of(page);
            assert!(run < RUNS);
            assert_eq!(pages_of(run).nth(position as usize), Some(page));
        }
    }
}
