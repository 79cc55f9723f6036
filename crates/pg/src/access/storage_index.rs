//! The indexes of a storage relation. There is one, except during a REINDEX CONCURRENTLY or after a failed one
//! (docs/internals/storage.md, "The storage index").

use super::heap;
use super::keyscan::Key;
use super::leaves;
use crate::access::tid::Tid;
use crate::catalog::cached_row;
use crate::error::OrRaise;
use crate::ffi::infallible;
use crate::pg_sys::{self, Datum, Oid, SysCacheIdentifier};
use crate::transaction::snapshot::Snap;
use crate::{LockMode, OpenRel, Rel};

/// The flags of an index in pg_index.
#[derive(Clone, Copy)]
struct State {
    oid: Oid,
    is_valid: bool,
}

/// Opens the ready indexes, the valid one first. The set is stable, because a concurrent build waits for the lock on
/// the storage relation before each phase.
pub fn open(storage: Rel, lock: LockMode) -> Vec<OpenRel> {
    if let [only] = storage.index_oids()[..] {
        let index = OpenRel::index(only, lock);
        // SAFETY: an open index has its pg_index row.
        if unsafe { (*(*index.rel().raw()).rd_index).indisvalid } {
            return vec![index];
        }
    }
    let mut states = ready(storage);
    states.sort_by_key(|state| !state.is_valid);
    states.into_iter().map(|state| open_as(state, lock)).collect()
}

/// The indexes that are ready for entries, as of one moment.
///
/// The relcache may be stale: it treats TOAST indexes as system indexes, whose flags it does not reload while they are open.
fn ready(storage: Rel) -> Vec<State> {
    let lock = LockMode::AccessShare;
    let catalog = OpenRel::part(pg_sys::IndexRelationId, lock);
    let mut key = pg_sys::ScanKeyData::default();
    // SAFETY: the key matches the catalog's index, and rows are read before the scan advances. The columns up to the
    // flags have fixed offsets.
    let states = unsafe {
        let (column, equals) = (pg_sys::Anum_pg_index_indrelid as i16, pg_sys::BTEqualStrategyNumber as u16);
        pg_sys::ScanKeyInit(&mut key, column, equals, pg_sys::F_OIDEQ.into(), storage.oid().into());
        let by_table = pg_sys::IndexIndrelidIndexId.into();
        let scan = pg_sys::systable_beginscan(catalog.rel().raw(), by_table, true, std::ptr::null_mut(), 1, &mut key);
        let states = std::iter::from_fn(|| std::ptr::NonNull::new(pg_sys::systable_getnext(scan)))
            .map(|row| &*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_index>(row.as_ptr()))
            .filter(|form| form.indisready)
            .map(|form| State { oid: form.indexrelid, is_valid: form.indisvalid })
            .collect();
        pg_sys::systable_endscan(scan);
        states
    };
    catalog.unlock(lock);
    states
}

// PRIVATE: [relcache] Refreshes `indisready` and `indisvalid` in a storage index's `rd_index`.
// Check: `RelationReloadIndexInfo`.
/// Opens an index and refreshes its cached flags, which VACUUM and REINDEX read.
fn open_as(state: State, lock: LockMode) -> OpenRel {
    let index = OpenRel::index(state.oid, lock);
    // SAFETY: an open index has a backend-local copy of its pg_index row, which PostgreSQL updates in the same way for other indexes.
    unsafe {
        let form = (*index.rel().raw()).rd_index;
        ((*form).indisready, (*form).indisvalid) = (true, state.is_valid);
    }
    index
}

/// On a standby, the statement's snapshot if the index may have been rebuilt after it was taken.
#[inline]
pub fn older_standby_snapshot(index: Rel) -> Option<Snap> {
    // SAFETY: reads flags of this process. An active snapshot is an MVCC snapshot, and lives as long as the statement.
    let snapshot = unsafe {
        let on_standby = infallible::TransactionStartedDuringRecovery() && pg_sys::ActiveSnapshotSet();
        on_standby.then(|| Snap::new(pg_sys::GetActiveSnapshot()))?
    };
    snapshot.is_concurrent(written_by(index.oid())?.into()).then_some(snapshot)
}

/// The transaction that has written a relation's row of pg_class.
fn written_by(oid: Oid) -> Option<pg_sys::TransactionId> {
    // SAFETY: the row is pinned, and has a header.
    cached_row(SysCacheIdentifier::RELOID, oid, |row| unsafe { heap::xmin(&*(*row).t_data) })
}

/// Adds an entry. With `had_key`, the B-tree tries bottom-up deletion before it splits a page; for new keys that costs more than the split.
pub fn insert(storage: Rel, index: Rel, key: Key, mut tid: Tid, had_key: bool) {
    if leaves::insert(index, key, tid).or_raise() {
        return;
    }
    let (mut values, mut nulls) = ([Datum::from(key.id), Datum::from(key.seq)], [false; 2]);
    let (values, nulls, check) = (values.as_mut_ptr(), nulls.as_mut_ptr(), pg_sys::IndexUniqueCheck::UNIQUE_CHECK_NO);
    // SAFETY: both relations are open. The index of a TOAST relation is a B-tree of an OID and an integer, which needs no `IndexInfo`.
    unsafe {
        pg_sys::index_insert(
            index.raw(),
            values,
            nulls,
            tid.as_ptr(),
            storage.raw(),
            check,
            had_key,
            std::ptr::null_mut(),
        )
    };
}
