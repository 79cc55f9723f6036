//! The state of one segment: which of its blocks a scan may take from the stripe.

use super::block_set::{self, BlockSet, SEGMENT_BLOCKS};
use super::directory::{Directory, ENTRIES_PER_PAGE, Entry, ROW_COUNTS_BYTES};
use super::pause::{self, Point};
use crate::columnar::store::Store;
use crate::columnar::stripe::{self, OpenStripe, extent};
use crate::pg::access::visibility_map::MapReader;
use crate::pg::error::OrochiError;
use crate::pg::{Rel, check_for_interrupts};
use orochi_encoding::{BlobRef, DeleteBitmap, StripeMeta, checksum};
use std::ops::Range;
use std::rc::Rc;

/// The number of rows that a stripe has from each block of its segment. It has them in the order of the blocks.
pub struct RowCounts(pub Vec<u16>);

impl RowCounts {
    pub fn new() -> Self {
        Self(vec![0; SEGMENT_BLOCKS as usize])
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::from_iter(self.0.iter().flat_map(|count| count.to_le_bytes()));
        bytes.extend(checksum(&bytes).to_le_bytes());
        bytes
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (counts, stored) = bytes.split_last_chunk()?;
        let is_intact = checksum(counts) == u64::from_le_bytes(*stored);
        is_intact.then(|| Self(counts.as_chunks().0.iter().map(|count| u16::from_le_bytes(*count)).collect()))
    }

    /// Each block's position in the segment, with the positions of its rows in the stripe.
    pub fn ranges(&self) -> impl Iterator<Item = (u32, Range<u32>)> {
        let mut end = 0;
        (0..).zip(&self.0).map(move |(block, count)| {
            end += u32::from(*count);
            (block, end - u32::from(*count)..end)
        })
    }
}

/// A segment at one moment.
pub struct Segment {
    pub blocks: Range<u32>,
    pub(super) entry: Entry,
    all_visible: BlockSet,
}

impl Segment {
    /// Reads the state of a segment of a heap with `heap_blocks` blocks.
    pub(super) fn read(table: Rel, directory: Directory, number: u32, heap_blocks: u32) -> Result<Self, OrochiError> {
        let blocks = block_set::blocks_of(number, heap_blocks);
        // Rule 1: the map comes first. VACUUM marks a block as changed before it sets its bit in the map.
        let all_visible = BlockSet::all_visible(table, blocks.clone());
        pause::at(Point::BetweenMapAndDirectory);
        let entry = directory.entry(number)?;
        Ok(Self { blocks, entry, all_visible })
    }

    /// Calls `visit` with every segment, and pins each page of the map and of the directory once.
    pub(super) fn for_each(
        table: Rel,
        directory: Directory,
        heap_blocks: u32,
        mut visit: impl FnMut(&Self),
    ) -> Result<(), OrochiError> {
        let count = block_set::segment_count(heap_blocks);
        let mut map = MapReader::new(table);
        let mut visible_sets = Vec::new();
        let mut entries = Vec::new();
        for first in (0..count).step_by(ENTRIES_PER_PAGE as usize) {
            check_for_interrupts();
            let numbers = first..count.min(first + ENTRIES_PER_PAGE);
            let ranges = numbers.clone().map(|number| block_set::blocks_of(number, heap_blocks));
            // Rule 1: the map comes first.
            visible_sets.clear();
            visible_sets.extend(ranges.clone().map(|blocks| BlockSet::from_map(&mut map, blocks)));
            directory.read_entries(numbers, &mut entries)?;
            for ((blocks, entry), all_visible) in ranges.zip(&entries).zip(&visible_sets) {
                visit(&Self { blocks, entry: *entry, all_visible: *all_visible });
            }
        }
        Ok(())
    }

    /// The blocks for which the stripe has exactly the rows that every existing snapshot sees.
    pub(super) fn covered(&self) -> BlockSet {
        self.all_visible.and(&self.entry.current)
    }

    pub fn covered_blocks(&self) -> u32 {
        self.covered().count()
    }

    /// The number of blocks that a refresh would add.
    pub fn refreshable_blocks(&self) -> u32 {
        let fitting = BlockSet::first(SEGMENT_BLOCKS.saturating_sub(self.entry.excess_blocks.into()) as usize);
        self.all_visible.and(&fitting).and_not(&self.entry.current).count()
    }

    /// The number of blocks that need VACUUM before a refresh can copy them.
    pub fn unvacuumed_blocks(&self) -> u32 {
        self.blocks.len() as u32 - self.all_visible.count()
    }

    pub(super) fn row_counts(&self, index: Rel) -> Result<RowCounts, OrochiError> {
        let entry = &self.entry;
        if entry.row_count == 0 {
            return Ok(RowCounts::new());
        }
        let mut bytes = vec![0; ROW_COUNTS_BYTES];
        let counts =
            entry.extent().read(index, entry.stripe_bytes, &mut bytes).ok().and_then(|()| RowCounts::parse(&bytes));
        counts
            .filter(|counts| counts.ranges().last().is_some_and(|(_, rows)| rows.end == entry.row_count))
            .ok_or_else(|| extent::corrupted(index, &format!("invalid row counts in stripe {}", entry.stripe_id)))
    }

    /// Opens the stripe, with the rows of blocks that are not covered marked as deleted. `None` if no block is covered, or all are empty.
    pub fn open_stripe(&self, store: &Store) -> Result<Option<Rc<OpenStripe>>, OrochiError> {
        let is_whole = self.covered_blocks() == u32::from(self.entry.copied_blocks);
        self.open(store, !is_whole)
    }

    /// The same with all rows, for estimates.
    pub fn open_whole_stripe(&self, store: &Store) -> Result<Option<Rc<OpenStripe>>, OrochiError> {
        self.open(store, false)
    }

    fn open(&self, store: &Store, hides_rows: bool) -> Result<Option<Rc<OpenStripe>>, OrochiError> {
        let entry = &self.entry;
        if entry.row_count == 0 || self.covered().is_empty() {
            return Ok(None);
        }
        let meta = StripeMeta {
            open: false,
            row_count: entry.row_count,
            column_count: entry.column_count,
            plain_bytes: entry.plain_bytes,
            blob: BlobRef { id: entry.stripe_id, len: entry.stripe_bytes },
            footer_offset: entry.footer_offset,
            footer_len: entry.footer_len,
            ..StripeMeta::reservation(entry.stripe_id, 0, u64::from(entry.row_count) - 1)
        };
        let hidden = hides_rows.then(|| self.hidden_rows(store.relation())).transpose()?;
        stripe::open_in_index(store, meta, entry.extent(), hidden).map(Some)
    }

    fn hidden_rows(&self, index: Rel) -> Result<DeleteBitmap, OrochiError> {
        let failed = |error| OrochiError::Internal(format!("could not hide the changed rows of a stripe: {error}"));
        let (counts, covered) = (self.row_counts(index)?, self.covered());
        let mut hidden = DeleteBitmap::new(self.entry.row_count).map_err(failed)?;
        for row in counts.ranges().filter(|(block, _)| !covered.contains(*block)).flat_map(|(_, rows)| rows) {
            hidden.insert(row).map_err(failed)?;
        }
        Ok(hidden)
    }
}
