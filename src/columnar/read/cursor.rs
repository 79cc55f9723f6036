//! A bidirectional cursor over the stripes and row store ranges visible to a snapshot.

mod gap;
mod order;
mod parts;
mod row_pruning;
mod row_store;
mod single_stripe;
mod slices;

use super::reader::{JsonField, RowReader};
use crate::columnar::store::bulk_tombstone::rows_of_word;
use crate::columnar::store::key::{Item, KeyRange, ROWS_PER_BLOCK, RowNumber, ranges};
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::store::tombstones::{self, TombstoneSet};
use crate::columnar::store::{Store, metapage, row};
use crate::columnar::stripe::cold::{self, lookahead::Lookahead};
use crate::columnar::stripe::read_ahead::ReadAhead;
use crate::columnar::stripe::{self, OpenStripe, tombstone_cache};
use crate::monitor::counters::{self, Counter};
use crate::pg::access::tid::Tid;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::Slot;
use crate::pg::transaction::ids::Xid;
use crate::pg::transaction::snapshot::{DirtySnapshot, Kind, Snap};
use crate::pg::transaction::state;
use orochi_encoding::{Position, RowBlock, Selection};
use std::rc::Rc;

use gap::Gap;
pub use order::ReadOrder;
use parts::TidCursor;
pub use parts::{Part, RowSink};
pub use row_pruning::ColumnTests;
pub use single_stripe::StripeScan;
use slices::Slice;

/// Minimum number of virtual blocks in a row store unit.
const UNIT_BLOCKS: u32 = 64;
/// Maximum number of row store units, which limits the probes of an empty row store.
const ROW_UNITS: u32 = 256;
/// A scan caches decoded vectors like an index lookup if it reads at most this many, and one in `LOOKUP_SELECTIVITY` of a stripe.
const LOOKUP_VECTORS: usize = 2;
const LOOKUP_SELECTIVITY: usize = 16;

/// A unit of work in a scan. Parallel workers claim them in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A stripe of the plan.
    Stripe(usize),
    /// An inclusive range of the row store.
    Rows(RowNumber, RowNumber),
}

/// The units of a scan. All processes with the same snapshot compute the same plan.
///
/// Units come in the order of their first row numbers, so that rows come as they were inserted, or as CLUSTER ordered them, until
/// updates and moves mix them.
pub struct Plan {
    stripes: Vec<stripe::StripeDescriptor>,
    units: Vec<Unit>,
    /// The slice that each unit covers. Empty if stripes are not split.
    slices: Vec<Slice>,
}

impl Plan {
    /// Divides the rows that the snapshot sees. `next_block` is where the row numbers end.
    pub fn new(store: &Store, snapshot: Snap, next_block: u32) -> Result<Self, OrochiError> {
        // A table without row numbers has no rows. TRUNCATE rebuilds indexes while that of the storage relation is still the old one.
        let stripes = if next_block == 0 { Vec::new() } else { stripe::list(store, snapshot)? };
        let firsts: Vec<u64> = stripes.iter().map(|described| described.meta.first_row).collect();
        Ok(Self { units: divide(&firsts, next_block), stripes, slices: Vec::new() })
    }

    pub fn units(&self) -> u64 {
        self.units.len() as u64
    }

    /// Descriptor of a stripe of the plan.
    pub fn describe(&self, index: usize) -> stripe::StripeDescriptor {
        self.stripes[index]
    }

    /// Unit `index`, `None` past the last.
    pub fn unit(&self, index: u64) -> Option<Unit> {
        self.units.get(index as usize).copied()
    }
}

/// Splits the row store at stripe boundaries, and into pieces for parallel workers.
fn divide(stripe_firsts: &[u64], next_block: u32) -> Vec<Unit> {
    let piece = u64::from(UNIT_BLOCKS.max(next_block.div_ceil(ROW_UNITS))) * ROWS_PER_BLOCK;
    let end = u64::from(next_block) * ROWS_PER_BLOCK;
    let mut units = Vec::with_capacity(stripe_firsts.len() * 2 + ROW_UNITS as usize);
    let mut next = 0;
    let mut rows_until = |units: &mut Vec<Unit>, until: u64| {
        while next < until {
            let last = (next + piece).min(until) - 1;
            units.push(Unit::Rows(RowNumber(next), RowNumber(last)));
            next = last + 1;
        }
    };
    for (index, first) in stripe_firsts.iter().enumerate() {
        rows_until(&mut units, *first);
        units.push(Unit::Stripe(index));
    }
    rows_until(&mut units, end);
    units
}

/// Decides what a scan reads of a stripe. The default reads everything.
pub trait Filter {
    /// False if no row of the stripe can match.
    fn wants_stripe(&mut self, _store: &Store, _stripe: &OpenStripe) -> Result<bool, OrochiError> {
        Ok(true)
    }

    /// Whether parallel processes may share a stripe. All processes of a scan must give the same answer.
    fn allows_slices(&self) -> bool {
        false
    }

    /// The order of the stripes, if not by row numbers. All processes of a scan must give the same answer.
    fn order(&self) -> Option<ReadOrder> {
        None
    }

    /// Like [`Self::wants_stripe`], for the slices after the first. Does not count the stripe again.
    fn wants_slice(&mut self, _store: &Store, _stripe: &OpenStripe) -> Result<bool, OrochiError> {
        Ok(true)
    }

    /// The vectors of a later stripe that the scan is expected to read.
    fn predict(&self, _store: &Store, stripe: &OpenStripe) -> Result<Vec<u32>, OrochiError> {
        Ok((0..stripe.footer().vector_count() as u32).collect())
    }

    /// Counts read and skipped vectors.
    fn note_vectors(&mut self, _read: u64, _skipped: u64) {}

    /// Counts the blocks of a heap by the source of their rows.
    fn note_blocks(&mut self, _from_stripes: u64, _from_heap: u64) {}

    /// Removes the vectors in which no row can match, and may reorder the others.
    fn narrow_vectors(
        &mut self,
        _store: &Store,
        _stripe: &OpenStripe,
        _vectors: &mut Vec<u32>,
    ) -> Result<(), OrochiError> {
        Ok(())
    }

    /// Deselects rows of the reader's vector that cannot match; true if all remaining rows match.
    fn narrow(&mut self, _store: &Store, _reader: &mut RowReader, _rows: &mut Selection) -> Result<bool, OrochiError> {
        Ok(true)
    }

    /// Tests by which rows of the row store may be skipped.
    fn column_tests(&self) -> Vec<ColumnTests> {
        Vec::new()
    }

    /// The columns to decode, all if `None`.
    fn columns(&self) -> Option<Rc<[bool]>> {
        None
    }

    /// The parts of `jsonb` columns to decode, all if `None`.
    fn fields(&self) -> Option<Rc<[JsonField]>> {
        None
    }
}

/// Reads everything.
pub struct All;
impl Filter for All {}

impl Filter for Box<dyn Filter> {
    fn order(&self) -> Option<ReadOrder> {
        (**self).order()
    }

    fn allows_slices(&self) -> bool {
        (**self).allows_slices()
    }

    fn wants_slice(&mut self, store: &Store, stripe: &OpenStripe) -> Result<bool, OrochiError> {
        (**self).wants_slice(store, stripe)
    }

    fn wants_stripe(&mut self, store: &Store, stripe: &OpenStripe) -> Result<bool, OrochiError> {
        (**self).wants_stripe(store, stripe)
    }

    fn narrow_vectors(
        &mut self,
        store: &Store,
        stripe: &OpenStripe,
        vectors: &mut Vec<u32>,
    ) -> Result<(), OrochiError> {
        (**self).narrow_vectors(store, stripe, vectors)
    }

    fn predict(&self, store: &Store, stripe: &OpenStripe) -> Result<Vec<u32>, OrochiError> {
        (**self).predict(store, stripe)
    }

    fn note_vectors(&mut self, read: u64, skipped: u64) {
        (**self).note_vectors(read, skipped);
    }

    fn note_blocks(&mut self, from_stripes: u64, from_heap: u64) {
        (**self).note_blocks(from_stripes, from_heap);
    }

    fn narrow(&mut self, store: &Store, reader: &mut RowReader, rows: &mut Selection) -> Result<bool, OrochiError> {
        (**self).narrow(store, reader, rows)
    }

    fn column_tests(&self) -> Vec<ColumnTests> {
        (**self).column_tests()
    }

    fn columns(&self) -> Option<Rc<[bool]>> {
        (**self).columns()
    }

    fn fields(&self) -> Option<Rc<[JsonField]>> {
        (**self).fields()
    }
}

/// Prefetches about `budget` bytes at most of what a scan will read of a stripe, if that is cold. Returns the bytes.
pub fn prefetch_stripe(
    store: &Store,
    described: stripe::StripeDescriptor,
    filter: &impl Filter,
    budget: u64,
) -> Result<u64, OrochiError> {
    if described.meta.cold.is_none() {
        return Ok(0);
    }
    let stripe = stripe::open_described(store, described)?;
    let vectors = filter.predict(store, &stripe)?;
    if vectors.is_empty() {
        return Ok(0);
    }
    let columns =
        RowReader::for_scan(stripe.clone(), filter.columns()).with_fields(filter.fields()).wanted_columns(store);
    cold::prefetch(store, &stripe, &columns, &vectors, budget).map(|(_, bytes)| bytes)
}

/// The unit that is being read.
enum Open {
    Stripe(Box<StripeCursor>),
    Rows(RowsCursor),
    /// A row store range in a vectorized scan.
    Places(TidCursor),
}

/// The position of a scan.
pub struct Cursor<F: Filter> {
    snapshot: Snap,
    plan: Plan,
    filter: F,
    open: Option<Open>,
    /// For a dirty snapshot, the in-progress inserter of the open stripe.
    writer: Xid,
    unit: i64,
    gap: Gap,
    lookahead: Lookahead,
    /// In all stripes so far, including those of earlier passes.
    vectors_selected: usize,
}

/// Assigns units to a process.
pub trait Units {
    /// The unit to read after `current` (-1 before the first).
    fn following(&mut self, current: i64, forward: bool) -> i64;
}

/// Units one after the other.
pub struct Sequential;
impl Units for Sequential {
    fn following(&mut self, current: i64, forward: bool) -> i64 {
        if forward { current + 1 } else { current - 1 }
    }
}

impl<F: Filter> Cursor<F> {
    /// Starts before the first row.
    pub fn new(store: &Store, snapshot: Snap, filter: F, next_block: u32) -> Result<Self, OrochiError> {
        let mut plan = Plan::new(store, snapshot, next_block)?;
        if let Some(order) = filter.order() {
            order.sort_stripes(store, &mut plan.stripes)?;
        }
        Ok(Self {
            snapshot,
            plan,
            filter,
            open: None,
            writer: Xid::INVALID,
            unit: -1,
            gap: Gap::default(),
            lookahead: Lookahead::default(),
            vectors_selected: 0,
        })
    }

    /// Whether the snapshot sees other stripes by now, as a dirty one may.
    pub fn is_outdated(&self, store: &Store) -> Result<bool, OrochiError> {
        let id = |described: &stripe::StripeDescriptor| described.meta.stripe_id;
        Ok(!stripe::list(store, self.snapshot)?.iter().map(id).eq(self.plan.stripes.iter().map(id)))
    }

    /// Goes back before the first row.
    pub fn rewind(&mut self) {
        self.open = None;
        self.unit = -1;
        self.lookahead = Lookahead::default();
    }

    /// The fast path of a forward [`Self::next`], which must have filled the slot last. False at the end of the decoded
    /// vector. Raises nothing.
    #[inline]
    pub fn next_ready(&mut self, slot: ColumnarSlot) -> bool {
        let Some(Open::Stripe(cursor)) = &mut self.open else { return false };
        let Some((index, number)) = cursor.step() else { return false };
        cursor.reader.fill_loaded(index, slot);
        slot.set_row(number);
        slot.set_system(cursor.reader.system());
        true
    }

    /// Like [`Self::next_ready`], but projects a row that needs no recheck straight into `result`. Only the TID of `slot` changes.
    ///
    /// # Safety
    /// `result` and `targets` must meet the requirements of [`RowReader::project`].
    #[inline]
    pub unsafe fn next_projected(&mut self, slot: ColumnarSlot, result: Slot, targets: &[Option<u16>]) -> bool {
        let Some(Open::Stripe(cursor)) = &mut self.open else { return false };
        let Some((index, number)) = cursor.decided.then(|| cursor.step()).flatten() else { return false };
        // SAFETY: `targets` covers the columns of `result`, and `step` only returns rows of a decoded vector.
        unsafe { cursor.reader.project(index, result, targets) };
        slot.set_row(number);
        true
    }

    /// Puts the next row into the slot; false after the last one.
    pub fn next(
        &mut self,
        store: &Store,
        units: &mut impl Units,
        forward: bool,
        slot: ColumnarSlot,
    ) -> Result<bool, OrochiError> {
        if self.open.is_none() && self.unit == -1 && !forward {
            self.unit = self.plan.units() as i64;
        }
        loop {
            let found = match &mut self.open {
                Some(Open::Stripe(cursor)) => {
                    if self.snapshot.kind() == Kind::Dirty {
                        self.snapshot.report_dirty(self.writer, Xid::INVALID);
                    }
                    cursor.next(store, &mut self.filter, forward, slot)?
                }
                Some(Open::Rows(cursor)) => cursor.next(store, self.snapshot, forward, slot)?,
                Some(Open::Places(_)) | None => false,
            };
            if found {
                slot.set_table(store.table().oid());
                return Ok(true);
            }
            check_for_interrupts();
            if !self.advance(store, units, forward)? {
                return Ok(false);
            }
        }
    }

    /// Opens the next unit; false if there is none.
    fn advance(&mut self, store: &Store, units: &mut impl Units, forward: bool) -> Result<bool, OrochiError> {
        self.open = None;
        let end = self.plan.units() as i64;
        if (forward && self.unit >= end) || (!forward && self.unit < 0) {
            return Ok(false);
        }
        self.unit = units.following(self.unit, forward);
        let Some(unit) = u64::try_from(self.unit).ok().and_then(|u| self.plan.unit(u)) else {
            self.unit = if forward { end } else { -1 };
            return Ok(false);
        };
        self.open = match unit {
            Unit::Stripe(index) => {
                self.open_stripe(store, index, forward)?.map(|cursor| Open::Stripe(Box::new(cursor)))
            }
            Unit::Rows(first, last) if self.gap.has(store, self.snapshot, first, last) => None,
            Unit::Rows(first, last) => {
                let range = ranges::rows(first, last);
                // A serializable transaction must also visit the rows that it does not see.
                let may_skip = self.snapshot.is_plain() && !state::is_serializable();
                let tids = if may_skip { Some(self.tids_to_visit(store, range)?) } else { None };
                Some(Open::Rows(RowsCursor { range, tids, rows: None, index: 0 }))
            }
        };
        Ok(true)
    }

    /// The tuples of a row store range that may be visible and match.
    fn tids_to_visit(&self, store: &Store, range: KeyRange) -> Result<Vec<Tid>, OrochiError> {
        let mut rows = row_store::unmoved_rows(store, range, &self.plan.stripes)?;
        if !rows.is_empty() {
            for tests in self.filter.column_tests() {
                row_pruning::prune(store, range, self.snapshot, &tests, &mut rows)?;
            }
        }
        Ok(rows.iter().map(|(_, tid)| *tid).collect())
    }

    fn open_stripe(&mut self, store: &Store, index: usize, forward: bool) -> Result<Option<StripeCursor>, OrochiError> {
        let described = self.plan.describe(index);
        if self.snapshot.kind() == Kind::Dirty {
            let mut dirty = DirtySnapshot::new();
            let _ = store.fetch(described.tid, dirty.snap());
            self.writer = dirty.inserter().unwrap_or(Xid::INVALID);
        }
        let stripe = stripe::open_described(store, described)?;
        let slice = self.plan.slices.get(self.unit as usize).copied().unwrap_or(Slice::WHOLE);
        let is_wanted = match slice.is_first() {
            true => self.filter.wants_stripe(store, &stripe)?,
            false => self.filter.wants_slice(store, &stripe)?,
        };
        counters::add(
            if is_wanted { Counter::StripesScanned } else { Counter::StripesSkipped },
            slice.is_first().into(),
        );
        if !is_wanted {
            return Ok(None);
        }
        if forward && described.meta.cold.is_some() {
            let prefetch = |next, budget| prefetch_stripe(store, self.plan.describe(next), &self.filter, budget);
            self.lookahead.advance(index..self.plan.stripes.len(), prefetch)?;
        }
        let candidates = slice.of(stripe.footer().vector_count()).len();
        let mut cursor = StripeCursor::new(store, stripe, slice, self.snapshot, &mut self.filter, forward)?;
        self.vectors_selected += cursor.vectors.len();
        let is_lookup =
            self.vectors_selected <= LOOKUP_VECTORS && cursor.vectors.len() * LOOKUP_SELECTIVITY <= candidates;
        if is_lookup && described.meta.cold.is_none() {
            cursor.reader.use_cache();
        }
        Ok(Some(cursor))
    }
}

/// Reads a stripe.
struct StripeCursor {
    reader: RowReader,
    dead: Rc<TombstoneSet>,
    /// Rows of the vector.
    len: usize,
    /// Their row numbers, loaded on demand.
    numbers: Option<Rc<RowBlock>>,
    /// Those of them that are read.
    selected: Selection,
    /// Whether all of them are known to match.
    decided: bool,
    /// The vectors that are read.
    vectors: Vec<u32>,
    /// The index of the current vector; -1 or the length at the ends.
    at: i64,
    read_ahead: ReadAhead,
    /// The current row; -1 or the length at the ends.
    index: i64,
}

impl StripeCursor {
    fn new(
        store: &Store,
        stripe: Rc<OpenStripe>,
        slice: Slice,
        snapshot: Snap,
        filter: &mut impl Filter,
        forward: bool,
    ) -> Result<Self, OrochiError> {
        let range = slice.of(stripe.footer().vector_count());
        let count = range.len();
        let mut vectors = Vec::from_iter(range.map(|vector| vector as u32));
        filter.narrow_vectors(store, &stripe, &mut vectors)?;
        let dead = tombstone_cache::of_vectors(store, &stripe, &vectors, snapshot.for_metadata())?;
        let skipped = (count - vectors.len()) as u64;
        filter.note_vectors(0, skipped);
        counters::add(Counter::VectorsSkipped, skipped);
        let at = if forward { -1 } else { vectors.len() as i64 };
        let reader = RowReader::for_scan(stripe, filter.columns()).with_fields(filter.fields());
        let (numbers, selected, read_ahead) = (None, Selection::none(), ReadAhead::new(store));
        Ok(Self { reader, dead, len: 0, numbers, selected, decided: false, vectors, at, read_ahead, index: 0 })
    }

    /// Advances within a decoded vector, and returns the row's index and number.
    #[inline]
    fn step(&mut self) -> Option<(usize, RowNumber)> {
        let numbers = self.numbers.as_ref().filter(|_| self.reader.is_loaded())?;
        let index = self.selected.at_or_after((self.index + 1) as usize)?;
        let number = numbers.get(index)?;
        self.index = index as i64;
        Some((index, RowNumber(number)))
    }

    fn next(
        &mut self,
        store: &Store,
        filter: &mut impl Filter,
        forward: bool,
        slot: ColumnarSlot,
    ) -> Result<bool, OrochiError> {
        loop {
            let next = match forward {
                true => self.selected.at_or_after((self.index + 1) as usize),
                false => self.selected.before(self.index as usize),
            };
            if let Some(index) = next
                && let Some(number) = self.numbers(store)?.get(index)
            {
                self.index = index as i64;
                let at = Position { vector: self.vector(), index: index as u16 };
                self.reader.fill(store, at, slot)?;
                slot.set_row(RowNumber(number));
                slot.set_system(self.reader.system());
                return Ok(true);
            }
            if !self.next_vector(store, filter, forward)? {
                return Ok(false);
            }
        }
    }

    /// The vector being read.
    fn vector(&self) -> u32 {
        usize::try_from(self.at).ok().and_then(|at| self.vectors.get(at).copied()).unwrap_or(u32::MAX)
    }

    /// The vector's row numbers, which vectorized operators do not need.
    fn numbers(&mut self, store: &Store) -> Result<Rc<RowBlock>, OrochiError> {
        if let Some(numbers) = &self.numbers {
            return Ok(numbers.clone());
        }
        let numbers = self.reader.stripe().rows(store, self.vector() as usize)?;
        self.numbers = Some(numbers.clone());
        Ok(numbers)
    }

    fn next_vector(&mut self, store: &Store, filter: &mut impl Filter, forward: bool) -> Result<bool, OrochiError> {
        (self.numbers, self.selected) = (None, Selection::none());
        let count = self.vectors.len() as i64;
        self.at = (self.at + if forward { 1 } else { -1 }).clamp(-1, count);
        if !(0..count).contains(&self.at) {
            return Ok(false);
        }
        check_for_interrupts();
        let stripe = self.reader.stripe().clone();
        self.reader.is_prefetched = forward;
        if forward {
            let columns = || self.reader.wanted_columns(store);
            self.read_ahead.reach(store, &stripe, columns, &self.vectors, self.at as usize)?;
        }
        filter.note_vectors(1, 0);
        counters::add(Counter::VectorsScanned, 1);
        self.len = stripe.rows_of(store, self.vector())?;
        self.select(store, filter, &stripe)?;
        self.index = if forward { -1 } else { self.len as i64 };
        Ok(true)
    }

    /// Deselects rows with tombstones.
    fn remove_dead(&mut self, store: &Store, stripe: &OpenStripe) -> Result<(), OrochiError> {
        let all = self.dead.clone();
        let dead = all.around(stripe.row_bounds(store, self.vector())?);
        if dead.is_empty() {
            return Ok(());
        }
        let numbers = self.numbers(store)?;
        if let RowBlock::Consecutive { first, .. } = *numbers {
            self.selected = self.selected.and_not(&tombstones::selection(dead, first));
        } else if stripe.footer().is_increasing() {
            let mut index = 0;
            for row in dead.iter().copied().flat_map(rows_of_word) {
                index = numbers.lower_bound(row.0, index);
                if numbers.get(index) == Some(row.0) {
                    self.selected.remove(index);
                }
            }
        } else {
            let is_dead = |index: usize| numbers.get(index).is_some_and(|row| tombstones::has(dead, row));
            (0..self.len).filter(|index| is_dead(*index)).for_each(|index| self.selected.remove(index));
        }
        Ok(())
    }

    /// Selects the vector's live rows that pass the filter.
    fn select(&mut self, store: &Store, filter: &mut impl Filter, stripe: &OpenStripe) -> Result<(), OrochiError> {
        let vector = self.vector();
        self.selected = Selection::first(self.len).and_not(&stripe.deleted_of(store, vector)?);
        if !self.dead.is_empty() {
            self.remove_dead(store, stripe)?;
        }
        self.reader.open_vector(vector);
        self.decided = filter.narrow(store, &mut self.reader, &mut self.selected)?;
        self.reader.select(self.selected);
        Ok(())
    }
}

/// Reads a range of the row store: all TIDs at the first row, then the rows one by one.
struct RowsCursor {
    range: KeyRange,
    /// The tuples to visit, if not all of the range.
    tids: Option<Vec<Tid>>,
    rows: Option<Vec<(RowNumber, Tid)>>,
    index: i64,
}

impl RowsCursor {
    /// Advances, and returns the row's number and storage TID.
    fn step(&mut self, store: &Store, snapshot: Snap, forward: bool) -> Option<(RowNumber, Tid)> {
        let rows = match &self.rows {
            Some(rows) => rows,
            None => {
                let rows = row::list_among(store, self.range, self.tids.take().as_deref(), snapshot);
                self.index = if forward { -1 } else { rows.len() as i64 };
                self.rows.insert(rows)
            }
        };
        self.index = (self.index + if forward { 1 } else { -1 }).clamp(-1, rows.len() as i64);
        rows.get(usize::try_from(self.index).ok()?).copied()
    }

    fn next(&mut self, store: &Store, snapshot: Snap, forward: bool, slot: ColumnarSlot) -> Result<bool, OrochiError> {
        loop {
            let Some((row, at)) = self.step(store, snapshot, forward) else { return Ok(false) };
            let Some(stored) = store.fetch(at, snapshot) else { continue };
            if !stored.visible() || stored.item != (Item::Row { row, part: 0 }) {
                continue;
            }
            row::put(store, row, stored.pinned.view(), slot)?;
            return Ok(true);
        }
    }
}

/// Raises an error if the table was rewritten by a transaction that the snapshot does not see.
pub fn check_rewrite(store: &Store, snapshot: Snap) {
    let rewriter = metapage::stable_fields(store.table()).rewrite_xid;
    if snapshot.kind() == Kind::Mvcc && snapshot.misses(rewriter) {
        OrochiError::RewrittenSince { relation: store.table().name() }.raise();
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn covered(units: &[Unit], end: u64) {
        let mut next = 0;
        for unit in units {
            if let Unit::Rows(first, last) = unit {
                assert_eq!(first.0, next);
                assert!(first <= last);
                next = last.0 + 1;
            }
        }
        assert_eq!(next, end);
    }

    #[test]
    fn units_cover_the_row_store_once_and_in_order() {
        for (firsts, blocks) in [
            (vec![], 0),
            (vec![], 1),
            (vec![0], 700),
            (vec![0, 0, 5, 291, 60_000], 207),
            (vec![4656], 30),
            (vec![100, 1_000_000_000], 20_000_000),
        ] {
            let units = divide(&firsts, blocks);
            covered(&units, u64::from(blocks) * ROWS_PER_BLOCK);
            let starts: Vec<u64> = units
                .iter()
                .map(|unit| match unit {
                    Unit::Stripe(index) => firsts[*index],
                    Unit::Rows(first, _) => first.0,
                })
                .collect();
            assert!(starts.is_sorted(), "{units:?}");
            assert_eq!(units.iter().filter(|u| matches!(u, Unit::Stripe(_))).count(), firsts.len());
        }
    }
}
