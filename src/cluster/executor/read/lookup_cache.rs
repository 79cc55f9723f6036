//! Adaptive lookups. A nested loop that was planned for a few outer rows may get millions. Once its round trips have cost as much as
//! fetching the inner side would, the scan fetches that and answers further lookups from a hash table.

use super::fetch::Fetcher;
use super::rows::RowBuffer;
use crate::cluster::executor::remote_query::LookupKey;
use crate::cluster::metadata::map::ClusterMap;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::Slot;
use crate::pg::executor::stored_row::StoredRow;
use crate::pg::memory::{Context, ScratchContext, hash_mem_bytes};
use crate::pg::pg_sys::{self, Datum, Oid};
use std::collections::HashMap;

/// Bytes of the hash table for each row.
pub const ROW_OVERHEAD: usize = 80;

#[derive(Default)]
pub struct LookupCache {
    lookups: u64,
    /// By the hash of their keys. The scan's filter rechecks the join conditions.
    rows: Option<HashMap<u32, Vec<StoredRow>>>,
    memory: Option<Context>,
}

impl LookupCache {
    pub fn is_filled(&self) -> bool {
        self.rows.is_some()
    }

    /// Puts the candidates for the current outer row into an empty buffer. Returns false if the nodes have to be asked.
    ///
    /// # Safety
    /// `slot` must be the scan slot of the node that owns the fetcher and the buffer.
    pub unsafe fn serve(
        &mut self,
        fetcher: &mut Fetcher,
        map: &ClusterMap,
        buffer: &mut RowBuffer,
        slot: Slot,
    ) -> Result<bool, OrochiError> {
        let is_due = fetcher.query.bulk.as_ref().is_some_and(|bulk| self.lookups == bulk.after_lookups);
        let is_complete =
            is_due && fetcher.with_fallback(buffer, RowBuffer::clear, |fetcher, rows| fetcher.fetch_bulk(map, rows))?;
        let Some(bulk) = &fetcher.query.bulk else { return Ok(false) };
        if is_due {
            if is_complete {
                // SAFETY: the buffer has the rows of the query that these keys belong to.
                unsafe { self.fill(&bulk.keys, buffer, slot) };
            }
            buffer.clear();
        }
        self.lookups += 1;
        let Some(rows) = &self.rows else { return Ok(false) };
        // SAFETY: the planner has chosen each function for its parameter's type, and the tuples were copied from this slot.
        unsafe {
            let wanted = hash(&bulk.keys, |key| (key.parameter_hash, fetcher.parameter(key.parameter)));
            for row in wanted.and_then(|wanted| rows.get(&wanted)).into_iter().flatten() {
                buffer.add_scan_row(row.load(slot));
            }
        }
        Ok(true)
    }

    /// Leaves the cache empty if the rows need more memory than a hash join may use.
    ///
    /// # Safety
    /// As for [`Self::serve`].
    unsafe fn fill(&mut self, keys: &[LookupKey], buffer: &mut RowBuffer, slot: Slot) {
        let (mut rows, mut size) = (HashMap::<_, Vec<_>>::new(), 0);
        let (memory, limit) = (*self.memory.insert(slot.context().child(c"Orochi lookup cache")), hash_mem_bytes());
        // SAFETY: the slot has the buffer's descriptor, and each key column is hashed by its own function. The context is reset only
        // if the copies in it are discarded.
        unsafe {
            while size <= limit {
                check_for_interrupts();
                buffer.next(slot, Oid::INVALID, true);
                if slot.is_empty() {
                    self.rows = Some(rows);
                    return;
                }
                let _scratch = ScratchContext::enter();
                let Some(key) = hash(keys, |key| (key.column_hash, slot.value(key.column as usize - 1))) else {
                    continue;
                };
                let copy = StoredRow::copy(slot, memory);
                size += copy.bytes() + ROW_OVERHEAD;
                rows.entry(key).or_default().push(copy);
            }
            slot.clear();
            memory.reset();
        }
    }

    /// The scan slot must have been cleared.
    pub fn reset(&mut self) {
        if let Some(memory) = std::mem::take(self).memory {
            // SAFETY: the only pointers into it have just been dropped.
            unsafe { memory.delete() };
        }
    }
}

/// `None` if a key is null, which equals nothing.
///
/// # Safety
/// `operand` must return a hash function and a value of its type.
unsafe fn hash(keys: &[LookupKey], operand: impl Fn(&LookupKey) -> (Oid, Option<Datum>)) -> Option<u32> {
    keys.iter().try_fold(0u32, |sum, key| {
        let (function, value) = operand(key);
        // SAFETY: a hash function takes one value that is not null.
        let hash = unsafe { pg_sys::OidFunctionCall1Coll(function, key.collation, value?) };
        Some(sum.rotate_left(1) ^ hash.value() as u32)
    })
}
