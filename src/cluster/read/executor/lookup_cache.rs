//! Adaptive lookups. A nested loop that was planned for a few outer rows may get millions. Once its round trips have cost as much as
//! fetching the inner side would, the scan fetches that and answers further lookups from a hash table.

use super::fetch::Fetcher;
use super::rows::RowBuffer;
use crate::cluster::map::ClusterMap;
use crate::cluster::read::remote_query::LookupKey;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::fetch_columns;
use crate::pg::memory::{ScratchContext, new_context};
use crate::pg::pg_sys::{self, Datum, MinimalTuple, TupleTableSlot};
use std::collections::HashMap;

/// Bytes of the hash table for each row.
pub const ROW_OVERHEAD: usize = 80;

#[derive(Default)]
pub struct LookupCache {
    lookups: u64,
    /// By the hash of their keys. The scan's filter rechecks the join conditions.
    rows: Option<HashMap<u32, Vec<MinimalTuple>>>,
    memory: Option<pg_sys::MemoryContext>,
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
        fetcher: &Fetcher,
        map: &ClusterMap,
        buffer: &mut RowBuffer,
        slot: *mut TupleTableSlot,
    ) -> Result<bool, OrochiError> {
        let Some(bulk) = &fetcher.query.bulk else { return Ok(false) };
        if self.lookups == bulk.after_lookups {
            if fetcher.fetch_bulk(map, buffer)? {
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
                buffer.add_scan_row(pg_sys::ExecStoreMinimalTuple(*row, slot, false));
            }
        }
        Ok(true)
    }

    /// Leaves the cache empty if the rows need more memory than a hash join may use.
    ///
    /// # Safety
    /// As for [`Self::serve`].
    unsafe fn fill(&mut self, keys: &[LookupKey], buffer: &mut RowBuffer, slot: *mut TupleTableSlot) {
        let (mut rows, mut size) = (HashMap::<_, Vec<_>>::new(), 0);
        // SAFETY: the memory goes with the slot's. Key columns are fetched before they are read, and hashed by their own functions.
        unsafe {
            let memory = *self.memory.insert(new_context((*slot).tts_mcxt, c"Orochi lookup cache"));
            let limit = pg_sys::get_hash_memory_limit();
            while size <= limit {
                check_for_interrupts();
                buffer.next(slot, pg_sys::InvalidOid, true);
                if u32::from((*slot).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0 {
                    self.rows = Some(rows);
                    return;
                }
                let _scratch = ScratchContext::enter();
                let value = |index: usize| {
                    fetch_columns(slot, index + 1);
                    (!*(*slot).tts_isnull.add(index)).then(|| *(*slot).tts_values.add(index))
                };
                let Some(key) = hash(keys, |key| (key.column_hash, value(key.column as usize - 1))) else { continue };
                let stored = pg_sys::ExecFetchSlotMinimalTuple(slot, &mut false);
                let copy = pg_sys::MemoryContextAlloc(memory, (*stored).t_len as usize).cast::<u8>();
                copy.copy_from_nonoverlapping(stored.cast(), (*stored).t_len as usize);
                size += (*stored).t_len as usize + ROW_OVERHEAD;
                rows.entry(key).or_default().push(copy.cast());
            }
            pg_sys::ExecClearTuple(slot);
            pg_sys::MemoryContextReset(memory);
        }
    }

    /// The scan slot must have been cleared.
    pub fn reset(&mut self) {
        if let Some(memory) = std::mem::take(self).memory {
            // SAFETY: the only pointers into it have just been dropped.
            unsafe { pg_sys::MemoryContextDelete(memory) };
        }
    }
}

/// `None` if a key is null, which equals nothing.
///
/// # Safety
/// `operand` must return a hash function and a value of its type.
unsafe fn hash(keys: &[LookupKey], operand: impl Fn(&LookupKey) -> (pg_sys::Oid, Option<Datum>)) -> Option<u32> {
    keys.iter().try_fold(0u32, |sum, key| {
        let (function, value) = operand(key);
        // SAFETY: a hash function takes one value that is not null.
        let hash = unsafe { pg_sys::OidFunctionCall1Coll(function, key.collation, value?) };
        Some(sum.rotate_left(1) ^ hash.value() as u32)
    })
}
