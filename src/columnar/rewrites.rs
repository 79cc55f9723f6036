//! Tracks table rewrites by ALTER TABLE ... SET ACCESS METHOD. A rewrite is not MVCC-safe: an older snapshot, such as
//! pg_dump's, would see an empty table. It gets an error instead.
//!
//! A columnar table records the rewriting transaction in its metapage. For a table converted to heap, it is recorded in
//! shared memory, which outlives any snapshot. On standbys, a WAL record cancels older queries.

use super::am;
use super::store::{activity, metapage};
use crate::pg::catalog::Catalog;
use crate::pg::compat::int_list;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::shmem::Area;
use crate::pg::session_state::PerTransaction;
use crate::pg::transaction::horizon::log_recovery_conflict;
use crate::pg::transaction::ids::{Xid, current_full_xid};
use crate::pg::transaction::snapshot::{Kind, Snap};
use crate::pg::{LockMode, OidExt, OpenRel, Rel, server};
use std::sync::atomic::{AtomicU64, Ordering};

/// Tables are hashed to slots. A collision can only cause a spurious error for an old snapshot.
const SLOTS: usize = 4096;

/// Transactions that converted columnar tables to heaps.
pub static AREA: Area<Rewrites> = Area::new(c"orochi rewrites");

/// The full ids of the latest such transactions.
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
        let database = server::database::current();
        let key = u64::from(database.to_u32()) << 32 | u64::from(table.to_u32());
        // Fibonacci hashing.
        &self.of_tables[(key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 52) as usize % SLOTS]
    }
}

/// Records that this transaction has rewritten a table, if it has.
pub fn record(table: Oid) {
    let open = OpenRel::table(table, LockMode::AccessShare);
    let table = open.rel();
    if table.is_partitioned() || !table.is_new_in_transaction() {
        return;
    }
    let xid = current_full_xid();
    if am::is_columnar(table) {
        metapage::set_rewrite_xid(table, xid);
    } else if let Some(rewrites) = AREA.get() {
        rewrites.of(table.oid()).fetch_max(xid, Ordering::Relaxed);
        rewrites.newest.fetch_max(xid, Ordering::Relaxed);
        PerTransaction::set(&HAS_MADE_HEAPS, true);
        activity::touch();
    }
}

thread_local! {
    /// Whether this transaction has converted a table to a heap.
    static HAS_MADE_HEAPS: PerTransaction<bool> = PerTransaction::default();
}

/// Logs a recovery conflict just before commit. An earlier record would miss standby queries that start in between.
pub fn log_conflicts() {
    if PerTransaction::get(&HAS_MADE_HEAPS) {
        // Any table stands for the database.
        let table = OpenRel::table(Catalog::Relation.oid(), LockMode::AccessShare);
        log_recovery_conflict(table.rel(), Xid::top());
    }
}

/// Whether a snapshot may predate any of these rewrites. Called for every query, and raises nothing.
///
/// # Safety
/// `snapshot` must be null or valid.
pub unsafe fn may_concern(snapshot: pg_sys::Snapshot) -> bool {
    let newest = AREA.get().map_or(0, |rewrites| rewrites.newest.load(Ordering::Relaxed));
    if newest == 0 || snapshot.is_null() {
        return false;
    }
    // SAFETY: the snapshot is not null, and the handle is used only in this call.
    let snapshot = unsafe { Snap::new(snapshot) };
    snapshot.is_plain() && !Xid::from(newest as u32).precedes(snapshot.oldest().into())
}

/// Raises an error if the snapshot is older than the rewrite of a table.
fn check(table: Rel, snapshot: Snap) {
    let xid = AREA.get().map_or(0, |rewrites| rewrites.of(table.oid()).load(Ordering::Relaxed));
    // A columnar table checks its own metapage.
    if snapshot.kind() == Kind::Mvcc && snapshot.misses(xid) && !am::is_columnar(table) {
        OrochiError::RewrittenSince { relation: table.name() }.raise();
    }
}

/// Raises an error if a query's snapshot predates the rewrite of a table that it reads. Pruned partitions are ignored.
///
/// # Safety
/// `query` must have been started, and not run.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn check_query(query: *mut pg_sys::QueryDesc) {
    // SAFETY: a started query has a plan, a state and a snapshot. `es_relations` has one entry per range table entry,
    // which is null or open.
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
    // SAFETY: the parse tree outlives this call, and so does the active snapshot.
    unsafe {
        !(*statement).is_from
            && !(*statement).relation.is_null()
            && Snap::active().is_some_and(|snapshot| may_concern(snapshot.raw()))
    }
}

/// The same as [`check_query`] for COPY TO, which locks its table after it has taken the snapshot.
///
/// # Safety
/// `statement` must be valid.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn check_copy(statement: *mut pg_sys::CopyStmt) {
    // SAFETY: `may_concern_copy` has checked that the statement names a relation, and that a snapshot is active.
    unsafe {
        let lock = LockMode::AccessShare.raw();
        let missing_ok = pg_sys::RVROption::RVR_MISSING_OK;
        let oid = pg_sys::RangeVarGetRelidExtended((*statement).relation, lock, missing_ok, None, std::ptr::null_mut());
        if let Some(open) = oid.is_valid().then(|| OpenRel::locked(oid)).flatten() {
            check(open.rel(), Snap::new(pg_sys::GetActiveSnapshot()));
        }
    }
}
