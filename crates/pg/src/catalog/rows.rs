//! Direct updates of catalog rows.

use crate::pg_sys::{self, LOCKMODE, Oid};

/// The object address of a relation.
pub fn address(relation: Oid) -> pg_sys::ObjectAddress {
    pg_sys::ObjectAddress { classId: pg_sys::RelationRelationId, objectId: relation, objectSubId: 0 }
}

/// A row of a catalog that is found by one of its unique keys, as a copy.
///
/// # Safety
/// `cache` must be one with such a key.
pub unsafe fn entry(cache: i32, key: Oid, number: pg_sys::AttrNumber) -> pg_sys::HeapTuple {
    let zero = pg_sys::Datum::from(0usize);
    // SAFETY: the cache is keyed by an OID and at most a column number, both passed by value.
    unsafe { pg_sys::SearchSysCacheCopy(cache, key.into(), number.into(), zero, zero) }
}

// PRIVATE: [catalog] `change_row` updates the fixed part of any catalog row. It takes no tuple lock, and relies on its
// caller's relation lock.
// Check: `check_lock_if_inplace_updateable_rel`.
/// Changes the fixed part of a catalog's row.
///
/// # Safety
/// `Form` must describe it, `cache` find it by its OID, and what the row is about be locked against everybody else.
pub unsafe fn change_row<Form>(
    catalog: Oid,
    cache: pg_sys::SysCacheIdentifier::Type,
    oid: Oid,
    change: impl FnOnce(&mut Form),
) {
    // SAFETY: the lock keeps the row in existence, and its copy starts with a `Form`.
    unsafe {
        let catalog = pg_sys::table_open(catalog, pg_sys::RowExclusiveLock as LOCKMODE);
        let tuple = entry(cache as i32, oid, 0);
        change(&mut *pg_sys::GETSTRUCT(tuple).cast::<Form>());
        pg_sys::CatalogTupleUpdate(catalog, &mut (*tuple).t_self, tuple);
        pg_sys::heap_freetuple(tuple);
        pg_sys::table_close(catalog, pg_sys::RowExclusiveLock as LOCKMODE);
    }
}

/// Changes a relation's row in pg_class.
///
/// # Safety
/// The relation must be locked against everybody else.
pub unsafe fn change_class(relation: Oid, change: impl FnOnce(&mut pg_sys::FormData_pg_class)) {
    // SAFETY: the catalog, the cache and the form are those of pg_class, and the relation is locked.
    unsafe { change_row(pg_sys::RelationRelationId, pg_sys::SysCacheIdentifier::RELOID, relation, change) }
}
