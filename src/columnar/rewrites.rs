//! Tracks table rewrites by ALTER TABLE ... SET ACCESS METHOD. A rewrite is not MVCC-safe: an older snapshot, such as
//! pg_dump's, would see an empty table. It gets an error instead.
//!
//! A columnar table records the rewriting transaction in its metapage. For a table converted to heap, it is recorded in
//! shared memory, which outlives any snapshot. On standbys, a WAL record cancels older queries.

use super::am;
use super::store::{activity, metapage};
use crate::pg::compat::int_list;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::shmem::Area;
use crate::pg::transaction::horizon::{precedes, tell_standbys};
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::{LockMode, OidExt, OpenRel, Rel};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

/// Tables share places, by their hashes: at worst an old snapshot gets an error for another table's sake.
const SLOTS: usize = 4096;

/// Transactions that have made heaps of columnar tables.
pub static AREA: Area<Rewrites> = Area::new(c"orochi rewrites");

/// The full ids of the newest transactions that have made heaps of tables.
pub struct Rewrites {
    newest: AtomicU64,
    of_tables: [AtomicU64; SLOTS],
}

impl Default for Rewrites {
    fn default() -> Self {
        Self { newest: AtomicU64::new(0), of_tables: std::array::from_fn(|_| AtomicU64::new(0)) }
    }
}

impl Rewrites {
    fn of(&self, table: Oid) -> &AtomicU64 {
        // SAFETY: a variable of this process.
        let database = unsafe { pg_sys::MyDatabaseId };
        let key = u64::from(database.to_u32()) << 32 | u64::from(table.to_u32());
        // Fibonacci hashing.
        &self.of_tables[(key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 52) as usize % SLOTS]
    }
}

/// Notes that this transaction has stored the rows of a table anew, if it has.
pub fn note(table: Oid) {
    let open = OpenRel::table(table, LockMode::AccessShare);
    let table = open.rel();
    if table.is_partitioned() || !table.is_new_in_transaction() {
        return;
    }
    // SAFETY: within a transaction that writes.
    let xid = unsafe { pg_sys::GetCurrentFullTransactionId().value };
    if am::is_columnar(table.raw()) {
        metapage::set_rewrite_xid(table, xid);
    } else if let Some(rewrites) = AREA.get() {
        rewrites.of(table.oid()).fetch_max(xid, Ordering::Relaxed);
        rewrites.newest.fetch_max(xid, Ordering::Relaxed);
        HAS_MADE_HEAPS.set(true);
        activity::touch();
    }
}

thread_local! {
    /// Whether this transaction has made a heap of a table.
    static HAS_MADE_HEAPS: Cell<bool> = const { Cell::new(false) };
}

/// The transaction is about to commit. Standbys are told now, and not before, for queries that begin there in between would not see it, either.
pub fn tell() {
    if HAS_MADE_HEAPS.get() {
        // Any table stands for the database.
        let table = OpenRel::table(pg_sys::RelationRelationId, LockMode::AccessShare);
        // SAFETY: within a transaction that has an id.
        tell_standbys(table.rel(), unsafe { pg_sys::GetTopTransactionId() });
    }
}

/// The transaction is over.
pub fn forget() {
    HAS_MADE_HEAPS.set(false);
}

/// Whether a snapshot may be older than any of these rewrites. Asked for every query, and raises nothing.
///
/// # Safety
/// `snapshot` must be null or valid.
pub unsafe fn may_concern(snapshot: pg_sys::Snapshot) -> bool {
    let newest = AREA.get().map_or(0, |rewrites| rewrites.newest.load(Ordering::Relaxed));
    if newest == 0 || snapshot.is_null() {
        return false;
    }
    // SAFETY: the caller's promise.
    let snapshot = unsafe { Snap::new(snapshot) };
    snapshot.is_plain() && !precedes(pg_sys::TransactionId::from(newest as u32), snapshot.oldest())
}

/// Raises an error if the snapshot is older than the rewrite of a table.
fn check(table: Rel, snapshot: Snap) {
    let xid = AREA.get().map_or(0, |rewrites| rewrites.of(table.oid()).load(Ordering::Relaxed));
    // What is columnar says so itself.
    if snapshot.kind() == Kind::Mvcc && snapshot.misses(xid) && !am::is_columnar(table.raw()) {
        OrochiError::RewrittenSince { relation: table.name() }.raise();
    }
}

/// Raises an error if a query is about to read a table with a snapshot that is older than its rewrite. Partitions that it has found it need not read do not count.
///
/// # Safety
/// `query` must have been started, and not run.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn check_query(query: *mut pg_sys::QueryDesc) {
    // SAFETY: the caller's promise; the query has an entry for each table that it knows, which is null for those that it has not opened.
    unsafe {
        let (plan, estate) = (&*(*query).plannedstmt, &*(*query).estate);
        let only_written = match plan.commandType {
            pg_sys::CmdType::CMD_INSERT => int_list(plan.resultRelations),
            _ => Vec::new(),
        };
        for index in (1..=estate.es_range_table_size as i32).filter(|index| !only_written.contains(index)) {
            let relation = *estate.es_relations.add(index as usize - 1);
            if !relation.is_null() {
                check(Rel::new(relation), Snap::new((*query).snapshot));
            }
        }
    }
}

/// Whether a statement is a COPY of a table whose snapshot may be older than any of these rewrites. Raises nothing.
///
/// # Safety
/// `statement` must be valid.
pub unsafe fn may_concern_copy(statement: *const pg_sys::CopyStmt) -> bool {
    // SAFETY: the caller's promise; the active snapshot is valid.
    unsafe {
        !(*statement).is_from
            && !(*statement).relation.is_null()
            && pg_sys::ActiveSnapshotSet()
            && may_concern(pg_sys::GetActiveSnapshot())
    }
}

/// The same as [`check_query`] for COPY TO, which locks its table after it has taken the snapshot.
///
/// # Safety
/// `statement` must be valid.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn check_copy(statement: *mut pg_sys::CopyStmt) {
    // SAFETY: the caller's promise; a snapshot is active while a utility statement that needs one is executed.
    unsafe {
        let lock = LockMode::AccessShare.raw();
        let missing_ok = pg_sys::RVROption::RVR_MISSING_OK;
        let oid = pg_sys::RangeVarGetRelidExtended((*statement).relation, lock, missing_ok, None, std::ptr::null_mut());
        if let Some(open) = oid.is_valid().then(|| OpenRel::locked(oid)).flatten() {
            check(open.rel(), Snap::new(pg_sys::GetActiveSnapshot()));
        }
    }
}
