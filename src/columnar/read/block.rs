//! The rows of one virtual block, for bitmap scans, samples, ANALYZE and TID ranges.

use super::cold_sample::ColdSample;
use super::occupied::OccupiedBlocks;
use super::reader::RowReader;
use super::snapshot_stripes::{SnapshotStripes, StripeRows};
use super::{by_number, lookup};
use crate::columnar::store::key::{MAX_BLOCKS, ROWS_PER_BLOCK, RowNumber, block_start, ranges};
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::store::tombstones::{self, TombstoneSet};
use crate::columnar::store::{Store, row};
use crate::columnar::stripe::{self, OpenStripe};
use crate::columnar::write::write_buffer;
use crate::pg::access::tid::Tid;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::transaction::state;
use orochi_encoding::Position;
use std::ops::Range;
use std::rc::Rc;

/// After every this many empty blocks, a scan considers listing the occupied ones.
const EMPTY_BLOCKS: u32 = 1024;

/// Looking up more rows one by one costs more than listing their block.
const MAX_LOOKUPS: usize = 8;

enum RowLocation {
    Row(Tid),
    Stripe(usize, Position),
    /// The row is looked up when it is fetched, and may not be visible.
    Unknown,
}

/// Rows of a block that a snapshot sees, by ascending number.
#[derive(Default)]
pub struct BlockRows {
    rows: Vec<(RowNumber, RowLocation)>,
    readers: Vec<RowReader>,
    stripes: SnapshotStripes,
    /// The reader of the previous row that was looked up.
    last: Option<RowReader>,
    empty_blocks: u32,
    occupied: Option<OccupiedBlocks>,
}

impl BlockRows {
    pub fn clear(&mut self) {
        self.rows.clear();
    }

    /// The first block from `block` on that may have rows.
    pub fn skip_empty(&self, block: u32) -> u32 {
        self.occupied.as_ref().map_or(block, |occupied| occupied.next_from(block).unwrap_or(MAX_BLOCKS))
    }

    /// Finds the rows of a block. All calls must pass the same table and snapshot.
    pub fn load(&mut self, store: &Store, block: u32, snapshot: Snap) -> Result<(), OrochiError> {
        self.rows.clear();
        if self.skip_empty(block) != block {
            return Ok(());
        }
        self.search(store, block, snapshot)?;
        if self.rows.is_empty() && self.occupied.is_none() {
            self.empty_blocks = self.empty_blocks.saturating_add(1);
            // A serializable scan must also visit the rows that it does not see. BRIN passes SnapshotAny, and learns of later rows from their writers.
            let may_skip = snapshot.kind() == Kind::Any || (snapshot.kind() == Kind::Mvcc && !state::is_serializable());
            // By then the empty blocks have cost about as much as the list can.
            if may_skip
                && self.empty_blocks.is_multiple_of(EMPTY_BLOCKS)
                && self.empty_blocks >= store.relation().physical_blocks()
            {
                self.occupied = Some(OccupiedBlocks::read(store, snapshot)?);
            }
        }
        Ok(())
    }

    /// The same for some offsets, in ascending order.
    pub fn load_offsets(
        &mut self,
        store: &Store,
        block: u32,
        offsets: &[u16],
        snapshot: Snap,
    ) -> Result<(), OrochiError> {
        if offsets.len() > MAX_LOOKUPS {
            self.load(store, block, snapshot)?;
            self.rows.retain(|(row, _)| offsets.binary_search(&row.offset()).is_ok());
            return Ok(());
        }
        self.rows.clear();
        let rows = offsets.iter().filter_map(|offset| RowNumber::from_block_offset(block, *offset));
        self.rows.extend(rows.map(|row| (row, RowLocation::Unknown)));
        Ok(())
    }

    /// Loads the next of some blocks that may have rows; false at their end.
    pub fn load_next(&mut self, store: &Store, blocks: &mut Range<u32>, snapshot: Snap) -> Result<bool, OrochiError> {
        blocks.start = self.skip_empty(blocks.start);
        blocks.next().map_or(Ok(false), |block| self.load(store, block, snapshot).map(|()| true))
    }

    fn search(&mut self, store: &Store, block: u32, snapshot: Snap) -> Result<(), OrochiError> {
        // Blocks usually ascend, so only the last few stripes are cached.
        if self.readers.len() > 4 {
            self.readers.clear();
        }
        let rows = row::list(store, ranges::blocks(block, block), snapshot);
        self.rows.extend(rows.into_iter().map(|(row, at)| (row, RowLocation::Row(at))));
        let first = block_start(block);
        let last = RowNumber(block_start(block + 1).0 - 1);
        let stripes = match self.stripes.overlapping(store, first, last, snapshot)? {
            Some(listed) => listed,
            None => search_stripes(store, first, last, snapshot.for_metadata())?,
        };
        let sources = stripes.len() + usize::from(!self.rows.is_empty());
        for (stripe, dead) in stripes {
            self.add_stripe(store, stripe, block, &dead)?;
        }
        if sources > 1 {
            self.rows.sort_by_key(|(row, _)| *row);
            // A non-MVCC snapshot may see a row twice while it is being moved.
            self.rows.dedup_by_key(|(row, _)| *row);
        }
        Ok(())
    }

    fn add_stripe(
        &mut self,
        store: &Store,
        stripe: Rc<OpenStripe>,
        block: u32,
        dead: &TombstoneSet,
    ) -> Result<(), OrochiError> {
        let (start, end) = (block_start(block).0, block_start(block).0 + ROWS_PER_BLOCK);
        let reader = self.reader_of(&stripe);
        let dead = dead.around(start..=end - 1);
        for (row, at) in stripe.rows_between(store, start, end)? {
            if !tombstones::has(dead, row.0) && !stripe.is_deleted(store, at)? {
                self.rows.push((row, RowLocation::Stripe(reader, at)));
            }
        }
        Ok(())
    }

    fn reader_of(&mut self, stripe: &Rc<OpenStripe>) -> usize {
        let same = |r: &RowReader| r.stripe().meta.blob == stripe.meta.blob;
        if let Some(index) = self.readers.iter().position(same) {
            return index;
        }
        // A block's rows are scattered in a sorted stripe.
        let near = stripe.footer().is_increasing();
        self.readers.push(if near {
            RowReader::for_scan(stripe.clone(), None)
        } else {
            RowReader::new(stripe.clone())
        });
        self.readers.len() - 1
    }

    /// Keeps only the rows of a sample, and returns the number of the others.
    pub fn retain_sample(&mut self, sample: &ColdSample) -> usize {
        let before = self.rows.len();
        self.rows.retain(|(row, place)| match place {
            RowLocation::Row(_) | RowLocation::Unknown => sample.includes(*row, None),
            RowLocation::Stripe(reader, at) => sample.includes(*row, Some((self.readers[*reader].stripe(), at.vector))),
        });
        before - self.rows.len()
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Index of the first row at or after an offset of the block.
    pub fn at_or_after(&self, row: RowNumber) -> usize {
        self.rows.partition_point(|(r, _)| *r < row)
    }

    /// Number of row `index`.
    pub fn number(&self, index: usize) -> Option<RowNumber> {
        self.rows.get(index).map(|(row, _)| *row)
    }

    /// Whether fetching row `index` is certain to succeed.
    pub fn is_certain(&self, index: usize) -> bool {
        matches!(self.rows.get(index), Some((_, RowLocation::Stripe(..))))
    }

    /// Puts row `index` into a slot; false if it is gone.
    pub fn fetch(
        &mut self,
        store: &Store,
        index: usize,
        snapshot: Snap,
        slot: ColumnarSlot,
    ) -> Result<bool, OrochiError> {
        let Some((row, place)) = self.rows.get(index) else { return Ok(false) };
        match place {
            RowLocation::Row(at) => {
                let Some(stored) = store.fetch(*at, snapshot).filter(|s| s.visible()) else { return Ok(false) };
                row::put(store, *row, stored.pinned.view(), slot)?;
            }
            RowLocation::Stripe(reader, at) => {
                let reader = &mut self.readers[*reader];
                reader.want(slot.wanted());
                reader.fill(store, *at, slot)?;
                slot.set_row(*row);
                slot.set_system(reader.system());
            }
            RowLocation::Unknown if write_buffer::hides(store.table(), *row, snapshot) => return Ok(false),
            RowLocation::Unknown => {
                let find = || lookup::find_among(store, *row, snapshot, &mut self.stripes);
                // SAFETY: `find_among` allocates its tuple when it is called.
                return Ok(unsafe { by_number::fetch_with(store, *row, slot, &mut self.last, find) });
            }
        }
        slot.set_table(store.table().oid());
        Ok(true)
    }
}

/// Searches the storage index for the stripes that overlap the rows of one block.
fn search_stripes(
    store: &Store,
    first: RowNumber,
    last: RowNumber,
    snapshot: Snap,
) -> Result<Vec<StripeRows>, OrochiError> {
    let mut found = Vec::new();
    for range in ranges::stripes_covering(first.block()) {
        let mut items = store.scan(range, snapshot);
        while let Some(stored) = items.next_visible() {
            let meta = stripe::parse_meta(store, &stored)?;
            let xmin = stored.pinned.view().raw_xmin();
            if !meta.open && meta.last_row >= first.0 {
                found.push(stripe::StripeDescriptor { meta, xmin, tid: stored.pinned.tid() });
            }
        }
    }
    if found.is_empty() {
        return Ok(Vec::new());
    }
    let dead = Rc::new(TombstoneSet::load(store, first, last, snapshot));
    found.into_iter().map(|described| Ok((stripe::open_described(store, described)?, dead.clone()))).collect()
}
