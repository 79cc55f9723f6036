//! Tracks row number ranges known to be empty in the row store.

use crate::columnar::store::Store;
use crate::columnar::store::key::{Item, KeyRange, RowNumber};
use crate::pg::transaction::snapshot::{Kind, Snap};
use std::ops::Range;

/// Row numbers of which the row store has none that the scan's snapshot could see.
///
/// A scan looks at the row store piece by piece, and each look takes a descent of the index. Where the mover has kept up with the writers one look
/// says that there is nothing to the end of the table.
#[derive(Default)]
pub struct Gap(Range<u64>);

impl Gap {
    /// Whether the rows `first..=last` are in such a gap. What comes after the look is of transactions, or commands, that the snapshot does not see.
    pub fn has(&mut self, store: &Store, snapshot: Snap, first: RowNumber, last: RowNumber) -> bool {
        if snapshot.kind() != Kind::Mvcc {
            return false;
        }
        if !self.0.contains(&first.0) {
            let next = store.scan(KeyRange::rows_from(first), snapshot).next_any();
            let end = next.and_then(|stored| match stored.item {
                Item::Row { row, .. } => Some(row.0),
                _ => None,
            });
            self.0 = first.0..end.unwrap_or(u64::MAX);
        }
        last.0 < self.0.end
    }
}
