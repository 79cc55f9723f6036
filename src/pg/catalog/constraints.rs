//! Lookups and changes in `pg_constraint`.

use crate::pg::compat::{oid_list, pointers};
use crate::pg::partition::stand_in;
use crate::pg::pg_sys::ffi::pg_guard_ffi_boundary;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel};
use std::ffi::{CStr, CString, c_char};

/// OIDs of pg_constraint, and of its index on name and schema.
pub const CATALOG: u32 = 2606;
const BY_NAME: u32 = 2664;

/// The schema that SET CONSTRAINTS finds a name in, and the tables that have such a constraint there. Takes no snapshot for the transaction, as that statement does not.
///
/// # Safety
/// `name` must be valid.
pub unsafe fn find(name: *const pg_sys::RangeVar) -> Option<(Oid, Vec<Oid>)> {
    // SAFETY: the caller's promise; the keys are those of the index, and rows are read while the scan has them.
    unsafe {
        let schemas = match (*name).schemaname.is_null() {
            true => oid_list(pg_sys::fetch_search_path(true)),
            false => vec![pg_sys::LookupExplicitNamespace((*name).schemaname, false)],
        };
        let lock = pg_sys::AccessShareLock as pg_sys::LOCKMODE;
        let catalog = pg_sys::table_open(CATALOG.into(), lock);
        let mut key = pg_sys::ScanKeyData::default();
        let (column, equals) =
            (pg_sys::get_attnum(CATALOG.into(), c"conname".as_ptr()), pg_sys::BTEqualStrategyNumber as u16);
        pg_sys::ScanKeyInit(&mut key, column, equals, pg_sys::F_NAMEEQ.into(), (*name).relname.into());
        let scan = pg_sys::systable_beginscan(catalog, BY_NAME.into(), true, std::ptr::null_mut(), 1, &mut key);
        let columns = [c"connamespace", c"conrelid"].map(|column| pg_sys::get_attnum(CATALOG.into(), column.as_ptr()));
        let next = || {
            let row = std::ptr::NonNull::new(pg_sys::systable_getnext(scan))?.as_ptr();
            let value = |column: i16| pg_sys::heap_getattr(row, column.into(), (*catalog).rd_att, &mut false).value();
            Some((Oid::from(value(columns[0]) as u32), Oid::from(value(columns[1]) as u32)))
        };
        let all: Vec<_> = std::iter::from_fn(next).collect();
        pg_sys::systable_endscan(scan);
        pg_sys::table_close(catalog, lock);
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
    // SAFETY: the lookup returns null or a terminated string.
    unsafe {
        let name = pg_sys::get_constraint_name(constraint);
        (!name.is_null()).then(|| CStr::from_ptr(name).to_string_lossy().into_owned())
    }
}

fn oid_column(constraint: Oid, column: &CStr) -> Option<Oid> {
    let unused = pg_sys::Datum::from(0);
    // SAFETY: the cache has one key, and the callers name NOT NULL columns of type oid.
    valid(unsafe {
        pg_sys::GetSysCacheOid(
            BY_OID,
            pg_sys::get_attnum(CATALOG.into(), column.as_ptr()),
            constraint.into(),
            unused,
            unused,
            unused,
        )
    })
}

/// The constraint from which PostgreSQL derived this one for a partition, or the constraint itself.
pub fn root(mut constraint: Oid) -> Oid {
    while let Some(parent) = oid_column(constraint, c"conparentid") {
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
    oid_column(constraint, c"conrelid")
}

/// The table that a foreign key references.
pub fn referenced_table(constraint: Oid) -> Option<Oid> {
    oid_column(constraint, c"confrelid")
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
    // SAFETY: the row is a checked copy, and one boolean column of it is replaced.
    unsafe {
        let Some(old) = stand_in::entry(BY_OID, constraint, 0).as_mut() else { return };
        let lock = pg_sys::RowExclusiveLock as pg_sys::LOCKMODE;
        let catalog = pg_sys::table_open(CATALOG.into(), lock);
        let mut column = [i32::from(pg_sys::get_attnum(CATALOG.into(), c"convalidated".as_ptr()))];
        let (mut value, mut is_null) = ([pg_sys::Datum::from(is_validated)], [false]);
        let new = pg_sys::heap_modify_tuple_by_cols(
            old,
            (*catalog).rd_att,
            1,
            column.as_mut_ptr(),
            value.as_mut_ptr(),
            is_null.as_mut_ptr(),
        );
        pg_sys::CatalogTupleUpdate(catalog, &raw mut old.t_self, new);
        pg_sys::table_close(catalog, lock);
        pg_sys::CommandCounterIncrement();
    }
}
