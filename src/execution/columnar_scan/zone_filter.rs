//! Prunes stripes and vectors by their metadata.

use super::extremes::Extreme;
use super::field_zones::TypedField;
use super::prefilter::Prefilter;
use super::summary::Summary;
use crate::columnar::read::cursor::{ColumnTests, Filter, ReadOrder};
use crate::columnar::read::reader::{JsonField, RowReader};
use crate::columnar::store::Store;
use crate::columnar::stripe::{OpenStripe, cold::usage::Usage};
use crate::pg::error::OrochiError;
use orochi_encoding::{ColumnEntry, Order, Selection, Test, VectorEntry, Zone};
use orochi_kernels::join::SharedKeys;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A test of a column.
#[derive(Debug)]
pub struct Condition {
    /// Index of the column.
    pub column: usize,
    /// Set if a field of its documents is tested.
    pub field: Option<Rc<TypedField>>,
    /// The order that its zone maps must have for the test's keys to compare with them.
    pub order: Order,
    /// The test.
    pub test: Test,
    /// Whether the clause is true for every value that passes the test.
    pub exact: bool,
    /// Whether NULL passes as well.
    pub or_null: bool,
    /// Hashes of the values for which the clause is true, if these are few and known.
    pub hashes: Vec<u64>,
}

impl Condition {
    /// False if no row of the stripe, or of one vector of it, passes.
    fn can_pass(&self, store: &Store, stripe: &OpenStripe, vector: Option<usize>) -> Result<bool, OrochiError> {
        if self.is_hopeless() {
            return Ok(false);
        }
        if let Some(field) = &self.field {
            let entry_of = field.entries(store, stripe)?;
            let mut vectors = vector.map_or(0..stripe.footer().vector_count(), |vector| vector..vector + 1);
            return Ok(vectors.any(|vector| entry_of(vector).is_none_or(|entry| self.entry_may_pass(&entry))));
        }
        let Some(column) = self.comparable(stripe) else { return Ok(true) };
        let Some(vector) = vector else {
            return Ok(self.may_pass(column.zone, stripe.footer().row_count(), column.null_count));
        };
        let directory = stripe.directory(store, self.column)?;
        Ok(directory.entries().get(vector).is_none_or(|entry| self.entry_may_pass(entry)))
    }

    /// Removes the vectors in which no row can pass.
    fn narrow_vectors(&self, store: &Store, stripe: &OpenStripe, vectors: &mut Vec<u32>) -> Result<(), OrochiError> {
        if self.is_hopeless() {
            vectors.clear();
        } else if let Some(field) = &self.field {
            let entry_of = field.entries(store, stripe)?;
            vectors.retain(|vector| entry_of(*vector as usize).is_none_or(|entry| self.entry_may_pass(&entry)));
        } else if !vectors.is_empty() && self.comparable(stripe).is_some() {
            let directory = stripe.directory(store, self.column)?;
            let entries = directory.entries();
            vectors.retain(|vector| entries.get(*vector as usize).is_none_or(|entry| self.entry_may_pass(entry)));
        }
        Ok(())
    }

    /// Whether the zone map proves the clause for all rows of the reader's vector, so that the column need not be decoded.
    fn holds_throughout(&self, store: &Store, reader: &RowReader) -> Result<bool, OrochiError> {
        let (stripe, Some(vector)) = (reader.stripe(), reader.vector()) else { return Ok(false) };
        if !self.exact || self.comparable(stripe).is_none() {
            return Ok(false);
        }
        let directory = stripe.directory(store, self.column)?;
        let Some(entry) = directory.entries().get(vector as usize).filter(|entry| entry.null_count == 0) else {
            return Ok(false);
        };
        Ok(match self.test {
            Test::Between(low, high) => entry.zone.is_some_and(|zone| low <= zone.min && zone.max <= high),
            Test::NotNull => true,
            _ => false,
        })
    }

    fn is_hopeless(&self) -> bool {
        self.test == Test::Never && !self.or_null
    }

    /// The stripe's metadata for the column, if it is comparable with the test.
    fn comparable<'a>(&self, stripe: &'a OpenStripe) -> Option<&'a ColumnEntry> {
        // A column that was added after the stripe was written has one value for all of its rows.
        let column = stripe.footer().columns().get(self.column)?;
        // A type change that left the table as it was may have changed the order.
        (!self.test.needs_order() || column.column_type.order == self.order).then_some(column)
    }

    fn entry_may_pass(&self, entry: &VectorEntry) -> bool {
        self.may_pass(entry.zone, entry.rows.into(), entry.null_count.into())
    }

    fn may_pass(&self, zone: Option<Zone>, rows: u32, nulls: u32) -> bool {
        (self.or_null && nulls > 0) || self.test.can_pass(zone, rows, nulls)
    }

    /// Removes the rows of the reader's vector whose keys fail the test; false if the column cannot be tested.
    fn narrow(&self, store: &Store, reader: &mut RowReader, rows: &mut Selection) -> Result<bool, OrochiError> {
        if self.field.is_some() {
            return Ok(false);
        }
        if !self.or_null {
            return reader.narrow(store, self.column, self.order, &self.test, rows);
        }
        let mut nulls = *rows;
        reader.narrow(store, self.column, self.order, &Test::Null, &mut nulls)?;
        let known = reader.narrow(store, self.column, self.order, &self.test, rows)?;
        *rows = rows.or(&nulls);
        Ok(known)
    }

    /// False if the Bloom filter of the column denies all values that would do.
    fn can_have(&self, store: &Store, stripe: &OpenStripe) -> Result<bool, OrochiError> {
        let column = stripe.footer().columns().get(self.column);
        // As for zones: the hashes are those of the order that the column had when the query was planned.
        if column.is_none_or(|column| column.column_type.order != self.order) {
            return Ok(true);
        }
        for hash in &self.hashes {
            if stripe.may_have(store, self.column, *hash)? {
                return Ok(true);
            }
        }
        Ok(self.hashes.is_empty())
    }
}

/// False if no row of the stripe, or of one vector of it, passes all conditions.
pub fn all_can_pass<'a>(
    conditions: impl IntoIterator<Item = &'a Condition>,
    store: &Store,
    stripe: &OpenStripe,
    vector: Option<usize>,
) -> Result<bool, OrochiError> {
    for condition in conditions {
        if !condition.can_pass(store, stripe, vector)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// How many vectors of a stripe have rows that may pass all conditions.
pub fn vectors_that_can_pass(
    conditions: &[Condition],
    store: &Store,
    stripe: &OpenStripe,
) -> Result<usize, OrochiError> {
    let mut vectors = Vec::from_iter(0..stripe.footer().vector_count() as u32);
    conditions.iter().try_for_each(|condition| condition.narrow_vectors(store, stripe, &mut vectors))?;
    Ok(vectors.len())
}

/// False if Bloom filters deny the stripe all values that would do for some condition.
pub fn all_can_have<'a>(
    conditions: impl IntoIterator<Item = &'a Condition>,
    store: &Store,
    stripe: &OpenStripe,
) -> Result<bool, OrochiError> {
    for condition in conditions {
        if !condition.can_have(store, stripe)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Counts of read and skipped data. In shared memory for a parallel scan.
#[derive(Default)]
#[repr(C)]
pub struct Counts {
    /// Stripes read, at least in part.
    pub stripes_read: AtomicU64,
    /// Stripes of which nothing but metadata was read.
    pub stripes_skipped: AtomicU64,
    /// Those of them that only Bloom filters ruled out.
    pub stripes_denied: AtomicU64,
    /// Stripes answered from their metadata.
    pub stripes_summarized: AtomicU64,
    /// Vectors read.
    pub vectors_read: AtomicU64,
    /// Those of them whose runs of equal keys were collapsed.
    pub vectors_collapsed: AtomicU64,
    /// Vectors skipped, in stripes that were read.
    pub vectors_skipped: AtomicU64,
    /// Rows skipped, in vectors that were read.
    pub rows_skipped: AtomicU64,
    /// Blocks of a heap whose rows came from its columnstore index, and the others.
    pub blocks_from_stripes: AtomicU64,
    pub blocks_from_heap: AtomicU64,
    pub s3: Usage,
}

impl Counts {
    /// Adds what another scan has read and skipped.
    pub fn add(&self, other: &Counts) {
        let pairs = [
            (&self.stripes_read, &other.stripes_read),
            (&self.stripes_skipped, &other.stripes_skipped),
            (&self.stripes_denied, &other.stripes_denied),
            (&self.stripes_summarized, &other.stripes_summarized),
            (&self.vectors_read, &other.vectors_read),
            (&self.vectors_collapsed, &other.vectors_collapsed),
            (&self.vectors_skipped, &other.vectors_skipped),
            (&self.rows_skipped, &other.rows_skipped),
            (&self.blocks_from_stripes, &other.blocks_from_stripes),
            (&self.blocks_from_heap, &other.blocks_from_heap),
        ];
        self.s3.include(&other.s3);
        for (sum, addend) in pairs {
            sum.fetch_add(addend.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }
}

/// Local or shared counts.
enum Counter {
    Own,
    Shared(&'static Counts),
}

/// The node that sets bounds, by its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner(pub usize);

/// A scan's column projection and pushed-down conditions.
pub struct ZoneFilter {
    columns: Rc<[bool]>,
    /// What is read of the `jsonb` columns among them.
    pub fields: Option<Rc<[JsonField]>>,
    /// From the scan's quals.
    conditions: Vec<Condition>,
    /// The conditions have changed since the stripe's vectors were chosen.
    has_new_conditions: bool,
    /// Added by ancestors at run time.
    bounds: Vec<(Owner, Vec<Condition>)>,
    /// Columns that joins above compare with their keys.
    keys: Vec<(usize, SharedKeys)>,
    /// Conditions that are left to whoever reads batches, where they cost less.
    left: Vec<bool>,
    /// All conditions are left to whoever reads batches, because its joins empty many vectors without them.
    pub defers_conditions: bool,
    /// The conditions that all remaining rows of the current vector satisfy.
    decided: Vec<bool>,
    /// Set if stripes are summarized instead of read.
    summary: Option<Summary>,
    /// Unless empty, all that an ancestor computes from the rows.
    pub extremes: Vec<Extreme>,
    /// Vectors of the stripe that were wanted when it was opened and are yet to be read.
    ahead: VecDeque<usize>,
    own: Counts,
    /// Reads of cold stripes that are not in the counts yet.
    usage: Rc<Usage>,
    counter: Counter,
    pub prefilter: Option<Prefilter>,
    /// Set by an ancestor before the scan begins.
    pub order: Option<ReadOrder>,
}

impl ZoneFilter {
    /// A filter of columns only.
    pub fn new(columns: Rc<[bool]>, fields: Option<Rc<[JsonField]>>) -> Self {
        Self {
            columns,
            fields,
            conditions: Vec::new(),
            has_new_conditions: false,
            bounds: Vec::new(),
            keys: Vec::new(),
            left: Vec::new(),
            defers_conditions: false,
            decided: Vec::new(),
            summary: None,
            extremes: Vec::new(),
            ahead: VecDeque::new(),
            own: Counts::default(),
            usage: Rc::default(),
            counter: Counter::Own,
            prefilter: None,
            order: None,
        }
    }

    /// The columns that are read.
    pub fn columns(&self) -> &[bool] {
        &self.columns
    }

    /// The conditions, as they were set last.
    pub fn conditions(&self) -> &[Condition] {
        &self.conditions
    }

    /// Sets the conditions, which are implicitly ANDed.
    pub fn set_conditions(&mut self, conditions: Vec<Condition>) {
        self.conditions = conditions;
        self.has_new_conditions = true;
        self.prefilter.iter_mut().for_each(Prefilter::restart);
    }

    /// Leaves conditions on the values of numbers and times to whoever reads batches, if it compares them natively. Stripes and vectors are still skipped by
    /// them.
    pub fn leave_to_batches(&mut self, native: Vec<bool>) {
        self.left = native;
    }

    /// Whether a condition is left to whoever reads batches.
    pub fn is_left(&self, condition: Option<usize>) -> bool {
        condition.is_some_and(|number| {
            let range = |condition: &Condition| {
                matches!(condition.test, Test::Between(..))
                    && matches!(condition.order, Order::Signed | Order::Decimal | Order::Float4 | Order::Float8)
            };
            self.left.get(number) == Some(&true) && self.conditions.get(number).is_some_and(range)
        })
    }

    /// Whether all remaining rows of the current vector satisfy a condition.
    pub fn is_decided(&self, condition: usize) -> bool {
        self.decided.get(condition) == Some(&true)
    }

    /// Replaces the bounds of an ancestor that reads the scan in batches.
    ///
    /// Rows outside the bounds are skipped only where that is cheap, and never in the row store. Bounds apply from the next vector on, also
    /// after a rescan, until they are replaced.
    pub fn set_bounds(&mut self, owner: Owner, conditions: Vec<Condition>) {
        self.bounds.retain(|(known, _)| *known != owner);
        if !conditions.is_empty() {
            self.bounds.push((owner, conditions));
        }
    }

    /// Skips stripes and vectors in which a column, of integers or times, has no value within the ranges of a join's current keys.
    pub fn compare_with(&mut self, column: usize, keys: SharedKeys) {
        self.keys.push((column, keys));
    }

    /// The current key ranges of joins, as conditions.
    fn key_ranges(&self) -> Vec<Condition> {
        let mut conditions = Vec::new();
        for (column, keys) in &self.keys {
            let Some(keys) = &*keys.borrow() else { continue };
            let zones = Vec::from_iter(keys.ranges().map(|(low, high)| Zone::of_integers(low, high)));
            let (order, test) = (Order::Signed, if zones.is_empty() { Test::Never } else { Test::OneOf(zones) });
            conditions.push(Condition {
                column: *column,
                field: None,
                order,
                test,
                exact: false,
                or_null: false,
                hashes: Vec::new(),
            });
        }
        conditions
    }

    /// False if the zone maps rule out the whole stripe.
    fn can_pass(&self, store: &Store, stripe: &OpenStripe) -> Result<bool, OrochiError> {
        Ok(all_can_pass(self.all().chain(&self.key_ranges()), store, stripe, None)?
            && self.may_change_extremes(store, stripe, None)?)
    }

    fn may_change_extremes(
        &self,
        store: &Store,
        stripe: &OpenStripe,
        vector: Option<usize>,
    ) -> Result<bool, OrochiError> {
        for extreme in &self.extremes {
            if extreme.may_change(store, stripe, vector)? {
                return Ok(true);
            }
        }
        Ok(self.extremes.is_empty())
    }

    /// Removes the vectors that the zone maps rule out.
    fn narrow_vectors(&self, store: &Store, stripe: &OpenStripe, vectors: &mut Vec<u32>) -> Result<(), OrochiError> {
        self.all().chain(&self.key_ranges()).try_for_each(|condition| condition.narrow_vectors(store, stripe, vectors))
    }

    /// Summarizes unfiltered stripes from now on instead of reading them. Returns the previous summary.
    pub fn summarize(&mut self, summary: Option<Summary>) -> Option<Summary> {
        std::mem::replace(&mut self.summary, summary)
    }

    fn bounds(&self) -> impl Iterator<Item = &Condition> {
        self.bounds.iter().flat_map(|(_, conditions)| conditions)
    }

    fn all(&self) -> impl Iterator<Item = &Condition> {
        self.conditions.iter().chain(self.bounds())
    }

    /// Counts in shared memory from now on.
    pub fn share(&mut self, shared: &'static Counts) {
        self.counter = Counter::Shared(shared);
    }

    /// Takes the shared counts over and lets go of the shared memory.
    pub fn unshare(&mut self) {
        self.flush_usage();
        if let Counter::Shared(shared) = std::mem::replace(&mut self.counter, Counter::Own) {
            self.own.add(shared);
        }
    }

    /// Moves the reads of cold stripes into the counts.
    pub fn flush_usage(&self) {
        self.counts().s3.absorb(&self.usage);
    }

    /// The counts so far.
    pub fn counts(&self) -> &Counts {
        match self.counter {
            Counter::Own => &self.own,
            Counter::Shared(shared) => shared,
        }
    }
}

/// A filter that the scan and its node share: the node changes conditions and reads counts.
#[derive(Clone)]
pub struct SharedFilter(pub Rc<RefCell<ZoneFilter>>);

impl Filter for SharedFilter {
    fn wants_stripe(&mut self, store: &Store, stripe: &OpenStripe) -> Result<bool, OrochiError> {
        let mut filter = self.0.borrow_mut();
        filter.ahead.clear();
        stripe.charge_to(&filter.usage);
        let counts = filter.counts();
        let mut wanted = filter.can_pass(store, stripe)?;
        if wanted && !all_can_have(filter.all(), store, stripe)? {
            counts.stripes_denied.fetch_add(1, Ordering::Relaxed);
            wanted = false;
        }
        if wanted && filter.all().next().is_none() {
            let mut summary = filter.summary.take();
            let known = summary.as_mut().map_or(Ok(false), |summary| summary.add(store, stripe));
            filter.summary = summary;
            if known? {
                filter.counts().stripes_summarized.fetch_add(1, Ordering::Relaxed);
                return Ok(false);
            }
        }
        let counts = filter.counts();
        let counter = if wanted { &counts.stripes_read } else { &counts.stripes_skipped };
        counter.fetch_add(1, Ordering::Relaxed);
        Ok(wanted)
    }

    fn order(&self) -> Option<ReadOrder> {
        self.0.borrow().order
    }

    fn allows_slices(&self) -> bool {
        // A summary covers whole stripes. Whether there is one depends only on the plan.
        self.0.borrow().summary.is_none()
    }

    fn wants_slice(&mut self, store: &Store, stripe: &OpenStripe) -> Result<bool, OrochiError> {
        let mut filter = self.0.borrow_mut();
        filter.ahead.clear();
        Ok(filter.can_pass(store, stripe)? && all_can_have(filter.all(), store, stripe)?)
    }

    fn narrow_vectors(
        &mut self,
        store: &Store,
        stripe: &OpenStripe,
        vectors: &mut Vec<u32>,
    ) -> Result<(), OrochiError> {
        let mut filter = self.0.borrow_mut();
        filter.narrow_vectors(store, stripe, vectors)?;
        filter.has_new_conditions = false;
        if let Some(order) = filter.order {
            order.sort_vectors(store, stripe, vectors)?;
        }
        filter.ahead.extend(vectors.iter().map(|vector| *vector as usize));
        Ok(())
    }

    fn predict(&self, store: &Store, stripe: &OpenStripe) -> Result<Vec<u32>, OrochiError> {
        let filter = self.0.borrow();
        stripe.charge_to(&filter.usage);
        let may_be_summarized = filter.summary.is_some() && filter.all().next().is_none() && !stripe.has_deleted();
        let mut vectors = Vec::new();
        if !may_be_summarized && filter.can_pass(store, stripe)? && all_can_have(filter.all(), store, stripe)? {
            vectors.extend(0..stripe.footer().vector_count() as u32);
            filter.narrow_vectors(store, stripe, &mut vectors)?;
        }
        Ok(vectors)
    }

    fn note_vectors(&mut self, read: u64, skipped: u64) {
        let filter = self.0.borrow();
        filter.counts().vectors_read.fetch_add(read, Ordering::Relaxed);
        filter.counts().vectors_skipped.fetch_add(skipped, Ordering::Relaxed);
    }

    fn note_blocks(&mut self, from_stripes: u64, from_heap: u64) {
        let filter = self.0.borrow();
        filter.counts().blocks_from_stripes.fetch_add(from_stripes, Ordering::Relaxed);
        filter.counts().blocks_from_heap.fetch_add(from_heap, Ordering::Relaxed);
    }

    fn narrow(&mut self, store: &Store, reader: &mut RowReader, rows: &mut Selection) -> Result<bool, OrochiError> {
        let vector = self.0.borrow_mut().ahead.pop_front();
        let mut filter = self.0.borrow_mut();
        let mut decided = std::mem::take(&mut filter.decided);
        decided.clear();
        let counts = filter.counts();
        // Bounds may have been set since the stripe was opened.
        if !filter.bounds.is_empty() && !all_can_pass(filter.bounds(), store, reader.stripe(), vector)?
            || filter.has_new_conditions && !all_can_pass(&filter.conditions, store, reader.stripe(), vector)?
            || !filter.may_change_extremes(store, reader.stripe(), vector)?
        {
            counts.vectors_read.fetch_sub(1, Ordering::Relaxed);
            counts.vectors_skipped.fetch_add(1, Ordering::Relaxed);
            *rows = Selection::none();
            return Ok(true);
        }
        let before = rows.count();
        for (number, condition) in filter.conditions.iter().enumerate() {
            let left = filter.defers_conditions || filter.is_left(Some(number));
            decided.push(
                condition.holds_throughout(store, reader)?
                    || (!left && condition.narrow(store, reader, rows)? && condition.exact),
            );
        }
        for bound in filter.bounds() {
            bound.narrow(store, reader, rows)?;
        }
        // The counter is shared with the other processes.
        if let skipped @ 1.. = before - rows.count() {
            counts.rows_skipped.fetch_add(skipped as u64, Ordering::Relaxed);
        }
        if let Some(prefilter) = &mut filter.prefilter {
            prefilter.narrow(store, reader, &decided, rows)?;
        }
        let all = decided.iter().all(|decided| *decided);
        filter.decided = decided;
        Ok(all)
    }

    fn column_tests(&self) -> Vec<ColumnTests> {
        let mut columns: Vec<ColumnTests> = Vec::new();
        for Condition { column, field, order, test, .. } in &self.0.borrow().conditions {
            if field.is_some() || !test.needs_order() || !order.is_exact() || *order == Order::None {
                continue;
            }
            match columns.iter_mut().find(|known| known.column == *column && known.order == *order) {
                Some(known) => known.tests.push(test.clone()),
                None => columns.push(ColumnTests { column: *column, order: *order, tests: vec![test.clone()] }),
            }
        }
        columns
    }

    fn columns(&self) -> Option<Rc<[bool]>> {
        Some(self.0.borrow().columns.clone())
    }

    fn fields(&self) -> Option<Rc<[JsonField]>> {
        self.0.borrow().fields.clone()
    }
}
