//! Filling slots from stripe rows.

mod access;
mod current_vectors;
mod single;
mod subcolumns;

use crate::columnar::store::Store;
use crate::columnar::store::slot::{self, ColumnarSlot, SystemColumns};
use crate::columnar::stripe::column_scan::ColumnScan;
use crate::columnar::stripe::{CachePolicy, OpenStripe, cold, columns};
use crate::pg::error::OrochiError;
use crate::pg::executor::{Descriptor, Slot};
use crate::pg::pg_sys;
use crate::pg::pg_sys::Datum;
use crate::pg::transaction::ids::{Cid, Xid};
use access::{Access, spare};
use current_vectors::CurrentVectors;
use orochi_encoding::json::KeyPath;
use orochi_encoding::{MAX_VECTOR_ROWS, Order, Position, Selection, Test, Vector};
use single::SingleRow;
use std::rc::Rc;
pub use subcolumns::{Detail, JsonField};

/// From this many selected rows on, all datums of a vector are computed at once.
const WHOLE_VECTOR_ROWS: usize = 128;
/// After this many lookups in one vector, more are expected.
const WHOLE_VECTOR_LOOKUPS: usize = 32;

/// Reads rows of one stripe, vector by vector, and holds on to the vectors that the slot points into.
pub struct RowReader {
    stripe: Rc<OpenStripe>,
    /// Columns that each row fills, and how.
    columns: Vec<(usize, Access)>,
    /// The columns that the query does not read: NULL in all rows.
    unwanted: Vec<usize>,
    /// Spare vectors, whose memory is reused.
    recycled: CurrentVectors,
    /// The slot in which the unwanted columns are already NULL.
    prepared: Option<Slot>,
    /// The vector that is read.
    vector: Option<u32>,
    /// The rows that will be requested.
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
    fields: Option<Rc<[JsonField]>>,
    keep: CachePolicy,
    /// Whether its scan prefetches cold vectors.
    pub is_prefetched: bool,
    single: SingleRow,
    /// Collects read errors, if unreadable values become NULL.
    damage: Option<Vec<OrochiError>>,
}

impl RowReader {
    /// A reader of all columns that goes through the cache.
    pub fn new(stripe: Rc<OpenStripe>) -> Self {
        Self { keep: CachePolicy::InSession, ..Self::for_scan(stripe, None) }
    }

    /// A reader of the wanted columns (all if `None`) that bypasses the cache.
    pub fn for_scan(stripe: Rc<OpenStripe>, wanted: Option<Rc<[bool]>>) -> Self {
        Self {
            stripe,
            columns: Vec::new(),
            unwanted: Vec::new(),
            recycled: CurrentVectors::default(),
            prepared: None,
            vector: None,
            selected: Selection::first(0),
            loaded: false,
            filled: 0,
            narrowed: CurrentVectors::default(),
            scans: Vec::new(),
            wanted,
            fields: None,
            keep: CachePolicy::Bypass,
            is_prefetched: false,
            single: SingleRow::default(),
            damage: None,
        }
    }

    /// Reads only the wanted columns (all if `None`) from now on, into slots that others may have filled in the meantime.
    pub fn want(&mut self, wanted: Option<Rc<[bool]>>) {
        self.prepared = None;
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

    /// Goes through the session's cache from now on.
    pub fn use_cache(&mut self) {
        self.keep = CachePolicy::InSession;
    }

    /// Returns NULL for unreadable columns from now on, and collects the errors.
    pub fn leniently(mut self) -> Self {
        self.damage = Some(Vec::new());
        self
    }

    /// The errors since the previous call.
    pub fn take_damage(&mut self) -> Vec<OrochiError> {
        self.damage.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub fn stripe(&self) -> &Rc<OpenStripe> {
        &self.stripe
    }

    /// The number of the open vector.
    pub fn vector(&self) -> Option<u32> {
        self.vector
    }

    /// Transaction fields of the stripe's rows.
    pub fn system(&self) -> SystemColumns {
        SystemColumns { xmin: self.stripe.xmin, xmax: Xid::INVALID, cid: Cid::FIRST }
    }

    fn wants(&self, column: usize) -> bool {
        self.wanted.as_ref().is_none_or(|wanted| wanted.get(column).copied().unwrap_or(true))
    }

    /// Columns and subcolumns that are decoded and that the stripe has.
    pub fn wanted_columns(&self, store: &Store) -> Vec<usize> {
        let attributes = store.table().descriptor().attributes();
        let exists = |column: &usize| attributes.get(*column).is_some_and(|attribute| !attribute.attisdropped);
        let (footer, columns) = (self.stripe.footer(), 0..usize::from(self.stripe.meta.column_count));
        let mut wanted = Vec::from_iter(columns.filter(|column| self.wants(*column)).filter(exists));
        let shredded = wanted.iter().filter(|column| footer.is_shredded(**column));
        wanted.extend(Vec::from_iter(shredded.flat_map(|column| self.wanted_subcolumns(*column))));
        wanted
    }

    /// Moves to a vector, and selects all its rows.
    pub fn open_vector(&mut self, vector: u32) {
        if self.vector != Some(vector) {
            self.vector = Some(vector);
            self.selected = Selection::first(MAX_VECTOR_ROWS);
            self.loaded = false;
            self.narrowed.move_unused(&mut self.recycled);
        }
    }

    /// A decoded column of the vector, with numerics still as integers. `None` if the stripe lacks the column.
    pub fn column(&mut self, store: &Store, column: usize) -> Result<Option<Rc<Vector>>, OrochiError> {
        let Some(vector) = self.vector.filter(|_| column < usize::from(self.stripe.meta.column_count)) else {
            return Ok(None);
        };
        if let Some(attribute) = store.table().descriptor().attributes().get(column) {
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
        let found = if self.keep == CachePolicy::Bypass && self.stripe.meta.cold.is_none() {
            self.scans.resize_with(self.scans.len().max(column + 1), ColumnScan::default);
            self.scans[column].vector(store, &self.stripe, column, vector, recycled)?
        } else {
            self.stripe.vector(store, column, vector as usize, self.keep, recycled)?
        };
        self.narrowed.put(column, found.clone());
        Ok(found)
    }

    /// Restricts the rows that will be requested.
    pub fn select(&mut self, rows: Selection) {
        self.selected = rows;
        self.loaded = false;
    }

    /// Deselects the rows whose value fails a test. `order` is that of the test's keys. False if the column cannot be tested.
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
        // A type change without a rewrite may have changed the order.
        if test.needs_order() && entry.column_type.order != order {
            return Ok(false);
        }
        if rows.count() == 0 {
            return Ok(true);
        }
        // Documents are only tested for NULL.
        let column =
            if self.stripe.footer().is_shredded(column) { self.stripe.footer().residual(column) } else { column };
        self.decoded(store, column, vector)?.narrow(order, test, rows);
        Ok(true)
    }

    /// Decodes the wanted columns of the vector.
    fn load(&mut self, store: &Store, desc: Descriptor, vector: u32) -> Result<(), OrochiError> {
        (self.loaded, self.filled) = (false, 0);
        self.prepared = None;
        let attributes = desc.attributes();
        let stored = usize::from(self.stripe.meta.column_count);
        for (column, access) in self.columns.drain(..) {
            if let Some(vector) = spare(access) {
                self.recycled.put_unused(column, vector);
            }
        }
        self.unwanted.clear();
        if self.stripe.meta.cold.is_some() && !self.is_prefetched {
            let mut columns = self.wanted_columns(store);
            columns.retain(|column| {
                self.keep == CachePolicy::Bypass || !self.stripe.is_decoded(self.stripe.footer().owner(*column), vector)
            });
            cold::prefetch_columns(store, &self.stripe, &columns, vector as usize);
        }
        // A reader that uses the cache may need only one row.
        let many = self.keep == CachePolicy::Bypass && self.selected.count() >= WHOLE_VECTOR_ROWS;
        for (column, attribute) in attributes.iter().enumerate() {
            let access = match () {
                () if attribute.attisdropped => Access::Null,
                () if !self.wants(column) => {
                    self.unwanted.push(column);
                    continue;
                }
                () if column >= stored => desc.missing_value(column).map_or(Access::Null, Access::Same),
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
        if self.stripe.footer().is_shredded(column)
            && self.narrowed.get(column).is_none()
            && let Some(fields) = self.fields_of(column)
        {
            let rows = self.selected;
            return self.assemble(store, column, &fields, &KeyPath::default(), &rows);
        }
        // Decimals cannot be finished while an expression still refers to their vector.
        let found =
            match self.narrowed.take(column).filter(|found| found.decimals().is_none() || Rc::strong_count(found) == 1)
            {
                Some(found) => found,
                None => {
                    let recycled = self.recycled.take(column);
                    self.stripe.vector(store, column, vector as usize, self.keep, recycled)?
                }
            };
        self.stripe.finish(store, column, found, &self.selected)
    }

    fn check_type(
        &self,
        store: &Store,
        column: usize,
        attribute: &pg_sys::FormData_pg_attribute,
    ) -> Result<(), OrochiError> {
        let found = self.stripe.footer().columns().get(column).map(|entry| entry.column_type.physical);
        if found == Some(columns::column_type(attribute).physical) {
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
    pub fn fill(&mut self, store: &Store, at: Position, slot: ColumnarSlot) -> Result<(), OrochiError> {
        // During a rewrite by ALTER TABLE, only the slot still has the old row type.
        let desc = slot.slot().descriptor();
        self.open_vector(at.vector);
        if !self.loaded {
            self.load(store, desc, at.vector)?;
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
        self.fill_loaded(at.index.into(), slot);
        Ok(())
    }

    /// The value of a wanted column in the row at `at`, `None` for NULL. It points into the reader until the next vector is loaded.
    pub fn value(&mut self, store: &Store, at: Position, column: usize) -> Result<Option<Datum>, OrochiError> {
        self.open_vector(at.vector);
        if !self.loaded {
            self.load(store, store.table().descriptor(), at.vector)?;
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
    #[inline]
    pub fn fill_loaded(&mut self, row: usize, slot: ColumnarSlot) {
        let slot = slot.slot();
        slot::begin_virtual(slot);
        let (out, nulls) = (slot.tts_values, slot.tts_isnull);
        // SAFETY: `load` has put each column of the table's row type into one of the two lists, and checked its stored type.
        unsafe {
            if self.prepared != Some(slot) {
                for column in &self.unwanted {
                    *nulls.add(*column) = true;
                    *out.add(*column) = Datum::null();
                }
                self.prepared = Some(slot);
            }
            for (column, access) in &self.columns {
                let datum = access.datum(row);
                *nulls.add(*column) = datum.is_none();
                *out.add(*column) = datum.unwrap_or(Datum::null());
            }
            slot::end_virtual(slot);
        }
    }

    /// Projects a row of the decoded vector into a slot. `targets` maps table columns to result columns. Raises nothing.
    ///
    /// # Safety
    /// `slot` must be virtual, and `targets` must map a wanted column of the same type to each of its columns, and to no other index.
    #[inline]
    pub unsafe fn project(&self, row: usize, slot: Slot, targets: &[Option<u16>]) {
        // SAFETY: every target is a column of the slot with the value's type, and every column is a target.
        unsafe {
            slot::begin_virtual(slot);
            let (out, nulls) = (slot.tts_values, slot.tts_isnull);
            for (column, access) in &self.columns {
                if let Some(Some(place)) = targets.get(*column) {
                    let datum = access.datum(row);
                    *nulls.add(usize::from(*place)) = datum.is_none();
                    *out.add(usize::from(*place)) = datum.unwrap_or(Datum::null());
                }
            }
            slot::end_virtual(slot);
        }
    }
}
