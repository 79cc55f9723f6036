//! Caches the stripes visible to a snapshot, for scans that look up many rows by number.
//!
//! A single lookup searches the storage index for nearby descriptors, and also visits replaced ones that old snapshots
//! retain. The set of stripes visible to a snapshot never changes, so an index scan lists it once.

use super::lookup::{self, PendingRows};
use crate::columnar::store::key::{RowNumber, ranges};
use crate::columnar::store::tombstones::{self, TombstoneSet};
use crate::columnar::store::{Probe, Store, metapage};
use crate::columnar::stripe::{self, OpenStripe, StripeDescriptor, tombstone_cache};
use crate::pg::access::relation::FileId;
use crate::pg::compat;
use crate::pg::error::OrochiError;
use crate::pg::transaction::ids::Cid;
use crate::pg::transaction::snapshot::{Kind, LatestMvcc, Snap, SnapIdentity};
use crate::pg::transaction::state;
use orochi_encoding::Position;
use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

/// Lookups before listing the stripes pays off.
const MIN_LOOKUPS: u64 = 32;
/// Listing reads all descriptors, so it requires one more lookup for this many virtual blocks. A full stripe has about 500.
const BLOCKS_PER_LOOKUP: u64 = 4096;

/// Look-ups in one stripe before all its tombstones are read.
const BEFORE_TOMBSTONES: u32 = 8;
/// A large stripe can have many, so it requires one more lookup for this many rows.
const ROWS_PER_LOOKUP: u32 = 4096;
/// Maximum number of cached tombstone words, 16 bytes each.
const MAX_TOMBSTONES: usize = 1 << 19;

thread_local! {
    static INSERTED: Cell<u64> = const { Cell::new(0) };
    /// The command that inserted the latest tombstones, and the count before it.
    static LAST_COMMAND: Cell<(Cid, u64)> = const { Cell::new((Cid::FIRST, 0)) };
}

/// Counts a tombstone that this backend inserts.
#[inline]
pub fn note_tombstone(cid: Cid) {
    if LAST_COMMAND.get().0 != cid {
        LAST_COMMAND.set((cid, INSERTED.get()));
    }
    INSERTED.set(INSERTED.get() + 1);
}

/// Whether a snapshot sees none of this backend's tombstones after the first `inserted`.
fn sees_none_since(inserted: u64, snapshot: Snap) -> bool {
    let (cid, before) = LAST_COMMAND.get();
    inserted == INSERTED.get() || (inserted >= before && snapshot.misses_command(cid))
}

/// The cache key of a list.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    file: FileId,
    snapshot: SnapIdentity,
    changes: u64,
}

/// A stripe of a list.
struct VisibleStripe {
    described: StripeDescriptor,
    lookups: u32,
    /// Its tombstones, and this backend's tombstone count when they were read.
    dead: Option<(Rc<TombstoneSet>, u64)>,
}

/// Stripes in the order of their first rows.
struct List {
    stripes: Vec<VisibleStripe>,
    /// The greatest last row of each stripe and those before it.
    reach: Vec<u64>,
    /// Cached tombstone words.
    tombstones: usize,
}

/// The stripes and reservations at some moment after the scan's snapshot.
struct CurrentStripes {
    expected: PendingRows,
    stripes: List,
}

/// The stripes that a scan's snapshot sees, listed when the scan has looked up enough rows.
#[derive(Default)]
pub struct SnapshotStripes {
    lookups: u64,
    worth_it: Option<u64>,
    list: Option<(Version, List)>,
    present: Option<CurrentStripes>,
}

/// A stripe and its tombstones.
pub type StripeRows = (Rc<OpenStripe>, Rc<TombstoneSet>);

/// The result of a lookup in the list.
pub enum ListLookup {
    /// There is no list: the snapshot does not allow one, or the scan is still short and no recent stripe has the row.
    Unknown,
    /// No stripe has the row, or its delete bitmap has it.
    Nowhere,
    /// A stripe has it, and the snapshot sees its tombstone.
    Dead,
    /// The stripe that has it.
    At(Rc<OpenStripe>, Position),
}

/// Whether the snapshot's view is stable. A serializable transaction must check for writers after taking a row's
/// predicate lock, so it cannot use a cache.
fn may_list(snapshot: Snap) -> bool {
    snapshot.kind() == Kind::Mvcc && !state::is_serializable() && !compat::snapshots_expire()
}

impl SnapshotStripes {
    /// Finds the stripe that holds a row.
    ///
    /// The cache belongs to this snapshot, which must stay registered until the next call.
    pub fn find(&mut self, store: &Store, row: RowNumber, snapshot: Snap) -> Result<ListLookup, OrochiError> {
        match self.list(store, snapshot)? {
            Some(list) => list.find(store, row, snapshot),
            None if may_list(snapshot) => Self::find_in_recent(store, row, snapshot),
            None => Ok(ListLookup::Unknown),
        }
    }

    /// The stripes that overlap the rows `first..=last`, each with a set that has its deleted rows among them. `None` without a list.
    pub fn overlapping(
        &mut self,
        store: &Store,
        first: RowNumber,
        last: RowNumber,
        snapshot: Snap,
    ) -> Result<Option<Vec<StripeRows>>, OrochiError> {
        self.list(store, snapshot)?.map(|list| list.overlapping(store, first, last, snapshot)).transpose()
    }

    /// Counts a lookup, and returns the list if the snapshot allows one and it pays off by now.
    fn list(&mut self, store: &Store, snapshot: Snap) -> Result<Option<&mut List>, OrochiError> {
        if !may_list(snapshot) {
            self.list = None;
            return Ok(None);
        }
        if !self.is_worthwhile(store) {
            return Ok(None);
        }
        let version =
            Version { file: store.relation().file(), snapshot: snapshot.identity(), changes: stripe::changes() };
        if self.list.as_ref().is_none_or(|(listed, _)| *listed != version) {
            self.list = Some((version, List::new(stripe::list(store, snapshot)?)));
            self.present = None;
        }
        Ok(self.list.as_mut().map(|(_, list)| list))
    }

    /// Whether a stripe or reservation has, or may get, a row that is absent or dead in the row store and has no
    /// tombstone. `None` if the last lookup used no list.
    ///
    /// The stripes are listed once while the mover continues. A row that it moves stays in the row store, not dead to
    /// all, until the scan's snapshot is released. Rows that it moves between stripes were in the list.
    pub fn may_have(&mut self, store: &Store, row: RowNumber) -> Result<Option<bool>, OrochiError> {
        if self.list.is_none() {
            return Ok(None);
        }
        let present = match &mut self.present {
            Some(present) => present,
            none => none.insert(CurrentStripes::read(store, PendingRows::read(store))?),
        };
        Ok(Some(present.may_have(store, row)?))
    }

    /// Searches the recently used stripes, which saves a row store lookup.
    fn find_in_recent(store: &Store, row: RowNumber, snapshot: Snap) -> Result<ListLookup, OrochiError> {
        let Some((stripe, at)) = stripe::search_recent(store, row, snapshot)? else { return Ok(ListLookup::Unknown) };
        let mut items = Probe::new(store, ranges::tombstones(row, row), snapshot);
        let is_dead =
            std::iter::from_fn(|| items.next_any()).any(|it| it.visible() && tombstones::is_on(store, &it, row));
        Ok(if is_dead { ListLookup::Dead } else { ListLookup::At(stripe, at) })
    }

    fn is_worthwhile(&mut self, store: &Store) -> bool {
        self.lookups += 1;
        self.lookups > MIN_LOOKUPS
            && self.lookups
                > *self.worth_it.get_or_insert_with(|| {
                    MIN_LOOKUPS + u64::from(metapage::next_block(store.table())) / BLOCKS_PER_LOOKUP
                })
    }
}

/// Tests whether a stripe or reservation has the rows on a locked index page.
pub struct PageRows {
    should_list: bool,
    /// The snapshot retains the row store tuples of rows that are moved after the listing.
    listed: Option<(LatestMvcc, CurrentStripes)>,
}

impl PageRows {
    /// For up to `rows` rows. A failed lookup takes a dozen index scans, so a list soon pays off.
    pub fn new(store: &Store, rows: usize) -> Self {
        let cost = 4 + u64::from(metapage::next_block(store.table())) / BLOCKS_PER_LOOKUP;
        Self { should_list: rows as u64 > cost, listed: None }
    }

    pub fn is_covered(&mut self, store: &Store, row: RowNumber) -> Result<bool, OrochiError> {
        if self.should_list && self.listed.is_none() {
            self.listed = Some((LatestMvcc::take(), CurrentStripes::read(store, PendingRows::of_indexed(store))?));
        }
        self.listed.as_ref().map_or_else(|| Ok(lookup::is_covered(store, row)), |(_, now)| now.may_have(store, row))
    }
}

impl List {
    /// The stripes must be sorted by their first rows.
    fn new(stripes: Vec<StripeDescriptor>) -> Self {
        let mut furthest = 0;
        let reach = stripes
            .iter()
            .map(|described| {
                furthest = described.meta.last_row.max(furthest);
                furthest
            })
            .collect();
        let stripes =
            stripes.into_iter().map(|described| VisibleStripe { described, lookups: 0, dead: None }).collect();
        Self { stripes, reach, tombstones: 0 }
    }

    /// The indexes of the stripes whose ranges may contain a row.
    fn around(&self, row: RowNumber) -> Range<usize> {
        let end = self.stripes.partition_point(|seen| seen.described.meta.first_row <= row.0);
        self.reach.partition_point(|reach| *reach < row.0).min(end)..end
    }

    fn find(&mut self, store: &Store, row: RowNumber, snapshot: Snap) -> Result<ListLookup, OrochiError> {
        let may_hold = self.tombstones < MAX_TOMBSTONES;
        let around = self.around(row);
        for seen in self.stripes[around].iter_mut().filter(|seen| seen.described.meta.contains(row.0)) {
            let stripe = stripe::open_described(store, seen.described)?;
            if let Some(at) = stripe.find(store, row)? {
                let read = if may_hold { seen.read_tombstones(store, &stripe, snapshot)? } else { 0 };
                let dead = seen.is_marked(store, row, snapshot);
                self.tombstones += read;
                return Ok(if dead { ListLookup::Dead } else { ListLookup::At(stripe, at) });
            }
        }
        Ok(ListLookup::Nowhere)
    }

    fn overlapping(
        &mut self,
        store: &Store,
        first: RowNumber,
        last: RowNumber,
        snapshot: Snap,
    ) -> Result<Vec<StripeRows>, OrochiError> {
        let mut found = Vec::new();
        let candidates = self.around(first).start..self.around(last).end;
        for seen in self.stripes[candidates].iter_mut().filter(|seen| seen.described.meta.last_row >= first.0) {
            let stripe = stripe::open_described(store, seen.described)?;
            if self.tombstones < MAX_TOMBSTONES {
                self.tombstones += seen.read_tombstones(store, &stripe, snapshot)?;
            }
            let dead = match &seen.dead {
                Some((dead, inserted)) if sees_none_since(*inserted, snapshot) => dead.clone(),
                _ => Rc::new(TombstoneSet::load(store, first, last, snapshot)),
            };
            found.push((stripe, dead));
        }
        Ok(found)
    }
}

impl CurrentStripes {
    fn read(store: &Store, expected: PendingRows) -> Result<Self, OrochiError> {
        // A merge that commits meanwhile could hide the old stripes and the new one from all but an MVCC snapshot, which in turn does not
        // see what this command has written.
        let consistent = LatestMvcc::take();
        let mut stripes = stripe::list(store, consistent.snap())?;
        stripes.extend(stripe::list(store, Snap::latest())?);
        stripes.sort_by_key(|described| (described.meta.first_row, described.meta.stripe_id));
        stripes.dedup_by_key(|described| described.meta.stripe_id);
        Ok(Self { expected, stripes: List::new(stripes) })
    }

    fn may_have(&self, store: &Store, row: RowNumber) -> Result<bool, OrochiError> {
        if self.expected.has(row) {
            return Ok(true);
        }
        let around = self.stripes.around(row);
        for seen in self.stripes.stripes[around].iter().filter(|seen| seen.described.meta.contains(row.0)) {
            if stripe::open_described(store, seen.described)?.find(store, row)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl VisibleStripe {
    /// Reads all tombstones of the stripe once if enough rows of it are looked up; returns how many were read.
    fn read_tombstones(&mut self, store: &Store, stripe: &OpenStripe, snapshot: Snap) -> Result<usize, OrochiError> {
        self.lookups = self.lookups.saturating_add(1);
        if self.dead.is_some() || self.lookups <= BEFORE_TOMBSTONES + stripe.meta.row_count / ROWS_PER_LOOKUP {
            return Ok(0);
        }
        let dead = tombstone_cache::of_stripe(store, stripe, snapshot)?;
        let count = dead.words().len();
        self.dead = Some((dead, INSERTED.get()));
        Ok(count)
    }

    /// Whether the snapshot sees a tombstone of the row. The cached set is bypassed if this backend has since inserted
    /// tombstones that may be visible.
    fn is_marked(&self, store: &Store, row: RowNumber, snapshot: Snap) -> bool {
        match &self.dead {
            Some((dead, inserted)) if dead.contains(row) || sees_none_since(*inserted, snapshot) => dead.contains(row),
            _ => !TombstoneSet::load(store, row, row, snapshot).is_empty(),
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use orochi_encoding::StripeMeta;

    #[test]
    fn finds_all_stripes_around_a_row() {
        let intervals = [(0, 99), (50, 60), (100, 199), (150, 400), (160, 170), (450, 450)];
        let described = |(first, last)| StripeDescriptor {
            meta: StripeMeta::reservation(1, first, last),
            xmin: crate::pg::transaction::ids::Xid::FROZEN,
            tid: Default::default(),
        };
        let list = List::new(intervals.into_iter().map(described).collect());
        for row in 0..500 {
            let around = list.around(RowNumber(row));
            let having = (0..intervals.len()).filter(|at| (intervals[*at].0..=intervals[*at].1).contains(&row));
            assert!(having.into_iter().all(|at| around.contains(&at)), "row {row}: {around:?}");
        }
        assert_eq!(list.around(RowNumber(420)), 5..5);
        assert!(List::new(Vec::new()).around(RowNumber(0)).is_empty());
    }
}
