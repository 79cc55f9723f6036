//! Executor states and row changes that belong to no plan.

use super::result_relation::ResultRelation;
use super::triggers::Trigger;
use crate::access::formed_tuple::FormedTuple;
use crate::access::tid::Tid;
use crate::executor::{Executor, OwnedSlot, Slot, SlotKind};
use crate::node::Command;
use crate::pg_sys::{self, Oid};
use crate::transaction::ids::Cid;
use crate::transaction::snapshot::Snap;
use crate::transaction::snapshot_guards::{ActiveSnapshot, RegisteredSnapshot};
use crate::{Rel, check_for_interrupts, server};
use std::ptr::null_mut;

/// Runs `body` with a new executor state, and then closes its relations and slots. After an ERROR, the abort does.
pub fn with_executor<R>(body: impl FnOnce(Executor) -> R) -> R {
    // SAFETY: the state is new, and is freed after `body` as PostgreSQL frees the one that it creates for triggers.
    unsafe {
        let executor = Executor::of(pg_sys::CreateExecutorState());
        let result = body(executor);
        pg_sys::ExecCloseResultRelations(executor.raw());
        pg_sys::ExecResetTupleTable(executor.es_tupleTable, false);
        pg_sys::FreeExecutorState(executor.raw());
        result
    }
}

/// Finds and changes single rows as logical replication does, with indexes, constraints and AFTER triggers.
pub struct RowWriter {
    executor: Executor,
    relation: ResultRelation,
    /// The stored row that was found last.
    found: Slot,
    input: Slot,
}

impl RowWriter {
    /// Only the AFTER triggers for which `fires` is true are queued.
    pub fn new(executor: Executor, table: Rel, fires: impl Fn(&Trigger) -> bool) -> Self {
        let relation = ResultRelation::standalone(table);
        // SAFETY: the relation is new, so it has no open indexes.
        unsafe { pg_sys::ExecOpenIndices(relation.raw(), false) };
        relation.retain_after_triggers(fires);
        let (found, input) = (executor.new_table_slot(table), executor.new_slot(table.descriptor(), SlotKind::Virtual));
        Self { executor, relation, found, input }
    }

    /// The virtual slot for the row to find or to write.
    pub fn input(&self) -> Slot {
        self.input
    }

    /// Finds and locks the row with the key of the input. Waits for running transactions.
    ///
    /// # Safety
    /// `index` must be a unique B-tree on columns of the table.
    pub unsafe fn find_by_index(&self, index: Oid) -> bool {
        assert!(!self.input.is_empty());
        let (table, mode) = (self.relation.table().raw(), pg_sys::LockTupleMode::LockTupleNoKeyExclusive);
        // SAFETY: the index and both slots are the open table's, and the input holds a row.
        unsafe { pg_sys::RelationFindReplTupleByIndex(table, index, mode, self.input.raw(), self.found.raw()) }
    }

    /// Finds a row version regardless of its visibility.
    pub fn find_at(&self, mut tid: Tid) -> bool {
        let table = self.relation.table().raw();
        // SAFETY: the slot is of the open table's access method, which checks the TID.
        unsafe { pg_sys::table_tuple_fetch_row_version(table, tid.as_ptr(), Snap::any().raw(), self.found.raw()) }
    }

    /// Inserts the input, deletes the found row, or updates that to the input. Clears both slots.
    pub fn write(&self, command: Command) {
        assert!(command == Command::Insert || !self.found.is_empty());
        assert!(command == Command::Delete || !self.input.is_empty());
        let (relation, estate, found, input) =
            (self.relation.raw(), self.executor.raw(), self.found.raw(), self.input.raw());
        let snapshot = ActiveSnapshot::latest();
        self.executor.set_command_id(Cid::for_write().0);
        // Indexes and constraints cache state in the current memory context.
        // SAFETY: the slots hold rows of the table, and the snapshot is active during the call. No BEFORE trigger fires that
        // would need an EvalPlanQual state.
        self.executor.context().run(|| unsafe {
            // PRIVATE: [executor] Sets the snapshot of an executor state that has no plan.
            // Check: `standard_ExecutorStart`.
            (*estate).es_snapshot = snapshot.snap().raw();
            match command {
                Command::Insert => pg_sys::ExecSimpleRelationInsert(relation, estate, input),
                Command::Delete => pg_sys::ExecSimpleRelationDelete(relation, estate, null_mut(), found),
                _ => pg_sys::ExecSimpleRelationUpdate(relation, estate, null_mut(), found, input),
            }
        });
        drop(snapshot);
        self.input.clear();
        self.found.clear();
    }

    pub fn close(self) {
        // SAFETY: `new` opened the indexes, and the writer is consumed.
        unsafe { pg_sys::ExecCloseIndices(self.relation.raw()) }
    }
}

/// Passes `each` the rows that a snapshot sees, with their TIDs.
pub fn scan_table(table: Rel, snapshot: &RegisteredSnapshot, mut each: impl FnMut(Slot, Tid)) {
    let slot = OwnedSlot::for_table(table);
    // SAFETY: the table is open, the slot is of its access method, and the snapshot outlives the scan.
    unsafe {
        let scan = pg_sys::table_beginscan(table.raw(), snapshot.snap().raw(), 0, null_mut());
        while pg_sys::table_scan_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot.raw()) {
            check_for_interrupts();
            each(*slot, slot.tts_tid.into());
        }
        drop(slot);
        pg_sys::table_endscan(scan);
    }
}

// PRIVATE: [catalog] Inserts into Orochi's own tables with the function for system catalogs.
// Check: The indexes that `CatalogIndexInsert` supports.
/// Inserts a row and its index entries without privilege checks, constraints or triggers.
///
/// # Safety
/// The values must have the types of the table's columns. Its indexes must have neither expressions nor predicates.
pub unsafe fn insert_directly<const N: usize>(table: Rel, values: [Option<pg_sys::Datum>; N]) {
    // SAFETY: the values match the table, and CatalogTupleInsert handles its plain indexes. TOAST needs the snapshot.
    server::with_snapshot(|| unsafe { pg_sys::CatalogTupleInsert(table.raw(), FormedTuple::new(table, values).raw()) });
}
