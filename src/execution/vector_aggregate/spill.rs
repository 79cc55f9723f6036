//! Spilling: when the groups exceed the memory limit, their partial states are hash-partitioned into temporary files
//! and the table is reset. At the end, each partition is read back and its states are combined.

use super::server::Server;
use super::state::{State, short, trouble};
use super::together::GROUPS;
use crate::execution::records::{self, Records};
use crate::execution::spread::{self, BITS, Spread};
use crate::monitor::counters::{self, Counter};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::values::{fetch_columns, pointed_bytes};
use crate::pg::pg_sys::{self, Datum};
use crate::pg::storage::temp_file::TempFile;
use orochi_encoding::{Physical, Selection};
use orochi_kernels::aggregate::{Aggregate, Groups, KeyValue, Reader, put};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, content};

/// So often groups are spread: beyond that memory has to do.
const MAX_LEVEL: u32 = 8;

/// Groups that are in files.
#[derive(Default)]
pub struct Spill {
    /// Files yet to be read, and how often their groups were spread.
    files: Vec<(u32, TempFile)>,
    /// Those that are being written.
    open: Spread,
    /// How often the groups at hand were spread.
    pub level: u32,
    /// Bits of the hash that each level takes.
    bits: Option<u32>,
    /// Files written in all, for EXPLAIN.
    pub partitions: u64,
    /// Bytes written in all, for EXPLAIN.
    pub bytes: u64,
    record: Vec<u8>,
}

impl Spill {
    /// Removes all files.
    pub fn forget(&mut self) {
        let files = self.files.drain(..).map(|(_, file)| file);
        files.chain(self.open.take().flatten()).for_each(TempFile::close);
        *self = Self::default();
    }
}

/// Bytes that the hash table may take.
fn limit() -> usize {
    // SAFETY: a function of settings.
    unsafe { pg_sys::get_hash_memory_limit() }
}

impl State {
    /// Writes all groups to files if they take more memory than they may.
    ///
    /// # Safety
    /// `memory` must be a context that lives as long as the query.
    pub unsafe fn spill_if_large(&mut self, memory: pg_sys::MemoryContext) -> Result<(), OrochiError> {
        for distinct in self.calls.iter_mut().filter_map(|call| call.distinct.as_deref_mut()) {
            // SAFETY: the caller's promise.
            unsafe { distinct.spill_if_large(memory)? };
        }
        let used = self.memory();
        self.peak = self.peak.max(used);
        if used > limit() / self.tables && !self.keys.is_empty() && self.spill.level < MAX_LEVEL {
            // SAFETY: the caller's promise.
            unsafe { self.spill_groups(memory) }
        }
        Ok(())
    }

    /// # Safety
    /// As for [`Self::spill_if_large`].
    unsafe fn spill_groups(&mut self, memory: pg_sys::MemoryContext) {
        // SAFETY: the caller's promise.
        let old = unsafe { pg_sys::MemoryContextSwitchTo(memory) };
        // What is spread for the first time is put together with the groups of others, if there are any.
        let shared = self.shared.filter(|_| self.spill.level == 0);
        if let Some(shared) = shared {
            shared.spill();
        }
        let mut spill = std::mem::take(&mut self.spill);
        let Spill { open, level, bits, record, partitions, bytes, .. } = &mut spill;
        let alone = || spread::bits_within(limit() / self.tables.div_ceil(2));
        let bits = *bits.get_or_insert_with(|| if self.shared.is_some() { BITS } else { alone() });
        open.open(bits);
        let before = *bytes;
        for group in 0..self.groups.len() {
            if group % MAX_ROWS == 0 {
                check_for_interrupts();
            }
            self.save(group, record);
            let hash = self.groups.key_hash(group) >> (*level * bits);
            // SAFETY: the context lives as long as the query.
            let written = unsafe { open.write(hash, record, shared.map(|shared| (shared, GROUPS))) };
            *partitions += u64::from(written.opened);
            *bytes += written.bytes;
        }
        *bytes += open.flush();
        counters::add(Counter::AggregateSpillBytes, *bytes - before);
        self.spill = spill;
        self.start_over();
        // SAFETY: as above.
        unsafe { pg_sys::MemoryContextSwitchTo(old) };
    }

    /// Makes a record of a group.
    pub fn save(&self, group: usize, record: &mut Vec<u8>) {
        record.clear();
        for key in 0..self.key_types.len() {
            match self.groups.key(group, key) {
                KeyValue::Null => put(record, None),
                KeyValue::Word(word) => put(record, Some(&word.to_le_bytes())),
                KeyValue::Bytes(value) => put(record, Some(value)),
            }
        }
        self.aggregates.iter().for_each(|aggregate| aggregate.save(group, record));
    }

    /// Writes all groups to files that the others can read.
    ///
    /// # Safety
    /// As for [`Self::spill_if_large`].
    pub unsafe fn publish_groups(&mut self, memory: pg_sys::MemoryContext) {
        // SAFETY: the caller's promise.
        unsafe { self.spill_groups(memory) };
        self.spill.open.publish();
    }

    /// Writes what is left, after all rows, if anything was written before; then [`Self::next_file`] has to be called.
    ///
    /// # Safety
    /// As for [`Self::spill_if_large`].
    pub unsafe fn finish_spill(&mut self, memory: pg_sys::MemoryContext) {
        if self.spill.open.is_open() {
            // SAFETY: the caller's promise.
            unsafe { self.spill_groups(memory) };
            let level = self.spill.level + 1;
            self.spill.files.extend(self.spill.open.take().flatten().map(|file| (level, file)));
        }
    }

    /// Puts the groups of the next file together; false if there is none. They may get too many and be spread over further files, so that none are
    /// at hand although there was a file.
    ///
    /// # Safety
    /// As for [`Self::spill_if_large`].
    pub unsafe fn next_file(&mut self, memory: pg_sys::MemoryContext) -> Result<bool, OrochiError> {
        let Some((level, file)) = self.spill.files.pop() else { return Ok(false) };
        // SAFETY: the caller's promise.
        unsafe { self.read_file(level, file, memory)? };
        Ok(true)
    }

    /// Puts the groups of a file together.
    ///
    /// # Safety
    /// As for [`Self::spill_if_large`].
    pub unsafe fn read_file(
        &mut self,
        level: u32,
        mut file: TempFile,
        memory: pg_sys::MemoryContext,
    ) -> Result<(), OrochiError> {
        self.start_over();
        self.spill.level = level;
        file.rewind()?;
        let mut records = Records::default();
        loop {
            check_for_interrupts();
            let more = records.read(&mut file)?;
            self.merge(&records)?;
            // SAFETY: the caller's promise.
            unsafe { self.spill_if_large(memory)? };
            if !more {
                break;
            }
        }
        file.close();
        // SAFETY: as above.
        unsafe { self.finish_spill(memory) };
        Ok(())
    }

    /// Puts the states of a child together.
    ///
    /// # Safety
    /// `child` must put out keys and states; `query` must live as long as the query, and `memory` is reset now and then.
    pub unsafe fn read_states(
        &mut self,
        child: *mut pg_sys::PlanState,
        query: pg_sys::MemoryContext,
        memory: pg_sys::MemoryContext,
    ) -> Result<(), OrochiError> {
        let mut records = Records::default();
        self.add_empty_sets()?;
        loop {
            // SAFETY: the caller's promise.
            let slot = unsafe { pg_sys::ExecProcNode(child) };
            // SAFETY: as above.
            let end = slot.is_null() || unsafe { u32::from((*slot).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0 };
            if end || records.is_full() {
                // SAFETY: as above.
                unsafe {
                    pg_sys::MemoryContextReset(memory);
                    let old = pg_sys::MemoryContextSwitchTo(memory);
                    let merged = if self.sets.is_empty() { self.merge(&records) } else { self.merge_sets(&records) };
                    pg_sys::MemoryContextSwitchTo(old);
                    merged?;
                    self.spill_if_large(query)?;
                }
                records.clear();
            }
            if end {
                return Ok(());
            }
            // SAFETY: the caller's promise.
            records.push(|record| unsafe { self.put_row(slot, record) })?;
        }
    }

    /// Appends a row of keys and states as a record.
    ///
    /// # Safety
    /// `slot` must be of the child of [`Self::read_states`].
    unsafe fn put_row(&self, slot: *mut pg_sys::TupleTableSlot, record: &mut Vec<u8>) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise; values are looked at before the next row comes.
        unsafe {
            fetch_columns(slot, (*(*slot).tts_tupleDescriptor).natts as usize);
            let value = |place: usize| (!*(*slot).tts_isnull.add(place)).then(|| *(*slot).tts_values.add(place));
            for (place, (kind, _)) in self.keys.iter().zip(&self.key_types) {
                match (value(*place), kind) {
                    (None, _) => put(record, None),
                    (Some(value), Kind::Bytes(Physical::Fixed { len })) => {
                        put(record, Some(pointed_bytes(value, *len as i16)))
                    }
                    (Some(value), Kind::Bytes(_) | Kind::Numeric) => {
                        let plain = pg_sys::pg_detoast_datum_packed(value.cast_mut_ptr());
                        put(record, Some(pointed_bytes(Datum::from(plain), -1)));
                    }
                    (Some(value), _) => put(record, Some(&(value.value() as u64).to_le_bytes())),
                }
            }
            for call in &self.calls {
                let state = call.state.and_then(value);
                let Some(state) = state else {
                    return Err(OrochiError::Internal("partial aggregate has no transition state".into()));
                };
                let state = pg_sys::pg_detoast_datum_packed(state.cast_mut_ptr());
                let bytes = pointed_bytes(Datum::from(state), -1);
                record.extend_from_slice(content(Physical::Varlena { align: 4 }, bytes));
            }
            Ok(())
        }
    }

    /// Adds records to the groups.
    pub fn merge(&mut self, records: &Records) -> Result<(), OrochiError> {
        let mut readers = records.readers()?;
        let kinds = self.key_types.iter().map(|(kind, _)| *kind);
        let columns = kinds.map(|kind| records::gather(&mut readers, kind)).collect::<Result<Vec<_>, _>>()?;
        let columns: Vec<&Column> = columns.iter().collect();
        merge_states(&mut self.groups, &mut self.aggregates, &mut self.server, &columns, readers)
    }
}

/// Adds the states that readers are at to the groups with these keys.
pub fn merge_states(
    groups: &mut Groups,
    aggregates: &mut [Aggregate],
    server: &mut Server,
    keys: &[&Column],
    mut readers: Vec<Reader<'_>>,
) -> Result<(), OrochiError> {
    let mut numbers = Box::new([0; MAX_ROWS]);
    groups.assign(keys, &Selection::first(readers.len()), &mut numbers).map_err(short)?;
    for aggregate in aggregates {
        aggregate.grow(groups.len()).map_err(short)?;
        for (reader, group) in readers.iter_mut().zip(numbers.iter()) {
            aggregate.merge(*group, reader, server).map_err(trouble)?.ok_or_else(records::broken)?;
        }
    }
    Ok(())
}
