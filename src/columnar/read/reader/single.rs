//! Single-row reads from the shared cache.

use super::RowReader;
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::store::{Store, slot};
use crate::columnar::stripe::{CachePolicy, shared_cache};
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Datum};
use orochi_encoding::Position;

impl RowReader {
    /// Like [`Self::fill`], for a point lookup. Values point into the reader until the next row.
    pub fn fill_single(&mut self, store: &Store, at: Position, slot: ColumnarSlot) -> Result<(), OrochiError> {
        if !(self.loaded && self.vector == Some(at.vector)) {
            if self.fill_shared(at, slot).is_some() {
                counters::add(Counter::SharedCacheHits, 1);
                return Ok(());
            }
            counters::add(Counter::SharedCacheMisses, (shared_cache::AREA.part_len() > 0).into());
        }
        let keep = std::mem::replace(&mut self.keep, CachePolicy::Shared);
        let filled = self.fill(store, at, slot);
        self.keep = keep;
        filled
    }

    /// `None` if a wanted column is not cached. The slot must then be filled again.
    fn fill_shared(&mut self, at: Position, slot: ColumnarSlot) -> Option<()> {
        let slot = slot.slot();
        slot::begin_virtual(slot);
        self.prepared = None;
        self.copies.clear();
        let desc = slot.descriptor();
        for (column, attribute) in desc.attributes().iter().enumerate() {
            let datum = match () {
                () if attribute.attisdropped || !self.wants(column) => None,
                () if column >= usize::from(self.stripe.meta.column_count) => desc.missing_value(column),
                () => self.shared_value(at, column, attribute)?,
            };
            // SAFETY: the column is one of the slot's, and `shared_value` has checked the stored type.
            unsafe { slot.set(column, datum) };
        }
        // SAFETY: the loop has set every column since `begin_virtual`.
        unsafe { slot::end_virtual(slot) };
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

/// PostgreSQL expects short integers to be sign-extended.
fn word(bytes: &[u8]) -> Option<Datum> {
    let value = match bytes.len() {
        1 => i64::from(i8::from_le_bytes(*bytes.first_chunk()?)),
        2 => i64::from(i16::from_le_bytes(*bytes.first_chunk()?)),
        4 => i64::from(i32::from_le_bytes(*bytes.first_chunk()?)),
        _ => i64::from_le_bytes(*bytes.first_chunk()?),
    };
    Some(Datum::from(value))
}
