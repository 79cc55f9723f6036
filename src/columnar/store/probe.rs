//! Fast lookup of the tuples for one row or a few adjacent rows, avoiding the startup cost of an index scan.

use super::key::KeyRange;
use super::{Store, Stored, metapage};
use crate::pg::access::keyscan::contains;
use crate::pg::error::OrRaise;
use crate::pg::pg_sys;
use crate::pg::transaction::snapshot::Snap;

/// Tuples of some short ranges of keys, visible or not. The index is asked for a range when the one before it has been read.
pub struct Probe<'a, const RANGES: usize> {
    store: &'a Store,
    ranges: std::array::IntoIter<KeyRange, RANGES>,
    open: Option<(KeyRange, std::vec::IntoIter<pg_sys::ItemPointerData>)>,
    snapshot: Snap,
}

impl<'a, const RANGES: usize> Probe<'a, RANGES> {
    pub fn new(store: &'a Store, ranges: [KeyRange; RANGES], snapshot: Snap) -> Self {
        Self { store, ranges: ranges.into_iter(), open: None, snapshot }
    }

    /// The next tuple that is there at all; [`Stored::visible`] tells whether the snapshot sees it.
    pub fn next_any(&mut self) -> Option<Stored> {
        loop {
            if let Some((range, places)) = &mut self.open {
                // VACUUM may have given a place to another tuple by now.
                let mut tuples = places.filter_map(|place| self.store.fetch(place, self.snapshot));
                if let Some(stored) = tuples.find(|stored| contains(range, stored.key)) {
                    return Some(stored);
                }
            }
            let may_have = |range: &KeyRange| {
                !range.is_of_bulk_tombstones() || metapage::lasting(self.store.table()).has_bulk_tombstones
            };
            let range = self.ranges.find(may_have)?;
            self.open = Some((range, self.store.places(range).or_raise().into_iter()));
        }
    }
}
