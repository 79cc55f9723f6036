//! Tombstones on stripe rows that a snapshot sees, for a range of row numbers.

use super::Store;
use super::key::{Item, KeyRange, RowNumber};
use crate::encoding::StripeMeta;
use crate::pg::heap;
use crate::pg::horizon::Horizon;
use crate::pg::snapshot::Snap;
use std::ops::RangeInclusive;

/// Row numbers, ascending.
#[derive(Default)]
pub struct TombstoneSet(Vec<u64>);

/// Of row numbers that ascend.
impl From<Vec<u64>> for TombstoneSet {
    fn from(rows: Vec<u64>) -> Self {
        Self(rows)
    }
}

impl TombstoneSet {
    /// Reads the tombstones of the rows `first..=last`.
    pub fn load(store: &Store, first: RowNumber, last: RowNumber, snapshot: Snap) -> Self {
        Self::read(store, first, last, snapshot).0
    }

    /// The same, and whether no transaction in progress has a part in what there is.
    pub fn read(store: &Store, first: RowNumber, last: RowNumber, snapshot: Snap) -> (Self, bool) {
        let mut rows = Vec::new();
        let settled = store.for_each_visible(KeyRange::tombstones(first, last), snapshot, |seen| {
            if let Item::Tombstone(row) = seen.item {
                rows.push(row.0);
            }
        });
        (Self(rows), settled)
    }

    /// Reads the tombstones of a stripe's interval.
    pub fn of_stripe(store: &Store, meta: &StripeMeta, snapshot: Snap) -> Self {
        Self::load(store, RowNumber(meta.first_row), RowNumber(meta.last_row), snapshot)
    }

    /// Those tombstones of the rows `first..=last` that a horizon has passed, and how many there are besides.
    pub fn passed(store: &Store, first: RowNumber, last: RowNumber, horizon: Horizon) -> (Self, u64) {
        let (mut rows, mut others) = (Vec::new(), 0);
        store.for_each_visible(KeyRange::tombstones(first, last), Snap::latest(), |seen| match seen.item {
            Item::Tombstone(row) if horizon.passed(heap::xmin(seen.tuple.header())) => rows.push(row.0),
            _ => others += 1,
        });
        (Self(rows), others)
    }

    /// Number of tombstones.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// All of them.
    pub fn rows(&self) -> &[u64] {
        &self.0
    }

    /// True if no row is marked.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The marked rows of an interval, ends included.
    pub fn within(&self, rows: RangeInclusive<u64>) -> &[u64] {
        let (start, end) =
            (self.0.partition_point(|row| row < rows.start()), self.0.partition_point(|row| row <= rows.end()));
        self.0.get(start..end).unwrap_or_default()
    }

    /// True if the row is marked.
    #[inline]
    pub fn contains(&self, row: RowNumber) -> bool {
        !self.0.is_empty() && self.0.binary_search(&row.0).is_ok()
    }
}
