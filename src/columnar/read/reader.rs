//! Filling slots from stripe rows.

mod access;
mod current_vectors;
mod single;

use crate::columnar::store::Store;
use crate::columnar::store::slot::{self, System};
use crate::columnar::stripe::column_scan::ColumnScan;
use crate::columnar::stripe::{CachePolicy, OpenStripe, columns, far};
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::pg_sys;
use access::{Access, spare};
use current_vectors::CurrentVectors;
use orochi_encoding::{MAX_VECTOR_ROWS, Order, Position, Selection, Test, Vector};
use std::rc::Rc;

/// So many rows are worth looking at all of a vector.
const WHOLE_VECTOR_ROWS: usize = 128;
/// Who has looked up so many rows of a vector is taken to want many.
const WHOLE_VECTOR_LOOKUPS: usize = 32;

/// Reads rows of one stripe, vector by vector, and holds on to the vectors that the slot points into.
pub struct RowReader {
    stripe: Rc<OpenStripe>,
    /// Columns that each row fills, and how.
    columns: Vec<(usize, Access)>,
    /// The other columns, which nobody asks for: NULL in all rows.
    unwanted: Vec<usize>,
    /// Vectors whose memory the next ones get.
    recycled: CurrentVectors,
    /// The slot in which these are NULL already.
    prepared: *mut pg_sys::TupleTableSlot,
    /// The vector that is read.
    vector: Option<u32>,
    /// The rows of it that will be asked for.
    selected: Selection,
    /// Whether its wanted columns are decoded.
    loaded: bool,
    /// Rows that have been looked up since.
    filled: usize,
    /// Columns that [`Self::narrow`] has decoded already.
    narrowed: CurrentVectors,
    /// By column, for batches and predicates.
    scans: Vec<ColumnScan>,
    wanted: Option<Rc<[bool]>>,
    keep: CachePolicy,
    /// Whether its scan prefetches cold vectors.
    pub is_prefetched: bool,
    /// Values of a single row.
    copies: Vec<Vec<u64>>,
    /// What could not be read, if that is to be taken for NULL.
    damage: Option<Vec<OrochiError>>,
}

impl RowReader {
    /// A reader of all columns that goes through the cache.
    pub fn new(stripe: Rc<OpenStripe>) -> Self {
        Self { keep: CachePolicy::InSession, ..Self::for_scan(stripe, None) }
    }

    /// A reader for a scan, of the wanted columns (all if `None`), past the cache.
    pub fn for_scan(stripe: Rc<OpenStripe>, wanted: Option<Rc<[bool]>>) -> Self {
        Self {
            stripe,
            columns: Vec::new(),
            unwanted: Vec::new(),
            recycled: CurrentVectors::default(),
            prepared: std::ptr::null_mut(),
            vector: None,
            selected: Selection::first(0),
            loaded: false,
            filled: 0,
            narrowed: CurrentVectors::default(),
            scans: Vec::new(),
            wanted,
            keep: CachePolicy::Bypass,
            is_prefetched: false,
            copies: Vec::new(),
            damage: None,
        }
    }

    /// Reads only the wanted columns (all if `None`) from now on, into slots that others may have filled in the meantime.
    pub fn want(&mut self, wanted: Option<Rc<[bool]>>) {
        self.prepared = std::ptr::null_mut();
        let same = match (&self.wanted, &wanted) {
            (None, None) => true,
            (Some(old), Some(new)) => Rc::ptr_eq(old, new),
            _ => false,
        };
        if !same {
            self.wanted = wanted;
            self.loaded = false;
        }
    }

    /// Takes columns of a vector that cannot be read for NULL from now on, and remembers them.
    pub fn leniently(mut self) -> Self {
        self.damage = Some(Vec::new());
        self
    }

    /// What could not be read since this was asked last.
    pub fn take_damage(&mut self) -> Vec<OrochiError> {
        self.damage.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// The stripe.
    pub fn stripe(&self) -> &Rc<OpenStripe> {
        &self.stripe
    }

    /// The number of the open vector.
    pub fn vector(&self) -> Option<u32> {
        self.vector
    }

    /// Transaction fields of the stripe's rows.
    pub fn system(&self) -> System {
        System { xmin: self.stripe.xmin, xmax: pg_sys::InvalidTransactionId, cid: 0 }
    }

    fn wants(&self, column: usize) -> bool {
        self.wanted.as_ref().is_none_or(|wanted| wanted.get(column).copied().unwrap_or(true))
    }

    /// Columns that are decoded and that the stripe has.
    pub fn wanted_columns(&self, store: &Store) -> Vec<usize> {
        // SAFETY: the descriptor is valid while the table is open.
        let attributes = unsafe { values::attributes(store.table().desc()) };
        let exists = |column: &usize| attributes.get(*column).is_some_and(|attribute| !attribute.attisdropped);
        (0..usize::from(self.stripe.meta.column_count)).filter(|column| self.wants(*column)).filter(exists).collect()
    }

    /// Turns to a vector, all rows of which may be asked for.
    pub fn open_vector(&mut self, vector: u32) {
        if self.vector != Some(vector) {
            self.vector = Some(vector);
            self.selected = Selection::first(MAX_VECTOR_ROWS);
            self.loaded = false;
            self.narrowed.move_unused(&mut self.recycled);
        }
    }

    /// A column of the vector as it was decoded: numerics are still to be made of their integers. `None` if the stripe does not have the column.
    pub fn column(&mut self, store: &Store, column: usize) -> Result<Option<Rc<Vector>>, OrochiError> {
        let Some(vector) = self.vector.filter(|_| column < usize::from(self.stripe.meta.column_count)) else {
            return Ok(None);
        };
        // SAFETY: the descriptor is valid while the table is open.
        if let Some(attribute) = unsafe { values::attributes(store.table().desc()) }.get(column) {
            self.check_type(store, column, attribute)?;
        }
        self.decoded(store, column, vector).map(Some)
    }

    /// A column of the vector, decoded once.
    fn decoded(&mut self, store: &Store, column: usize, vector: u32) -> Result<Rc<Vector>, OrochiError> {
        if let Some(found) = self.narrowed.get(column) {
            return Ok(found.clone());
        }
        let recycled = self.recycled.take(column);
        let found = if self.keep == CachePolicy::Bypass && self.stripe.meta.far.is_none() {
            self.scans.resize_with(self.scans.len().max(column + 1), ColumnScan::default);
            self.scans[column].vector(store, &self.stripe, column, vector, recycled)?
        } else {
            self.stripe.vector(store, column, vector as usize, self.keep, recycled, None)?
        };
        self.narrowed.put(column, found.clone());
        Ok(found)
    }

    /// Restricts the rows of the vector that will be asked for.
    pub fn select(&mut self, rows: Selection) {
        self.selected = rows;
        self.loaded = false;
    }

    /// Takes out of `rows` those of the vector whose value of a column cannot pass a test. `order` is that of the test's keys. False if nothing
    /// could be said of the column.
    pub fn narrow(
        &mut self,
        store: &Store,
        column: usize,
        order: Order,
        test: &Test,
        rows: &mut Selection,
    ) -> Result<bool, OrochiError> {
        let (Some(vector), Some(entry)) = (self.vector, self.stripe.footer().columns().get(column)) else {
            return Ok(false);
        };
        // A type change that left the table as it was may have changed the order.
        if test.needs_order() && entry.column_type.order != order {
            return Ok(false);
        }
        if rows.count() == 0 {
            return Ok(true);
        }
        self.decoded(store, column, vector)?.narrow(order, test, rows);
        Ok(true)
    }

    /// Decodes the wanted columns of the vector.
    ///
    /// # Safety
    /// `desc` must be valid.
    unsafe fn load(&mut self, store: &Store, desc: pg_sys::TupleDesc, vector: u32) -> Result<(), OrochiError> {
        (self.loaded, self.filled) = (false, 0);
        self.prepared = std::ptr::null_mut();
        // SAFETY: the caller's promise.
        let attributes = unsafe { values::attributes(desc) };
        let stored = usize::from(self.stripe.meta.column_count);
        for (column, access) in self.columns.drain(..) {
            if let Some(vector) = spare(access) {
                self.recycled.put_unused(column, vector);
            }
        }
        self.unwanted.clear();
        if self.stripe.meta.far.is_some() && !self.is_prefetched {
            let mut columns = self.wanted_columns(store);
            columns.retain(|column| self.keep == CachePolicy::Bypass || !self.stripe.is_decoded(*column, vector));
            far::prefetch_columns(store, &self.stripe, &columns, vector as usize);
        }
        // Who goes through the cache may want a single row.
        let many = self.keep == CachePolicy::Bypass && self.selected.count() >= WHOLE_VECTOR_ROWS;
        for (column, attribute) in attributes.iter().enumerate() {
            let access = match () {
                () if attribute.attisdropped => Access::Null,
                () if !self.wants(column) => {
                    self.unwanted.push(column);
                    continue;
                }
                () if column >= stored => values::missing_value(desc, column).map_or(Access::Null, Access::Same),
                () => match (self.read(store, column, attribute, vector), &mut self.damage) {
                    (Ok(found), _) if attribute.attbyval => Access::Word(found),
                    (Ok(found), _) => Access::Pointer(found),
                    (Err(error), Some(damage)) => {
                        damage.push(error);
                        Access::Null
                    }
                    (Err(error), None) => return Err(error),
                },
            };
            self.columns.push((column, if many { access.ready() } else { access }));
        }
        self.loaded = true;
        Ok(())
    }

    /// A column of the vector, with the selected rows' values ready.
    fn read(
        &mut self,
        store: &Store,
        column: usize,
        attribute: &pg_sys::FormData_pg_attribute,
        vector: u32,
    ) -> Result<Rc<Vector>, OrochiError> {
        self.check_type(store, column, attribute)?;
        // Decimals cannot be finished while an expression still refers to their vector.
        let found =
            match self.narrowed.take(column).filter(|found| found.decimals().is_none() || Rc::strong_count(found) == 1)
            {
                Some(found) => found,
                None => {
                    let recycled = self.recycled.take(column);
                    self.stripe.vector(store, column, vector as usize, self.keep, recycled, None)?
                }
            };
        self.stripe.finish(store, column, found, &self.selected)
    }

    fn has_type(&self, column: usize, attribute: &pg_sys::FormData_pg_attribute) -> bool {
        let found = self.stripe.footer().columns().get(column).map(|c| c.column_type.physical);
        found == Some(columns::column_type(attribute).physical)
    }

    fn check_type(
        &self,
        store: &Store,
        column: usize,
        attribute: &pg_sys::FormData_pg_attribute,
    ) -> Result<(), OrochiError> {
        if self.has_type(column, attribute) {
            return Ok(());
        }
        Err(OrochiError::Corrupted {
            relation: store.table().name(),
            what: format!(
                "stripe {}, column \"{}\": stored type does not match the column type",
                self.stripe.meta.stripe_id,
                store.column_name(column)
            ),
        })
    }

    /// Fills a slot with the row at `at`. Values point into the reader until the next vector is loaded.
    ///
    /// # Safety
    /// `slot` must be a slot of the table's row type.
    pub unsafe fn fill(
        &mut self,
        store: &Store,
        at: Position,
        slot: *mut pg_sys::TupleTableSlot,
    ) -> Result<(), OrochiError> {
        // While ALTER TABLE rewrites a table its rows are read as they were, and only the slot knows how.
        // SAFETY: the caller's promise.
        let desc = unsafe { (*slot).tts_tupleDescriptor };
        // SAFETY: the slot keeps its descriptor.
        unsafe {
            self.open_vector(at.vector);
            if !self.loaded {
                self.load(store, desc, at.vector)?;
            }
        }
        self.filled += 1;
        if self.keep != CachePolicy::Bypass
            && self.filled == WHOLE_VECTOR_LOOKUPS
            && self.selected.count() >= WHOLE_VECTOR_ROWS
        {
            for (_, access) in &mut self.columns {
                *access = std::mem::replace(access, Access::Null).ready();
            }
        }
        // SAFETY: the caller's promise.
        unsafe { self.fill_loaded(at.index.into(), slot) };
        Ok(())
    }

    /// The value of a wanted column in the row at `at`, `None` for NULL. It points into the reader until the next vector is loaded.
    pub fn value(&mut self, store: &Store, at: Position, column: usize) -> Result<Option<pg_sys::Datum>, OrochiError> {
        self.open_vector(at.vector);
        if !self.loaded {
            // SAFETY: the descriptor is valid while the table is open.
            unsafe { self.load(store, store.table().desc(), at.vector)? };
        }
        let found = self.columns.iter().find(|(number, _)| *number == column);
        Ok(found.and_then(|(_, access)| access.datum(at.index.into())))
    }

    /// Whether the wanted columns of the vector are decoded.
    #[inline]
    pub fn is_loaded(&self) -> bool {
        self.loaded
    }

    /// Fills a slot with a row of the vector, whose wanted columns are decoded. Calls nothing that can fail.
    ///
    /// # Safety
    /// As for [`Self::fill`].
    #[inline]
    pub unsafe fn fill_loaded(&mut self, row: usize, slot: *mut pg_sys::TupleTableSlot) {
        // SAFETY: the slot has room for as many values as its descriptor has attributes.
        unsafe {
            slot::begin_virtual(slot);
            let (out, nulls) = ((*slot).tts_values, (*slot).tts_isnull);
            if self.prepared != slot {
                for column in &self.unwanted {
                    *nulls.add(*column) = true;
                    *out.add(*column) = pg_sys::Datum::from(0usize);
                }
                self.prepared = slot;
            }
            for (column, access) in &self.columns {
                let datum = access.datum(row);
                *nulls.add(*column) = datum.is_none();
                *out.add(*column) = datum.unwrap_or(pg_sys::Datum::from(0usize));
            }
            slot::end_virtual(slot, (*(*slot).tts_tupleDescriptor).natts);
        }
    }

    /// Puts a row of the vector, whose wanted columns are decoded, into a result: `places` has for each column its place there, if it has
    /// one. Calls nothing that can fail.
    ///
    /// # Safety
    /// `slot` must be a virtual slot with as many columns as there are places, all of them among the wanted ones.
    #[inline]
    pub unsafe fn project(&self, row: usize, slot: *mut pg_sys::TupleTableSlot, places: &[Option<u16>]) {
        // SAFETY: the caller's promise.
        unsafe {
            slot::begin_virtual(slot);
            let (out, nulls) = ((*slot).tts_values, (*slot).tts_isnull);
            for (column, access) in &self.columns {
                if let Some(Some(place)) = places.get(*column) {
                    let datum = access.datum(row);
                    *nulls.add(usize::from(*place)) = datum.is_none();
                    *out.add(usize::from(*place)) = datum.unwrap_or(pg_sys::Datum::from(0usize));
                }
            }
            slot::end_virtual(slot, (*(*slot).tts_tupleDescriptor).natts);
        }
    }
}
