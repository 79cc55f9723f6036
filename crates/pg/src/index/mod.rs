//! Support for index access methods: columns, operator classes, scans and cost estimates.

pub mod btree;
pub mod build_scan;
pub mod conditions;
pub mod index_pages;
pub mod path;
pub mod reloptions;
pub mod scan_keys;
pub mod settings;
pub mod vacuum;

use super::Rel;
use crate::catalog::types::base_with_typmod;
use crate::pg_sys;

/// The type modifier of a column, counted from 0; -1 if it has none.
pub fn column_modifier(index: Rel, column: usize) -> i32 {
    let attribute = index.descriptor().attributes().get(column);
    // A domain has its own.
    attribute.map_or(-1, |attribute| base_with_typmod(attribute.atttypid, attribute.atttypmod).1)
}

/// Calls a support function of the key's operator class, which takes no argument and returns an integer.
pub fn support_code(index: Rel, number: u16) -> i32 {
    // SAFETY: the index is open; a class without the function is an error.
    unsafe {
        let function = pg_sys::index_getprocinfo(index.raw(), 1, number);
        pg_sys::OidFunctionCall0Coll((*function).fn_oid, pg_sys::InvalidOid).value() as i32
    }
}

// PRIVATE: [relcache] Points an index's `rd_indam` at a copy in its `rd_indexcxt`.
// Check: `InitIndexAmRoutine`, `RelationReloadIndexInfo`, `RelationDestroyRelation`.
/// Gives an open index an access method routine of its own, as changed by `edit`, until its cache entry is rebuilt.
///
/// The original is not written to, because from PostgreSQL 19 on all indexes of an access method share it.
///
/// # Safety
/// `index` must be an index with storage, and the new callbacks must work for it.
pub unsafe fn replace_routine(index: Rel, edit: impl FnOnce(&mut pg_sys::IndexAmRoutine)) {
    let entry = index.raw();
    // SAFETY: an open index has a routine, and a memory context that lives as long as the pointer to that routine.
    unsafe {
        let mut routine = *(*entry).rd_indam;
        edit(&mut routine);
        let copy =
            pg_sys::MemoryContextAlloc((*entry).rd_indexcxt, size_of_val(&routine)).cast::<pg_sys::IndexAmRoutine>();
        copy.write(routine);
        (*entry).rd_indam = copy;
    }
}
