//! Moves heap tuples to other heaps with their visibility information, as CLUSTER does within one table.
//!
//! Every snapshot, including old ones, sees the same rows as before. Whole pages are written, which bypasses triggers,
//! policies, constraints and logical decoding.

use crate::catalog;
use crate::ffi::externs::guarded;
use crate::transaction::horizon::precedes;
use crate::transaction::ids::Xid;
use crate::{OpenRel, Rel, check_for_interrupts, compat, pg_sys};

/// `RewriteState` (access/rewriteheap.h).
#[repr(C)]
pub struct RewriteState {
    _opaque: [u8; 0],
}

guarded! {
    /// Begins to fill an exclusively locked heap (access/rewriteheap.h).
    fn begin_heap_rewrite(
        old: pg_sys::Relation,
        new: pg_sys::Relation,
        oldest: pg_sys::TransactionId,
        freeze: pg_sys::TransactionId,
        cutoff: pg_sys::MultiXactId,
    ) -> *mut RewriteState;
    /// Writes the remaining pages (access/rewriteheap.h).
    fn end_heap_rewrite(state: *mut RewriteState);
    /// Stores a tuple with the visibility information of another (access/rewriteheap.h).
    fn rewrite_heap_tuple(state: *mut RewriteState, old: pg_sys::HeapTuple, new: pg_sys::HeapTuple);
}

/// The cutoffs for removal and freezing.
#[derive(Clone, Copy)]
pub struct Limits {
    oldest: pg_sys::TransactionId,
    freeze: pg_sys::TransactionId,
    multi: pg_sys::MultiXactId,
}

/// A row that some snapshot may still see.
pub struct Row<'a> {
    tuple: pg_sys::HeapTuple,
    pub values: &'a [pg_sys::Datum],
    pub nulls: &'a [bool],
    /// False if new snapshots see it as deleted.
    pub is_alive: bool,
}

/// The rows of an exclusively locked heap.
pub struct Source {
    table: OpenRel,
    limits: Limits,
}

impl Source {
    /// Also locks the TOAST table, which VACUUM processes separately, to retain values for older snapshots.
    pub fn new(table: OpenRel) -> Self {
        // SAFETY: the table is open and locked, and within a transaction.
        let limits = unsafe {
            if table.rel().storage_relation() != pg_sys::InvalidOid {
                pg_sys::LockRelationOid(
                    table.rel().storage_relation(),
                    pg_sys::AccessExclusiveLock as pg_sys::LOCKMODE,
                );
            }
            let form = &*(*table.rel().raw()).rd_rel;
            let oldest = pg_sys::GetOldestNonRemovableTransactionId(table.rel().raw());
            let multi = pg_sys::GetOldestMultiXactId();
            let multi = if precedes(multi, form.relminmxid) { form.relminmxid } else { multi };
            Limits { oldest, freeze: Xid::from(oldest).newer(form.relfrozenxid.into()).raw(), multi }
        };
        Self { table, limits }
    }

    pub fn table(&self) -> Rel<'_> {
        self.table.rel()
    }

    /// Calls `take` with each row that is not dead to all, until it returns false.
    pub fn for_each(&self, mut take: impl FnMut(&Row) -> bool) {
        use pg_sys::HTSV_Result as State;
        let table = self.table.rel();
        // SAFETY: the scan and its buffers are used as CLUSTER uses them; the arrays have a member for each column.
        unsafe {
            let columns = (*table.desc()).natts as usize;
            let (mut values, mut nulls) = (vec![pg_sys::Datum::from(0usize); columns], vec![true; columns]);
            let flags = pg_sys::ScanOptions::SO_TYPE_SEQSCAN | pg_sys::ScanOptions::SO_ALLOW_STRAT;
            let any = &raw mut pg_sys::SnapshotAnyData;
            let scan = pg_sys::heap_beginscan(table.raw(), any, 0, std::ptr::null_mut(), std::ptr::null_mut(), flags);
            loop {
                check_for_interrupts();
                let tuple = pg_sys::heap_getnext(scan, pg_sys::ScanDirection::ForwardScanDirection);
                if tuple.is_null() {
                    break;
                }
                let buffer = (*scan.cast::<pg_sys::HeapScanDescData>()).rs_cbuf;
                pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
                let state = pg_sys::HeapTupleSatisfiesVacuum(tuple, self.limits.oldest, buffer);
                pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
                if state == State::HEAPTUPLE_DEAD {
                    continue;
                }
                pg_sys::heap_deform_tuple(tuple, table.desc(), values.as_mut_ptr(), nulls.as_mut_ptr());
                // Under the exclusive lock, in-progress changes are this transaction's.
                let is_alive = matches!(state, State::HEAPTUPLE_LIVE | State::HEAPTUPLE_INSERT_IN_PROGRESS);
                if !take(&Row { tuple, values: &values, nulls: &nulls, is_alive }) {
                    break;
                }
            }
            pg_sys::heap_endscan(scan);
        }
    }
}

/// A heap that is being filled. It must be new and locked exclusively.
pub struct Target {
    state: *mut RewriteState,
    table: OpenRel,
    rows: u64,
}

impl Target {
    // PRIVATE: [catalog] Lowers a new table's `relfrozenxid` and `relminmxid`, and fills it with another table's row
    // versions.
    // Check: `copy_table_data`, `rewrite_heap_tuple`.
    /// Begins, or resumes after [`Self::end`].
    pub fn begin(source: &Source, table: OpenRel) -> Self {
        let Limits { oldest, freeze, multi } = source.limits;
        // SAFETY: both tables are open and locked. The new table's cutoffs are lowered before it gets older rows.
        unsafe {
            let form = &*(*table.rel().raw()).rd_rel;
            if (form.relfrozenxid, form.relminmxid) != (freeze, multi) {
                catalog::rows::change_class(table.rel().oid(), |form| {
                    (form.relfrozenxid, form.relminmxid) = (freeze, multi)
                });
                pg_sys::CommandCounterIncrement();
            }
            compat::mark_as_preexisting(table.rel().raw());
            let state = begin_heap_rewrite(source.table().raw(), table.rel().raw(), oldest, freeze, multi);
            Self { state, table, rows: 0 }
        }
    }

    /// Stores a row, given where each column of this table comes from.
    pub fn store(&mut self, row: &Row, columns: &[usize]) {
        let mut values: Vec<_> = columns.iter().map(|column| row.values[*column]).collect();
        let mut nulls: Vec<_> = columns.iter().map(|column| row.nulls[*column]).collect();
        // SAFETY: there is a value for each column; the tuple is one of the source.
        unsafe {
            let tuple = pg_sys::heap_form_tuple(self.table.rel().desc(), values.as_mut_ptr(), nulls.as_mut_ptr());
            rewrite_heap_tuple(self.state, row.tuple, tuple);
            pg_sys::heap_freetuple(tuple);
        }
        self.rows += u64::from(row.is_alive);
    }

    /// Writes the remaining pages, and closes the table. The rows have no index entries.
    pub fn end(self) {
        // SAFETY: `begin` created the state, and this consumes its only pointer.
        unsafe { end_heap_rewrite(self.state) };
        self.table.rel().count_inserted(self.rows);
    }
}
