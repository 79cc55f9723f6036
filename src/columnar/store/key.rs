//! Row numbers and the keys under which a table's storage relation keeps its tuples (docs/internals/storage.md).

pub(in crate::columnar) mod ranges;

use crate::pg::access::keyscan::SIGNED;
pub use crate::pg::access::keyscan::{Key, KeyRange};

/// Row numbers in one virtual block: the largest offset that PostgreSQL's bitmap code accepts.
pub const ROWS_PER_BLOCK: u64 = 291;
/// The limit of virtual blocks, which leaves `chunk_id` values for the other key spaces.
pub const MAX_BLOCKS: u32 = LOCK_BASE;
/// A dense stripe spans at most this many virtual blocks.
pub const DENSE_SPAN: u32 = 1 << 10;
/// A wide stripe, one of several that were sorted together, spans at most this many virtual blocks.
pub const WIDE_SPAN: u32 = 1 << 13;
/// Any stripe spans at most this many virtual blocks.
pub const SPARSE_SPAN: u32 = 1 << 20;

/// Lock tuples of this many virtual blocks share a `chunk_id`, and so do tombstones.
const BLOCKS_PER_ID: u32 = 128;
const IDS: u32 = (1 << 30) / BLOCKS_PER_ID;
const LOCK_BASE: u32 = TOMBSTONE_BASE - IDS;
const TOMBSTONE_BASE: u32 = (1 << 30) - IDS;
/// The ids of rows, lock tuples and tombstones are lower.
const WIDE_BASE: u32 = SIGNED;
const DENSE_BASE: u32 = 1 << 31;
const SPARSE_BASE: u32 = 3 << 30;
const PART_BITS: u32 = 20;
/// Parts of one row; 2^20 of 8,000 bytes are 8 GB, more than a row can have.
pub const MAX_PARTS: u32 = 1 << PART_BITS;
const OFFSET_BITS: u32 = 9;
/// Set in the `chunk_seq` of a bulk tombstone, which thus sorts after the single tombstones of its `chunk_id`.
const BULK: i32 = 1 << 16;
/// Row numbers of a [`Span`].
pub const SPAN_ROWS: u64 = 4 * ROWS_PER_BLOCK;

/// Names one row version of a table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RowNumber(pub u64);

impl RowNumber {
    /// From a block and a one-based offset; `None` if they are out of range.
    pub fn from_block_offset(block: u32, offset: u16) -> Option<Self> {
        (block < MAX_BLOCKS && (1..=ROWS_PER_BLOCK as u16).contains(&offset))
            .then(|| Self(u64::from(block) * ROWS_PER_BLOCK + u64::from(offset) - 1))
    }

    /// Virtual block.
    pub fn block(self) -> u32 {
        (self.0 / ROWS_PER_BLOCK) as u32
    }

    /// One-based offset in the block.
    pub fn offset(self) -> u16 {
        (self.0 % ROWS_PER_BLOCK) as u16 + 1
    }
}

/// The range of row numbers that one bulk tombstone can cover.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Span(pub u64);

impl Span {
    #[inline]
    pub fn of(row: RowNumber) -> Self {
        Self(row.0 / SPAN_ROWS)
    }

    #[inline]
    pub fn first(self) -> RowNumber {
        RowNumber(self.0 * SPAN_ROWS)
    }

    pub fn last(self) -> RowNumber {
        RowNumber((self.0 + 1) * SPAN_ROWS - 1)
    }
}

/// First row number of a virtual block.
pub fn block_start(block: u32) -> RowNumber {
    RowNumber(u64::from(block) * ROWS_PER_BLOCK)
}

/// The kind of a storage tuple, decoded from its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Item {
    /// Part of a row image.
    Row { row: RowNumber, part: u32 },
    /// Carries the locks and the update chain of a stripe row.
    LockTuple(RowNumber),
    /// Marks a stripe row as deleted.
    Tombstone(RowNumber),
    /// Marks this row and others of its span as deleted.
    BulkTombstone(RowNumber),
    /// Stripe descriptor.
    Stripe { first_block: u32, stripe: u32 },
    /// Piece of a byte stream.
    Blob { blob: u32, piece: u32 },
}

impl Item {
    pub fn key(self) -> Key {
        match self {
            Self::Row { row, part } => row_key(row, part),
            Self::LockTuple(row) => stripe_row_key(LOCK_BASE, row),
            Self::Tombstone(row) => stripe_row_key(TOMBSTONE_BASE, row),
            Self::BulkTombstone(row) => bulk_key(row),
            Self::Stripe { first_block, stripe } => stripe_key(DENSE_BASE, first_block, stripe),
            Self::Blob { blob, piece } => Key { id: u32::MAX - blob, seq: i32::MIN + piece as i32 },
        }
    }

    /// Key of a stripe that spans `blocks` virtual blocks.
    pub fn stripe_key(first_block: u32, blocks: u32, stripe: u32) -> Key {
        let spans = [(DENSE_SPAN, DENSE_BASE), (WIDE_SPAN, WIDE_BASE)];
        let base = spans.into_iter().find(|(span, _)| blocks <= *span).map_or(SPARSE_BASE, |(_, base)| base);
        stripe_key(base, first_block, stripe)
    }

    /// `None` for an invalid key.
    #[inline]
    pub fn parse(key: Key) -> Option<Self> {
        if key.seq < 0 {
            return Some(Self::Blob { blob: u32::MAX - key.id, piece: key.seq.wrapping_sub(i32::MIN) as u32 });
        }
        if let Some(base) = [SPARSE_BASE, DENSE_BASE, WIDE_BASE].into_iter().find(|base| key.id >= *base) {
            return Some(Self::Stripe { first_block: key.id - base, stripe: key.seq as u32 });
        }
        let seq = key.seq as u32;
        if key.id >= TOMBSTONE_BASE && key.seq & BULK != 0 {
            return stripe_row(key.id - TOMBSTONE_BASE, (key.seq & !BULK) as u32).map(Self::BulkTombstone);
        }
        if key.id >= TOMBSTONE_BASE {
            return stripe_row(key.id - TOMBSTONE_BASE, seq).map(Self::Tombstone);
        }
        if key.id >= LOCK_BASE {
            return stripe_row(key.id - LOCK_BASE, seq).map(Self::LockTuple);
        }
        let row = RowNumber::from_block_offset(key.id, (seq >> PART_BITS) as u16)?;
        Some(Self::Row { row, part: seq & (MAX_PARTS - 1) })
    }
}

fn row_key(row: RowNumber, part: u32) -> Key {
    Key { id: row.block(), seq: ((u32::from(row.offset()) << PART_BITS) | part) as i32 }
}

fn stripe_row_key(base: u32, row: RowNumber) -> Key {
    let (group, block_in_group) = (row.block() / BLOCKS_PER_ID, row.block() % BLOCKS_PER_ID);
    Key { id: base + group, seq: ((block_in_group << OFFSET_BITS) | u32::from(row.offset())) as i32 }
}

fn bulk_key(row: RowNumber) -> Key {
    let key = stripe_row_key(TOMBSTONE_BASE, row);
    Key { seq: key.seq | BULK, ..key }
}

fn stripe_row(group: u32, seq: u32) -> Option<RowNumber> {
    let (block_in_group, offset) = (seq >> OFFSET_BITS, seq & ((1 << OFFSET_BITS) - 1));
    let block = (block_in_group < BLOCKS_PER_ID).then_some(group * BLOCKS_PER_ID + block_in_group)?;
    RowNumber::from_block_offset(block, offset as u16)
}

fn stripe_key(base: u32, first_block: u32, stripe: u32) -> Key {
    Key { id: base | first_block, seq: stripe as i32 }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn keys_round_trip() {
        for n in [0, 1, 290, 291, 292, 12_345_678, u64::from(MAX_BLOCKS) * ROWS_PER_BLOCK - 1] {
            let row = RowNumber(n);
            assert_eq!(RowNumber::from_block_offset(row.block(), row.offset()), Some(row));
            for item in [
                Item::Row { row, part: 0 },
                Item::Row { row, part: MAX_PARTS - 1 },
                Item::LockTuple(row),
                Item::Tombstone(row),
                Item::BulkTombstone(row),
                Item::Stripe { first_block: row.block(), stripe: 7 },
                Item::Blob { blob: 3, piece: 0x7fff_fff0 },
            ] {
                assert_eq!(Item::parse(item.key()), Some(item));
            }
            let holds = |range: &KeyRange, item: Item| range.from <= item.key() && item.key() <= range.to;
            let (parts, lock_tuples, [tombstones, bulk]) =
                (ranges::row(row), ranges::lock_tuples(row, row), ranges::tombstones(row, row));
            assert!([0, MAX_PARTS - 1].into_iter().all(|part| holds(&parts, Item::Row { row, part })));
            assert!(holds(&lock_tuples, Item::LockTuple(row)) && holds(&tombstones, Item::Tombstone(row)));
            assert_eq!(
                [parts, lock_tuples, tombstones, bulk].map(|it| ranges::is_of_bulk_tombstones(&it)),
                [false, false, false, true]
            );
            let span = Span::of(row);
            assert!([span.first(), span.last()].into_iter().all(|other| holds(&bulk, Item::BulkTombstone(other))));
        }
    }

    #[test]
    fn adjacent_keys_do_not_overlap() {
        let range = ranges::row(RowNumber(5));
        assert!(ranges::row(RowNumber(4)).to < range.from);
        assert!(range.to < ranges::row(RowNumber(6)).from);
        // Of one offset and the next, of one block and the next, and where the next `chunk_id` begins.
        for row in [5, ROWS_PER_BLOCK - 1, ROWS_PER_BLOCK * u64::from(BLOCKS_PER_ID) - 1].map(RowNumber) {
            let next = RowNumber(row.0 + 1);
            assert!(ranges::lock_tuples(row, row).to < ranges::lock_tuples(next, next).from);
            assert!(ranges::tombstones(row, row)[0].to < ranges::tombstones(next, next)[0].from);
        }
    }

    #[test]
    fn spaces_do_not_mix() {
        let last = RowNumber(u64::from(MAX_BLOCKS) * ROWS_PER_BLOCK - 1);
        let (lock_tuples, [tombstones, bulk]) =
            (ranges::lock_tuples(RowNumber(0), last), ranges::tombstones(RowNumber(0), last));
        assert!(ranges::row(last).to < lock_tuples.from && lock_tuples.to < tombstones.from);
        assert!(tombstones.to < bulk.from && bulk.to < ranges::stripes_covering(0)[1].from);
        let beyond = Item::Row { row: last, part: 0 }.key();
        assert_eq!(Item::parse(Key { id: beyond.id, seq: 0 }), None, "there is no offset zero");
        assert_eq!(Item::parse(Key { id: TOMBSTONE_BASE, seq: (BLOCKS_PER_ID << (OFFSET_BITS + 1) | 1) as i32 }), None);
        assert_eq!(Item::parse(Key { id: LOCK_BASE, seq: 292 }), None);
    }

    #[test]
    fn covering_ranges_hold_the_stripe() {
        for (first, span, block) in
            [(0, 5, 4), (1000, 1024, 2023), (3, 1025, 1027), (9, 8192, 8200), (9, 8193, 8201), (7, 1 << 20, 1 << 20)]
        {
            let key = Item::stripe_key(first, span, 1);
            let covers = |ranges: &[KeyRange]| ranges.iter().any(|r| r.from <= key && key <= r.to);
            let hit = covers(&ranges::stripes_covering(block)) && covers(&ranges::all_stripes(first + span));
            assert_eq!(Item::parse(key), Some(Item::Stripe { first_block: first, stripe: 1 }));
            assert!(hit, "{first} {span} {block}");
        }
    }
}
