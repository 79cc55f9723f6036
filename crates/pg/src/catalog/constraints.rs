//! Lookups and changes in `pg_constraint`.

use crate::access::row_scan::catalog_rows;
use crate::catalog;
use crate::catalog::names;
use crate::compat::{oid_list, pointers};
use crate::ffi::headers;
use crate::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg_sys::{self, Oid};
use crate::{LockMode, OpenRel};
use std::ffi::{CStr, CString, c_char};

/// The OID of pg_constraint.
pub const CATALOG: u32 = headers::ConstraintRelationId;

/// The schema that SET CONSTRAINTS finds a name in, and the tables that have such a constraint there. Takes no snapshot for the transaction, as that statement does not.
///
/// # Safety
/// `name` must be valid.
pub unsafe fn find(name: *const pg_sys::RangeVar) -> Option<(Oid, Vec<Oid>)> {
    // SAFETY: `name` is a live RangeVar with C strings. The key is the first column of the index, and each row is read before the next
    // is fetched.
    unsafe {
        let schemas = match (*name).schemaname.is_null() {
            true => oid_list(pg_sys::fetch_search_path(true)),
            false => vec![pg_sys::LookupExplicitNamespace((*name).schemaname, false)],
        };
        let keys = [(headers::Anum_pg_constraint_conname as i16, pg_sys::F_NAMEEQ, (*name).relname.into())];
        let all = catalog_rows(CATALOG.into(), headers::ConstraintNameNspIndexId, &keys, |row| {
            let row = pg_sys::heap_tuple_get_struct::<headers::FormData_pg_constraint>(row);
            ((*row).connamespace, (*row).conrelid)
        });
        let schema = schemas.into_iter().find(|schema| all.iter().any(|(own, _)| own == schema))?;
        Some((schema, all.into_iter().filter(|(own, _)| *own == schema).map(|(_, table)| table).collect()))
    }
}

const BY_OID: i32 = pg_sys::SysCacheIdentifier::CONSTROID as i32;

// From catalog/pg_constraint.h, for which pgrx has no bindings.
unsafe extern "C-unwind" {
    fn get_relation_constraint_oid(relation: Oid, name: *const c_char, missing_ok: bool) -> Oid;
    fn RenameConstraintById(constraint: Oid, name: *const c_char);
}

fn valid(oid: Oid) -> Option<Oid> {
    (oid != pg_sys::InvalidOid).then_some(oid)
}

/// The constraint of a table with this name.
pub fn by_name(table: Oid, name: &CStr) -> Option<Oid> {
    // SAFETY: a guarded catalog lookup with a terminated name.
    valid(unsafe { pg_guard_ffi_boundary(|| get_relation_constraint_oid(table, name.as_ptr(), true)) })
}

pub fn name(constraint: Oid) -> Option<String> {
    names::constraint(constraint).map(|name| name.to_string_lossy().into_owned())
}

fn oid_column(constraint: Oid, column: u32) -> Option<Oid> {
    let unused = pg_sys::Datum::from(0);
    // SAFETY: the cache has one key, and the callers name NOT NULL columns of type oid.
    valid(unsafe { pg_sys::GetSysCacheOid(BY_OID, column as i16, constraint.into(), unused, unused, unused) })
}

/// The constraint from which PostgreSQL derived this one for a partition, or the constraint itself.
pub fn root(mut constraint: Oid) -> Oid {
    while let Some(parent) = oid_column(constraint, headers::Anum_pg_constraint_conparentid) {
        constraint = parent;
    }
    constraint
}

/// Whether PostgreSQL derived a foreign key for a partition of the referenced table.
pub fn is_for_referenced_partition(constraint: Oid) -> bool {
    referenced_table(constraint) != referenced_table(root(constraint))
}

/// The table that has a constraint.
pub fn table(constraint: Oid) -> Option<Oid> {
    oid_column(constraint, headers::Anum_pg_constraint_conrelid)
}

/// The table that a foreign key references.
pub fn referenced_table(constraint: Oid) -> Option<Oid> {
    oid_column(constraint, headers::Anum_pg_constraint_confrelid)
}

/// The foreign keys of a locked table, including the derived ones.
pub fn foreign_keys(table: Oid) -> Vec<Oid> {
    let open = OpenRel::table(table, LockMode::NoLock);
    // SAFETY: the relation cache's list is copied before anything can invalidate it.
    unsafe {
        let keys = pointers::<pg_sys::ForeignKeyCacheInfo>(pg_sys::RelationGetFKeyList(open.rel().raw()));
        keys.into_iter().map(|key| (*key).conoid).collect()
    }
}

/// Renames a constraint without an index. Its table must be locked against other DDL.
pub fn rename(constraint: Oid, name: &str) {
    let name = CString::new(name).unwrap_or_default();
    // SAFETY: a guarded call with a terminated name, which raises an error if the constraint is missing.
    unsafe {
        pg_guard_ffi_boundary(|| RenameConstraintById(constraint, name.as_ptr()));
        pg_sys::CommandCounterIncrement();
    }
}

/// Sets `convalidated` without looking at rows. The table must be locked against other DDL.
pub fn set_validated(constraint: Oid, is_validated: bool) {
    update(constraint, |row| row.convalidated = is_validated);
    crate::server::next_command();
}

// PRIVATE: [catalog] Sets `convalidated` and `connoinherit`.
// Check: `ATExecValidateConstraint`.
/// Changes fixed-size columns of a constraint, if it exists. Its table must be locked against other DDL.
pub fn update(constraint: Oid, change: impl FnOnce(&mut headers::FormData_pg_constraint)) {
    let catalog = OpenRel::table(CATALOG.into(), LockMode::RowExclusive);
    // SAFETY: the row is a private copy that starts with these columns, and its allocation is padded.
    unsafe {
        if let Some(row) = catalog::rows::entry(BY_OID, constraint, 0).as_mut() {
            change(&mut *pg_sys::heap_tuple_get_struct(row));
            pg_sys::CatalogTupleUpdate(catalog.rel().raw(), &raw mut row.t_self, row);
        }
    }
    catalog.unlock(LockMode::RowExclusive);
}
