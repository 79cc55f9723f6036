//! The indexes of a storage relation. There is one, except during a REINDEX CONCURRENTLY or after a failed one
//! (docs/internals/storage.md, "The storage index").

use super::heap;
use crate::pg::ffi::infallible;
use crate::pg::pg_sys::{self, Oid, SysCacheIdentifier};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{LockMode, OpenRel, Rel};

/// What pg_index says of an index.
#[derive(Clone, Copy)]
struct State {
    oid: Oid,
    is_valid: bool,
}

/// Opens the indexes that get entries, the valid one first. The lock on the storage relation keeps that so: a concurrent build waits for it before each step.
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
/// The relation cache cannot be asked: it takes these for indexes of the system, whose states it does not read again while they are open.
fn ready(storage: Rel) -> Vec<State> {
    let lock = LockMode::AccessShare;
    let catalog = OpenRel::part(pg_sys::IndexRelationId, lock);
    let mut key = pg_sys::ScanKeyData::default();
    // SAFETY: the key is that of the catalog's index, and rows are read while the scan has them; their columns up to the flags have fixed places.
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

/// Opens an index and brings the cache up to date, which VACUUM and REINDEX go by.
fn open_as(state: State, lock: LockMode) -> OpenRel {
    let index = OpenRel::index(state.oid, lock);
    // SAFETY: an open index has a copy of its pg_index row that is this process's own; PostgreSQL writes these fields so for other indexes.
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
    snapshot.does_not_see(written_by(index.oid())?).then_some(snapshot)
}

/// The transaction that has written a relation's row of pg_class.
fn written_by(oid: Oid) -> Option<pg_sys::TransactionId> {
    // SAFETY: within a transaction; the row is read before it is released.
    unsafe {
        let row = std::ptr::NonNull::new(pg_sys::SearchSysCache1(SysCacheIdentifier::RELOID as i32, oid.into()))?;
        let xid = heap::xmin(&*row.as_ref().t_data);
        pg_sys::ReleaseSysCache(row.as_ptr());
        Some(xid)
    }
}
