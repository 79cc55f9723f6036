//! Tracks row number ranges known to be empty in the row store.

use crate::columnar::store::Store;
use crate::columnar::store::key::{Item, RowNumber, ranges};
use crate::pg::error::OrRaise;
use crate::pg::transaction::snapshot::{Kind, Snap};
use std::ops::Range;

/// A range in which the row store has no row visible to the scan.
///
/// Each row store unit costs an index descent. If the mover has kept up, one descent proves that the rest of the table is empty.
#[derive(Default)]
pub struct Gap(Range<u64>);

impl Gap {
    /// Whether the rows `first..=last` are in such a gap. Rows inserted after the probe are invisible to the snapshot.
    pub fn has(&mut self, store: &Store, snapshot: Snap, first: RowNumber, last: RowNumber) -> bool {
        if snapshot.kind() != Kind::Mvcc {
            return false;
        }
        if !self.0.contains(&first.0) {
            let next = store.first_key(ranges::rows_from(first)).or_raise();
            let end = next.map(|key| match Item::parse(key) {
                Some(Item::Row { row, .. }) => row.0,
                _ => first.0,
            });
            self.0 = first.0..end.unwrap_or(u64::MAX);
        }
        last.0 < self.0.end
    }
}
