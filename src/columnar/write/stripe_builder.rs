//! Feeds rows to the stripe writer, sorting them first if the table has a sort order.

use super::ordering;
use super::row_values::{Row, RowValues};
use crate::columnar::settings;
use crate::columnar::store::slot::TableSlot;
use crate::columnar::stripe::columns;
use crate::columnar::sys::memory_sort::MemorySorter;
use crate::columnar::sys::ranks::OutOfMemory;
use crate::columnar::write::options::Options;
use crate::pg::Rel;
use crate::pg::pg_sys::Datum;
use crate::pg::server::process::{yield_cpu, yield_cpu_at};
use orochi_encoding::{ColumnType, EncodingError, Finished, Limits, Result, StripeWriter};
use std::sync::OnceLock;

/// Tells whether all servers that may read this one's files know subcolumns. Set when the library is loaded.
pub static CAN_SHRED: OnceLock<fn() -> bool> = OnceLock::new();
/// The same for the encodings from which single strings and wide values can be read.
pub static CAN_SEEK: OnceLock<fn() -> bool> = OnceLock::new();

/// Collects rows of a table into a stripe.
pub struct StripeBuilder {
    writer: StripeWriter,
    values: RowValues,
    sorter: Option<MemorySorter>,
    limits: Limits,
}

impl StripeBuilder {
    /// A builder with the options that the table has now.
    pub fn new(table: Rel, options: &Options, limits: Limits) -> Result<Self> {
        let keys = ordering::sort_keys(table);
        let sorter = (!keys.is_empty()).then(|| MemorySorter::new(table, keys));
        Ok(Self { sorter, ..Self::in_order(table, options, limits)? })
    }

    /// A builder that stores rows in input order.
    pub fn in_order(table: Rel, options: &Options, limits: Limits) -> Result<Self> {
        let types = columns::column_types(table.descriptor());
        Self::with_types(table, &types, options, limits, &ordering::filtered(table), &shredded_columns(table))
    }

    /// A builder for some columns of a heap, in input order. The caller passes NULLs for the others, up to the last one in `is_stored`.
    pub fn for_columns(table: Rel, is_stored: &[bool], limits: Limits) -> Result<Self> {
        let types = &columns::column_types(table.descriptor())[..is_stored.len()];
        let mut shredded = shredded_columns(table);
        shredded.retain(|column| is_stored.get(*column) == Some(&true));
        Self::with_types(table, types, &Options::default(), limits, &[], &shredded)
    }

    fn with_types(
        table: Rel,
        types: &[ColumnType],
        options: &Options,
        limits: Limits,
        filtered: &[bool],
        shredded: &[usize],
    ) -> Result<Self> {
        let writer = StripeWriter::new(types, options.compression(), limits)?
            .with_filters(filtered)
            .with_subcolumns(shredded)
            .with_seekable_encodings(CAN_SEEK.get().is_some_and(|can_seek| can_seek()))
            .with_pauses(yield_cpu);
        let values = RowValues::new(table.descriptor(), types);
        Ok(Self { writer, values, sorter: None, limits })
    }

    /// Appends a row.
    pub fn push(&mut self, number: u64, slot: TableSlot) -> Result<()> {
        // SAFETY: a `TableSlot` holds a row of the table, and its values are copied before the slot can change.
        unsafe {
            match &mut self.sorter {
                Some(sorter) => sorter.put(number, slot.raw()).map_err(|OutOfMemory| out_of_memory(sorter)),
                None => {
                    let row = slot.slot().arrays(self.values.column_count());
                    write(&mut self.writer, &mut self.values, number, row)
                }
            }
        }
    }

    /// Appends up to `count` rows with consecutive numbers, and returns how many. A builder that sorts takes none.
    ///
    /// # Safety
    /// `values_of` must return at least `count` values of a column's type.
    pub unsafe fn push_columns<I: Iterator<Item = Option<Datum>>>(
        &mut self,
        first: u64,
        count: usize,
        values_of: impl Fn(usize) -> I,
    ) -> Result<usize> {
        if self.sorts() {
            return Ok(0);
        }
        let pushed = self.writer.push_columns(first, count, |column, sink| {
            // SAFETY: the values have the column's type, and the writer copies them before they are released.
            sink.extend(unsafe { self.values.convert_all(column, values_of(column)) })
        });
        self.values.release();
        pushed
    }

    /// Whether the builder sorts, so that the input order is irrelevant.
    pub fn sorts(&self) -> bool {
        self.sorter.is_some()
    }

    /// Rows so far.
    pub fn rows(&self) -> u32 {
        self.writer.rows() + self.sorter.as_ref().map_or(0, MemorySorter::rows)
    }

    /// Bytes of memory held.
    pub fn memory(&self) -> usize {
        self.writer.memory() + self.sorter.as_ref().map_or(0, MemorySorter::memory)
    }

    /// Whether it is time to finish the stripe.
    pub fn should_flush(&self, row_limit: u32) -> bool {
        self.rows() > 0 && (self.rows() >= row_limit || self.memory() >= self.limits.stripe_bytes)
    }

    /// Completes the stripe. Without rows it is an error.
    pub fn finish(self) -> Result<Built> {
        let Self { mut writer, mut values, sorter, .. } = self;
        let Some(sorter) = sorter else { return Ok(Built { finished: writer.finish()?, order: Vec::new() }) };
        let order = sorter.order().map_err(|OutOfMemory| out_of_memory(&sorter))?;
        for (written, place) in order.iter().enumerate() {
            yield_cpu_at(written);
            let (number, row) = sorter.row(*place);
            // SAFETY: the sorter keeps the values of whole rows of the table.
            unsafe { write(&mut writer, &mut values, number, row)? };
        }
        drop(sorter);
        Ok(Built { finished: writer.finish()?, order })
    }
}

/// The columns that may get subcolumns.
fn shredded_columns(table: Rel) -> Vec<usize> {
    let attributes = table.descriptor().attributes();
    let found = Vec::from_iter((0..attributes.len()).filter(|column| columns::is_jsonb(attributes[*column].atttypid)));
    let is_allowed = || settings::enable_json_subcolumns() && CAN_SHRED.get().is_some_and(|can_shred| can_shred());
    if found.is_empty() || is_allowed() { found } else { Vec::new() }
}

fn out_of_memory(sorter: &MemorySorter) -> EncodingError {
    EncodingError::OutOfMemory { bytes: sorter.memory() as u64 }
}

/// A complete stripe.
pub struct Built {
    pub finished: Finished,
    /// The input index of each row of the stripe; empty if rows were not sorted.
    order: Vec<u32>,
}

impl Built {
    /// The position in the stripe of each of the `count` input rows.
    pub fn ordinals(&self, count: usize) -> Vec<u32> {
        let mut ordinals: Vec<u32> = (0..count as u32).collect();
        for (came, place) in self.order.iter().zip(0..) {
            ordinals[*came as usize] = place;
        }
        ordinals
    }
}

/// # Safety
/// The values and NULL flags must be those of a row of the table.
unsafe fn write(writer: &mut StripeWriter, values: &mut RowValues, number: u64, row: Row<'_>) -> Result<()> {
    // SAFETY: `values` was created for the row's table, and the writer copies each value before it is released.
    let pushed = writer.push_row(number, |column| unsafe { values.get(row, column) });
    values.release();
    pushed
}
