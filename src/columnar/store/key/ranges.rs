//! The ranges of keys that hold each kind of item.

use super::{
    BULK, DENSE_BASE, DENSE_SPAN, Item, Key, KeyRange, LOCK_BASE, MAX_BLOCKS, MAX_PARTS, RowNumber, SPARSE_BASE,
    SPARSE_SPAN, Span, TOMBSTONE_BASE, WIDE_BASE, WIDE_SPAN, bulk_key, row_key, stripe_row_key,
};

/// Parts of one row.
pub fn row(row: RowNumber) -> KeyRange {
    rows(row, row)
}

/// Rows of the numbers `first..=last`.
pub fn rows(first: RowNumber, last: RowNumber) -> KeyRange {
    KeyRange { from: row_key(first, 0), to: row_key(last, MAX_PARTS - 1) }
}

/// Rows from a number on.
pub fn rows_from(first: RowNumber) -> KeyRange {
    KeyRange { from: row_key(first, 0), to: Key { id: MAX_BLOCKS - 1, seq: i32::MAX } }
}

/// Rows of the blocks `first..=last`.
pub fn blocks(first: u32, last: u32) -> KeyRange {
    KeyRange { from: Key { id: first, seq: 0 }, to: Key { id: last, seq: i32::MAX } }
}

/// Lock tuples of the row numbers `first..=last`.
pub fn lock_tuples(first: RowNumber, last: RowNumber) -> KeyRange {
    KeyRange { from: stripe_row_key(LOCK_BASE, first), to: stripe_row_key(LOCK_BASE, last) }
}

/// All tombstones that may be on the row numbers `first..=last`, each in one of the ranges. Bulk tombstones of other rows may be among them.
pub fn tombstones(first: RowNumber, last: RowNumber) -> [KeyRange; 2] {
    let single = KeyRange { from: stripe_row_key(TOMBSTONE_BASE, first), to: stripe_row_key(TOMBSTONE_BASE, last) };
    let from = bulk_key(Span::of(first).first()).max(Key { id: single.to.id, seq: BULK });
    [single, KeyRange { from, to: bulk_key(Span::of(last).last()) }]
}

/// Whether `range` is the second range of [`tombstones`].
#[inline]
pub fn is_of_bulk_tombstones(range: &KeyRange) -> bool {
    is_of_tombstones(range) && range.from.seq >= BULK
}

/// Whether `range` is a range of stripe descriptors.
pub fn is_of_stripes(range: &KeyRange) -> bool {
    range.from.id >= WIDE_BASE && range.from.seq >= 0
}

pub fn is_of_tombstones(range: &KeyRange) -> bool {
    (TOMBSTONE_BASE..WIDE_BASE).contains(&range.from.id)
}

/// Pieces `first..=last` of a blob.
pub fn pieces(blob: u32, first: u32, last: u32) -> KeyRange {
    KeyRange { from: Item::Blob { blob, piece: first }.key(), to: Item::Blob { blob, piece: last }.key() }
}

/// All stripe descriptors below `next_block`. Blob ids count down from the top of the same space, so the ranges must end there.
pub fn all_stripes(next_block: u32) -> [KeyRange; 3] {
    // Without blocks there are no stripes, and during TRUNCATE the index still belongs to the old file. An empty
    // range is never searched.
    [DENSE_BASE, WIDE_BASE, SPARSE_BASE].map(|base| KeyRange {
        from: Key { id: base, seq: if next_block == 0 { i32::MAX } else { 0 } },
        to: Key { id: base | next_block.min(MAX_BLOCKS - 1), seq: if next_block == 0 { 0 } else { i32::MAX } },
    })
}

/// The stripe tuples that could cover `block`.
pub fn stripes_covering(block: u32) -> [KeyRange; 3] {
    let range = |base: u32, span: u32| KeyRange {
        from: Key { id: base | block.saturating_sub(span - 1), seq: 0 },
        to: Key { id: base | block, seq: i32::MAX },
    };
    [range(DENSE_BASE, DENSE_SPAN), range(WIDE_BASE, WIDE_SPAN), range(SPARSE_BASE, SPARSE_SPAN)]
}
