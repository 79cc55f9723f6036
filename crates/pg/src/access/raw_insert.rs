//! Multi-row inserts below the executor. Indexes are maintained, but no trigger, policy, check constraint or generation expression runs.
//! The rows are not published.

use crate::compat::copy::insert_index_entries;
use crate::pg_sys::{self, Datum, EState, ResultRelInfo, TupleTableSlot};
use crate::{OpenRel, Rel, check_for_interrupts, server};
use std::ptr::null_mut;
use std::slice::from_raw_parts_mut;

/// The limits of a batch, as in COPY.
const BATCH_ROWS: usize = 1_000;
const BATCH_BYTES: usize = 64 << 10;

/// Valid as long as the memory context in which it was created. Index expressions run as the table's owner.
pub struct RawInsert {
    table: OpenRel,
    estate: *mut EState,
    relation: *mut ResultRelInfo,
    bulk: pg_sys::BulkInsertState,
    /// The first `rows` of them hold the batch.
    slots: Vec<*mut TupleTableSlot>,
    rows: usize,
    bytes: usize,
}

impl RawInsert {
    // PRIVATE: [executor] Inserts index entries with an executor state that has no range table.
    // Check: `ExecOpenIndices`, `ExecInsertIndexTuples`.
    /// `table` must be an ordinary table or materialized view that is locked for writing.
    pub fn begin(table: OpenRel) -> Self {
        let kind = crate::catalog::relation_kind(table.rel().oid());
        assert!([pg_sys::RELKIND_RELATION, pg_sys::RELKIND_MATVIEW].contains(&kind), "not a plain table");
        // SAFETY: the table is open and has storage. A result relation needs no range table entry for index inserts.
        unsafe {
            pg_sys::CommandCounterIncrement();
            let estate = pg_sys::CreateExecutorState();
            (*estate).es_output_cid = pg_sys::GetCurrentCommandId(true);
            pg_sys::MakePerTupleExprContext(estate);
            let previous = pg_sys::MemoryContextSwitchTo((*estate).es_query_cxt);
            let relation = pg_sys::palloc0(size_of::<ResultRelInfo>()).cast();
            pg_sys::InitResultRelInfo(relation, table.rel().raw(), 0, null_mut(), 0);
            server::as_user(table.rel().owner(), || pg_sys::ExecOpenIndices(relation, false));
            let bulk = pg_sys::GetBulkInsertState();
            pg_sys::MemoryContextSwitchTo(previous);
            Self { table, estate, relation, bulk, slots: Vec::new(), rows: 0, bytes: 0 }
        }
    }

    pub fn table(&self) -> Rel<'_> {
        self.table.rel()
    }

    /// Adds a row, given the position and value of each column that is not null. The iterator runs in short-lived memory.
    ///
    /// # Safety
    /// Each value must have the type of its column.
    pub unsafe fn push(&mut self, row: impl Iterator<Item = (usize, Datum)>) {
        check_for_interrupts();
        // SAFETY: the slot is empty, and its arrays have `natts` elements. It copies the values before their memory is reset.
        unsafe {
            let previous = pg_sys::MemoryContextSwitchTo((*self.estate).es_query_cxt);
            if self.rows == self.slots.len() {
                self.slots.push(pg_sys::table_slot_create(self.table().raw(), null_mut()));
            }
            let (slot, descriptor) = (self.slots[self.rows], self.table().desc());
            let values = from_raw_parts_mut((*slot).tts_values, (*descriptor).natts as usize);
            let nulls = from_raw_parts_mut((*slot).tts_isnull, values.len());
            nulls.fill(true);
            pg_sys::MemoryContextSwitchTo(self.row_memory());
            row.for_each(|(position, value)| (values[position], nulls[position]) = (value, false));
            self.bytes += pg_sys::heap_compute_data_size(descriptor, values.as_mut_ptr(), nulls.as_mut_ptr());
            pg_sys::ExecMaterializeSlot(pg_sys::ExecStoreVirtualTuple(slot));
            pg_sys::MemoryContextSwitchTo(previous);
            pg_sys::MemoryContextReset(self.row_memory());
        }
        self.rows += 1;
        if self.rows == BATCH_ROWS || self.bytes >= BATCH_BYTES {
            self.flush();
        }
    }

    fn row_memory(&self) -> pg_sys::MemoryContext {
        // SAFETY: `begin` has created the expression context.
        unsafe { (*(*self.estate).es_per_tuple_exprcontext).ecxt_per_tuple_memory }
    }

    fn flush(&mut self) {
        let (table, slots, count) = (self.table.rel(), self.slots.as_mut_ptr(), std::mem::take(&mut self.rows));
        self.bytes = 0;
        // SAFETY: the first `count` slots hold materialized rows of the table, whose indexes are open.
        server::as_user(table.owner(), || unsafe {
            let previous = pg_sys::MemoryContextSwitchTo(self.row_memory());
            let command = (*self.estate).es_output_cid;
            crate::logical::unpublished(|| {
                pg_sys::table_multi_insert(table.raw(), slots, count as i32, command, 0, self.bulk);
            });
            pg_sys::MemoryContextSwitchTo((*self.estate).es_query_cxt);
            for slot in &self.slots[..count] {
                if (*self.relation).ri_NumIndices > 0 {
                    // Deferrable constraints are rechecked by triggers, which do not fire.
                    pg_sys::list_free(insert_index_entries(self.relation, *slot, self.estate));
                    pg_sys::MemoryContextReset(self.row_memory());
                }
                pg_sys::ExecClearTuple(*slot);
            }
            pg_sys::MemoryContextSwitchTo(previous);
        });
    }

    /// Inserts the last batch, and returns the table.
    pub fn finish(mut self) -> OpenRel {
        if self.rows > 0 {
            self.flush();
        }
        // SAFETY: releases what `begin` and `push` have created, and consumes the only pointers to it.
        unsafe {
            self.slots.iter().for_each(|slot| pg_sys::ExecDropSingleTupleTableSlot(*slot));
            pg_sys::FreeBulkInsertState(self.bulk);
            pg_sys::table_finish_bulk_insert(self.table().raw(), 0);
            pg_sys::ExecCloseIndices(self.relation);
            pg_sys::FreeExecutorState(self.estate);
        }
        self.table
    }
}
