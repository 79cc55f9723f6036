//! Fast lookup of the tuples for one row or a few adjacent rows, avoiding the startup cost of an index scan.

use super::key::{KeyRange, ranges};
use super::{Store, Stored, damage, metapage};
use crate::pg::access::keyscan::contains;
use crate::pg::access::tid::Tid;
use crate::pg::error::OrRaise;
use crate::pg::transaction::snapshot::Snap;

/// The tuples of some short key ranges, visible or not. Each range is searched only after the previous one has been read.
pub struct Probe<'a, const RANGES: usize> {
    store: &'a Store<'a>,
    ranges: std::array::IntoIter<KeyRange, RANGES>,
    open: Option<(KeyRange, std::vec::IntoIter<Tid>)>,
    snapshot: Snap,
}

impl<'a, const RANGES: usize> Probe<'a, RANGES> {
    pub fn new(store: &'a Store, ranges: [KeyRange; RANGES], snapshot: Snap) -> Self {
        Self { store, ranges: ranges.into_iter(), open: None, snapshot }
    }

    /// The next tuple, whether [visible](Stored::visible) or not.
    pub fn next_any(&mut self) -> Option<Stored> {
        loop {
            if let Some((range, tids)) = &mut self.open {
                for tid in tids {
                    // VACUUM may have reused a TID.
                    match self.store.fetch(tid, self.snapshot).filter(|stored| contains(range, stored.key)) {
                        None if ranges::is_of_tombstones(range) => damage::verify_entry(self.store, range, tid),
                        None => {}
                        found => return found,
                    }
                }
            }
            let may_have = |range: &KeyRange| {
                !ranges::is_of_bulk_tombstones(range) || metapage::stable_fields(self.store.table()).has_bulk_tombstones
            };
            let range = self.ranges.find(may_have)?;
            self.open = Some((range, self.store.tids(range).or_raise().into_iter()));
        }
    }
}
