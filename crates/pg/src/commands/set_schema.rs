//! SET SCHEMA for relations with generated names, which give way in a collision.

use crate::catalog::cached_row;
use crate::catalog::relations;
use crate::pg_sys::{self, Oid, SysCacheIdentifier};
use crate::{LockMode, OpenRel};
use std::ffi::{CStr, CString};

/// Moves a table with its indexes and types. Checks no privileges, and fires no event triggers.
pub fn move_table(table: Oid, schema: Oid) {
    let open = OpenRel::table(table, LockMode::AccessExclusive);
    let old = open.rel().schema();
    if old == schema {
        return;
    }
    // SAFETY: the table is open and locked as for ALTER TABLE, and has a row type with an array type. Names are terminated.
    unsafe {
        for relation in std::iter::once(table).chain(open.rel().index_oids()) {
            if let Some(name) = replacement_name(relation, schema) {
                pg_sys::RenameRelationInternal(relation, name.as_ptr(), true, relation != table);
                pg_sys::CommandCounterIncrement();
            }
        }
        let array = pg_sys::get_array_type(pg_sys::get_rel_type_id(table));
        if let Some(name) = type_name(array).and_then(|name| avoid_collision(&name, old, schema)) {
            pg_sys::RenameTypeInternal(array, name.as_ptr(), old);
            pg_sys::CommandCounterIncrement();
        }
        pg_sys::AlterTableNamespaceInternal(open.rel().raw(), old, schema, pg_sys::new_object_addresses());
        pg_sys::CommandCounterIncrement();
    }
}

/// The name that a relation needs before it can move to a schema; `None` if it can keep its own.
pub fn replacement_name(relation: Oid, schema: Oid) -> Option<CString> {
    let class = relations::class(relation).filter(|class| class.relnamespace != schema)?;
    // SAFETY: a catalog name is terminated.
    avoid_collision(unsafe { CStr::from_ptr(class.relname.data.as_ptr()) }, class.relnamespace, schema)
}

/// If `name` is taken in the new schema, the first of `name_1`, `name_2` and so on that is free in both.
fn avoid_collision(name: &CStr, old: Oid, new: Oid) -> Option<CString> {
    let numbered = |number: u32| {
        let suffix = CString::new(number.to_string()).unwrap_or_default();
        // SAFETY: takes terminated strings, and returns one that fits a name.
        unsafe { CStr::from_ptr(pg_sys::makeObjectName(name.as_ptr(), std::ptr::null(), suffix.as_ptr())) }.to_owned()
    };
    is_taken(name, new)
        .then(|| (1..u32::MAX).map(numbered).find(|name| !is_taken(name, old) && !is_taken(name, new)))?
}

fn is_taken(name: &CStr, schema: Oid) -> bool {
    [SysCacheIdentifier::RELNAMENSP, SysCacheIdentifier::TYPENAMENSP].into_iter().any(|cache| {
        // SAFETY: both caches are keyed by a terminated name and a schema.
        unsafe { pg_sys::SearchSysCacheExists(cache as i32, name.as_ptr().into(), schema.into(), 0.into(), 0.into()) }
    })
}

fn type_name(kind: Oid) -> Option<CString> {
    // SAFETY: the name is terminated, and copied while the row is pinned.
    cached_row(SysCacheIdentifier::TYPEOID, kind, |row| unsafe {
        let form = pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_type>(row);
        CStr::from_ptr((*form).typname.data.as_ptr()).to_owned()
    })
}
