//! Caches the stripes visible to a snapshot, for scans that look up many rows by number.
//!
//! A single lookup searches the storage index for nearby descriptors, and also visits replaced ones that old snapshots
//! retain. The set of stripes visible to a snapshot never changes, so an index scan lists it once.

use super::lookup::{self, Expected};
use crate::columnar::store::key::{KeyRange, RowNumber};
use crate::columnar::store::tombstones::{self, TombstoneSet};
use crate::columnar::store::{Probe, Store, metapage};
use crate::columnar::stripe::{self, Described, OpenStripe, tombstone_cache};
use crate::pg::access::heap;
use crate::pg::access::relation::FileId;
use crate::pg::error::OrochiError;
use crate::pg::transaction::snapshot::{Kind, LatestMvcc, Snap, SnapIdentity};
use crate::pg::{compat, pg_sys};
use orochi_encoding::Position;
use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

/// Look-ups before a list can pay.
const MIN_LOOKUPS: u64 = 32;
/// Virtual blocks, of which a full stripe takes some 500, for each look-up more: a list reads all descriptions of the table.
const BLOCKS_PER_LOOKUP: u64 = 4096;

/// Look-ups in one stripe before all its tombstones are read.
const BEFORE_TOMBSTONES: u32 = 8;
/// Words of tombstones that a list holds at most, of 16 bytes each.
const MAX_TOMBSTONES: usize = 1 << 19;

thread_local! {
    static MADE: Cell<u64> = const { Cell::new(0) };
    /// The command that has made the last tombstones, and how many there had been before those.
    static LAST_COMMAND: Cell<(pg_sys::CommandId, u64)> = const { Cell::new((0, 0)) };
}

/// Says that this backend has marked a row.
#[inline]
pub fn note_tombstone(cid: pg_sys::CommandId) {
    if LAST_COMMAND.get().0 != cid {
        LAST_COMMAND.set((cid, MADE.get()));
    }
    MADE.set(MADE.get() + 1);
}

/// Whether a snapshot sees none of the tombstones that this backend has made since it had made so many.
fn sees_none_since(made: u64, snapshot: Snap) -> bool {
    let (cid, before) = LAST_COMMAND.get();
    made == MADE.get() || (made >= before && snapshot.misses_command(cid))
}

/// What a list is of.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Version {
    file: FileId,
    snapshot: SnapIdentity,
    changes: u64,
}

/// A stripe of a list.
struct VisibleStripe {
    described: Described,
    lookups: u32,
    /// Its tombstones, with how many this backend had made when they were read.
    dead: Option<(Rc<TombstoneSet>, u64)>,
}

/// Stripes in the order of their first rows.
struct List {
    stripes: Vec<VisibleStripe>,
    /// The greatest last row of each stripe and those before it.
    reach: Vec<u64>,
    /// Tombstones that are held.
    tombstones: usize,
}

/// Where rows were at a moment after the scan's snapshot was taken.
struct Present {
    expected: Expected,
    stripes: List,
}

/// The stripes that a scan's snapshot sees, listed when the scan has looked up enough rows.
#[derive(Default)]
pub struct SnapshotStripes {
    lookups: u64,
    worth_it: Option<u64>,
    list: Option<(Version, List)>,
    present: Option<Present>,
}

/// What a list says about a row.
pub enum Listed {
    /// There is no list: the snapshot is not one of which it would hold, or the scan has looked up too few rows and no recent stripe has this one.
    Unknown,
    /// No stripe has the row, or its delete bitmap has it.
    Nowhere,
    /// A stripe has it, and the snapshot sees its tombstone.
    Dead,
    /// The stripe that has it.
    At(Rc<OpenStripe>, Position),
}

/// Whether what the snapshot sees stays as it is. A serializable transaction notes what it reads of a row and then looks who is at it: what
/// was read before would hide somebody.
fn may_list(snapshot: Snap) -> bool {
    snapshot.kind() == Kind::Mvcc && !heap::is_serializable() && !compat::snapshots_expire()
}

impl SnapshotStripes {
    /// Finds the stripe that holds a row.
    ///
    /// What it keeps is of this snapshot, which has to live until the next call.
    pub fn find(&mut self, store: &Store, row: RowNumber, snapshot: Snap) -> Result<Listed, OrochiError> {
        if !may_list(snapshot) {
            self.list = None;
            return Ok(Listed::Unknown);
        }
        if !self.pays(store) {
            return Self::find_in_recent(store, row, snapshot);
        }
        let version =
            Version { file: store.relation().file(), snapshot: snapshot.identity(), changes: stripe::changes() };
        if self.list.as_ref().is_none_or(|(listed, _)| *listed != version) {
            self.list = Some((version, List::new(stripe::list(store, snapshot)?)));
            self.present = None;
        }
        self.list.as_mut().map_or(Ok(Listed::Unknown), |(_, list)| list.find(store, row, snapshot))
    }

    /// Whether some stripe or reservation has a row, or may get it, of which the row store and the tombstones say nothing, or that it is dead to
    /// all. `None` if there is no list for the row that was looked up last.
    ///
    /// The stripes are listed once, and the mover goes on meanwhile. It cannot bring a row that was in the row store into a stripe unnoticed:
    /// its tuple there stays until the scan's snapshot is gone, and is not dead to all. Rows that it brings from one stripe into another were
    /// in the list.
    pub fn may_have(&mut self, store: &Store, row: RowNumber) -> Result<Option<bool>, OrochiError> {
        if self.list.is_none() {
            return Ok(None);
        }
        let present = match &mut self.present {
            Some(present) => present,
            none => none.insert(Present::read(store, Expected::read(store))?),
        };
        Ok(Some(present.may_have(store, row)?))
    }

    /// Looks into the stripes that the session has used lately, which saves a look into the row store.
    fn find_in_recent(store: &Store, row: RowNumber, snapshot: Snap) -> Result<Listed, OrochiError> {
        let Some((stripe, at)) = stripe::search_recent(store, row, snapshot)? else { return Ok(Listed::Unknown) };
        let mut items = Probe::new(store, KeyRange::tombstones(row, row), snapshot);
        let is_dead =
            std::iter::from_fn(|| items.next_any()).any(|it| it.visible() && tombstones::is_on(store, &it, row));
        Ok(if is_dead { Listed::Dead } else { Listed::At(stripe, at) })
    }

    fn pays(&mut self, store: &Store) -> bool {
        self.lookups += 1;
        self.lookups > MIN_LOOKUPS
            && self.lookups
                > *self.worth_it.get_or_insert_with(|| {
                    MIN_LOOKUPS + u64::from(metapage::next_block(store.table())) / BLOCKS_PER_LOOKUP
                })
    }
}

/// Says of the rows on a page of an index, which is locked, whether some stripe or reservation has them.
pub struct PageRows {
    is_worth_a_list: bool,
    /// The snapshot keeps in the row store what the mover takes out after the stripes were listed.
    listed: Option<(LatestMvcc, Present)>,
}

impl PageRows {
    /// For so many rows at most. To find that no stripe has one takes a dozen scans of the storage relation's index, so a list soon pays.
    pub fn new(store: &Store, rows: usize) -> Self {
        let cost = 4 + u64::from(metapage::next_block(store.table())) / BLOCKS_PER_LOOKUP;
        Self { is_worth_a_list: rows as u64 > cost, listed: None }
    }

    pub fn is_covered(&mut self, store: &Store, row: RowNumber) -> Result<bool, OrochiError> {
        if self.is_worth_a_list && self.listed.is_none() {
            self.listed = Some((LatestMvcc::take(), Present::read(store, Expected::of_indexed(store))?));
        }
        self.listed.as_ref().map_or_else(|| Ok(lookup::is_covered(store, row)), |(_, now)| now.may_have(store, row))
    }
}

impl List {
    /// Of stripes in the order of their first rows.
    fn new(stripes: Vec<Described>) -> Self {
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

    /// Places of the stripes whose intervals may have a row.
    fn around(&self, row: RowNumber) -> Range<usize> {
        let end = self.stripes.partition_point(|seen| seen.described.meta.first_row <= row.0);
        self.reach.partition_point(|reach| *reach < row.0).min(end)..end
    }

    fn find(&mut self, store: &Store, row: RowNumber, snapshot: Snap) -> Result<Listed, OrochiError> {
        let may_hold = self.tombstones < MAX_TOMBSTONES;
        let around = self.around(row);
        for seen in self.stripes[around].iter_mut().filter(|seen| seen.described.meta.contains(row.0)) {
            let stripe = stripe::open_described(store, seen.described)?;
            if let Some(at) = stripe.find(store, row)? {
                let read = if may_hold { seen.read_tombstones(store, snapshot) } else { 0 };
                let dead = seen.is_marked(store, row, snapshot);
                self.tombstones += read;
                return Ok(if dead { Listed::Dead } else { Listed::At(stripe, at) });
            }
        }
        Ok(Listed::Nowhere)
    }
}

impl Present {
    fn read(store: &Store, expected: Expected) -> Result<Self, OrochiError> {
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
    fn read_tombstones(&mut self, store: &Store, snapshot: Snap) -> usize {
        self.lookups = self.lookups.saturating_add(1);
        if self.dead.is_some() || self.lookups <= BEFORE_TOMBSTONES {
            return 0;
        }
        let dead = tombstone_cache::of_stripe(store, &self.described.meta, snapshot);
        let count = dead.words().len();
        self.dead = Some((dead, MADE.get()));
        count
    }

    /// Whether the snapshot sees a tombstone of the row. What this backend has marked since all were read may count for the snapshot or not, so
    /// the row's own tombstone is looked for then.
    fn is_marked(&self, store: &Store, row: RowNumber, snapshot: Snap) -> bool {
        match &self.dead {
            Some((dead, made)) if dead.contains(row) || sees_none_since(*made, snapshot) => dead.contains(row),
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
        let described = |(first, last)| Described {
            meta: StripeMeta::reservation(1, first, last),
            xmin: pg_sys::FrozenTransactionId,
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
