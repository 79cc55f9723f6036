//! Copies all packed entries into the B-tree before a reader that does not know them searches it.

use super::{known_readers, may_be_packed};
use crate::columnar::packed::Packed;
use crate::columnar::packed::cursor::Cursor;
use crate::columnar::store::key::RowNumber;
use crate::columnar::store::tid;
use crate::columnar::unique_keys;
use crate::pg::access::relation::TableMutex;
use crate::pg::error::OrochiError;
use crate::pg::index::btree::{Btree, Entry};
use crate::pg::session_state::Scoped;
use crate::pg::transaction::state;
use crate::pg::{LockMode, OpenRel, Rel, check_for_interrupts, pg_sys, server};
use pgrx::PgSqlErrorCode;
use std::cell::Cell;

/// A scanned index is open, and `index_beginscan` takes another relcache reference before it begins the table's fetch.
const SCAN_REFERENCES: usize = 2;

thread_local! {
    /// See [`without`].
    static IS_SUPPRESSED: Cell<bool> = const { Cell::new(false) };
}

/// Runs code whose index scans do not need a complete B-tree.
pub fn without<T>(body: impl FnOnce() -> T) -> T {
    let _scope = Scoped::set(&IS_SUPPRESSED, true);
    body()
}

// PRIVATE: [relcache] Takes a nonzero `InterruptHoldoffCount` for the page lock of a unique check. A wrong guess loses
// rows.
// Check: `_bt_check_unique`, `LWLockAcquire`; scans that begin while interrupts are held.
/// Call when a scan of any index of a columnar table begins.
#[inline]
pub fn before_scan(table: Rel) {
    // A unique check also begins a fetch, and already has its copies. It holds a page lock, which holds off interrupts.
    // SAFETY: reads a variable of this process.
    if may_be_packed(table) && unsafe { pg_sys::InterruptHoldoffCount } == 0 && !IS_SUPPRESSED.get() {
        complete_scanned(table);
    }
}

// PRIVATE: [relcache] Infers which index is scanned from `rd_refcnt`. A wrong guess loses rows.
// Check: `index_beginscan` takes its reference before it calls `table_index_fetch_begin`.
/// PostgreSQL does not say which index is scanned, so this completes all that can be.
fn complete_scanned(table: Rel) {
    // Until an index is locked, only its catalog data is read.
    let open: Vec<_> = table.index_oids().into_iter().filter_map(OpenRel::again).collect();
    let ready = || open.iter().map(OpenRel::rel).filter(|index| index.is_ready_index());
    // The pre-check of ON CONFLICT copies the entries of its key, through the callback that `adopt` installs.
    let is_precheck = |index: Rel| known_readers::is_upsert_executor() && unique_keys::adopt(index);
    // One more reference is this function's.
    for index in ready().filter(|index| known_readers::other_references(*index) > SCAN_REFERENCES) {
        // SAFETY: searches a list of this process.
        if !is_precheck(index) && !unsafe { pg_sys::ReindexIsProcessingIndex(index.oid()) } {
            require(table, index);
        }
    }
}

/// Ensures that the B-tree of a locked index has all entries, or raises an error.
pub fn require(table: Rel, index: Rel) {
    let packed = may_be_packed(table).then(|| super::packed(index)).flatten();
    let Some(packed) = packed.filter(|packed| !packed.is_complete()) else { return };
    // The lock that serializes the copying does not exclude parallel workers from each other.
    if server::in_recovery() || state::in_parallel_mode() {
        OrochiError::OperationFailed {
            what: format!("could not scan packed index \"{}\"", index.name()),
            sqlstate: PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
            detail: "The scan needs a dense index, and a standby or parallel query cannot expand a packed one.".into(),
            hint: Some("Retry the transaction. If another extension reads the index, rebuild it in the dense format."),
        }
        .raise();
    }
    pgrx::log!("expanding packed index \"{}\" for a scan that needs a dense index", index.name());
    let locked = OpenRel::index(index.oid(), LockMode::RowExclusive);
    complete(table, packed);
    locked.unlock(LockMode::RowExclusive);
}

/// Includes deleted rows, because their deletion may roll back. The copies and the mark never do.
fn complete(table: Rel, packed: Packed) {
    let mut cursor = Cursor::new(packed);
    cursor.seek_first();
    while let Some(first) = cursor.current().cloned() {
        copy_key(table, packed.index, &mut cursor, &first.entry(), |_| true);
    }
    packed.mark_complete();
}

/// Moves the cursor past the entries with a key, and adds the wanted ones to the B-tree unless they are there.
/// Takes 8 bytes of memory for each entry that the B-tree has for this key.
pub fn copy_key(
    table: Rel,
    index: Btree,
    cursor: &mut Cursor,
    key: &impl Entry,
    is_wanted: impl Fn(RowNumber) -> bool,
) {
    let mut locked = None;
    while let Some(found) = cursor.current().filter(|found| index.compare(&found.entry(), key).is_eq()) {
        check_for_interrupts();
        if is_wanted(found.row()) {
            let (_, present) = locked.get_or_insert_with(|| {
                let (mutex, mut present) = (TableMutex::take(index.rel()), Vec::<RowNumber>::new());
                without(|| index.search(table, key, |tid| present.extend(tid::from_tid(tid))));
                (mutex, present)
            });
            if present.binary_search(&found.row()).is_err() {
                index.insert(table, &found.entry(), tid::to_tid(found.row()));
            }
        }
        cursor.step(true);
    }
}
