//! Single-row reads from the shared cache.

use super::RowReader;
use crate::columnar::store::{Store, slot};
use crate::columnar::stripe::{CachePolicy, shared_cache};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::pg_sys::{self, Datum};
use orochi_encoding::Position;

impl RowReader {
    /// As [`Self::fill`], for who may want no other row of the vector. Values point into the reader until the next row.
    ///
    /// # Safety
    /// `slot` must be a slot of the table's row type.
    pub unsafe fn fill_single(
        &mut self,
        store: &Store,
        at: Position,
        slot: *mut pg_sys::TupleTableSlot,
    ) -> Result<(), OrochiError> {
        if !(self.loaded && self.vector == Some(at.vector)) {
            // SAFETY: the caller's promise.
            if unsafe { self.fill_shared(at, slot) }.is_some() {
                counters::add(Counter::SharedCacheHits, 1);
                return Ok(());
            }
            counters::add(Counter::SharedCacheMisses, (shared_cache::AREA.part_len() > 0).into());
        }
        let keep = std::mem::replace(&mut self.keep, CachePolicy::Shared);
        // SAFETY: the caller's promise.
        let filled = unsafe { self.fill(store, at, slot) };
        self.keep = keep;
        filled
    }

    /// `None` if a wanted column is not in the cache; the slot has to be filled anew then.
    ///
    /// # Safety
    /// As for [`Self::fill_single`].
    unsafe fn fill_shared(&mut self, at: Position, slot: *mut pg_sys::TupleTableSlot) -> Option<()> {
        // SAFETY: the slot keeps its descriptor, and has room for as many values as that has attributes.
        unsafe {
            slot::begin_virtual(slot);
            self.prepared = std::ptr::null_mut();
            self.copies.clear();
            let desc = (*slot).tts_tupleDescriptor;
            for (column, attribute) in values::attributes(desc).iter().enumerate() {
                let datum = match () {
                    () if attribute.attisdropped || !self.wants(column) => None,
                    () if column >= usize::from(self.stripe.meta.column_count) => values::missing_value(desc, column),
                    () => self.shared_value(at, column, attribute)?,
                };
                *(*slot).tts_isnull.add(column) = datum.is_none();
                *(*slot).tts_values.add(column) = datum.unwrap_or(Datum::from(0usize));
            }
            slot::end_virtual(slot, (*desc).natts);
        }
        Some(())
    }

    /// A value, `Some(None)` for NULL, if it is in the cache. It may point into the reader.
    pub fn shared_value(
        &mut self,
        at: Position,
        column: usize,
        attribute: &pg_sys::FormData_pg_attribute,
    ) -> Option<Option<Datum>> {
        self.has_type(column, attribute).then_some(())?;
        shared_cache::value(&self.stripe, column, at, |value| match value {
            None => Some(None),
            Some(bytes) if attribute.attbyval => word(bytes).map(Some),
            Some(bytes) => {
                let mut copy = Vec::new();
                copy.try_reserve_exact(bytes.len().div_ceil(8)).ok()?;
                copy.resize(bytes.len().div_ceil(8), 0u64);
                bytemuck::cast_slice_mut(&mut copy)[..bytes.len()].copy_from_slice(bytes);
                self.copies.push(copy);
                self.copies.last().map(|copy| Some(Datum::from(copy.as_ptr())))
            }
        })
    }
}

/// PostgreSQL expects short words to be extended by their sign.
fn word(bytes: &[u8]) -> Option<Datum> {
    let value = match bytes.len() {
        1 => i64::from(i8::from_le_bytes(*bytes.first_chunk()?)),
        2 => i64::from(i16::from_le_bytes(*bytes.first_chunk()?)),
        4 => i64::from(i32::from_le_bytes(*bytes.first_chunk()?)),
        _ => i64::from_le_bytes(*bytes.first_chunk()?),
    };
    Some(Datum::from(value))
}
