//! Finds objects by name or through another object. Takes no locks and checks no privileges.

use super::{Catalog, lookups};
use crate::OidExt;
use crate::access::row_scan::catalog_rows;
use crate::pg_sys::{self, AttrNumber, Oid};
use std::ffi::CStr;

pub fn schema(name: &CStr) -> Option<Oid> {
    // SAFETY: the lookup only reads `name`, which is a C string.
    unsafe { pg_sys::get_namespace_oid(name.as_ptr(), true) }.valid()
}

pub fn role(name: &CStr) -> Option<Oid> {
    // SAFETY: the lookup only reads `name`, which is a C string.
    unsafe { pg_sys::get_role_oid(name.as_ptr(), true) }.valid()
}

/// Raises PostgreSQL's error if there is none.
pub fn required_schema(name: &CStr) -> Oid {
    // SAFETY: the lookup only reads `name`, which is a C string.
    unsafe { pg_sys::get_namespace_oid(name.as_ptr(), false) }
}

pub fn relation_in(schema: Oid, name: &CStr) -> Option<Oid> {
    // SAFETY: the lookup only reads `name`, which is a C string.
    unsafe { pg_sys::get_relname_relid(name.as_ptr(), schema) }.valid()
}

pub fn relation(schema_name: &CStr, name: &CStr) -> Option<Oid> {
    relation_in(schema(schema_name)?, name)
}

/// The relations with this name in any schema.
pub fn relations_named(name: &CStr) -> Vec<Oid> {
    // SAFETY: this index of `pg_class` starts with `relname`.
    unsafe { named(Catalog::Relation, pg_sys::ClassNameNspIndexId, name) }
}

pub fn function_schema(function: Oid) -> Oid {
    // SAFETY: a system cache lookup, which returns an invalid OID for an unknown function.
    unsafe { pg_sys::get_func_namespace(function) }
}

/// The functions with this name in any schema.
pub fn functions_named(name: &CStr) -> Vec<Oid> {
    // SAFETY: this index of `pg_proc` starts with `proname`.
    unsafe { named(Catalog::Function, pg_sys::ProcedureNameArgsNspIndexId, name) }
}

/// The types with this name in any schema.
pub fn types_named(name: &CStr) -> Vec<Oid> {
    // SAFETY: this index of `pg_type` starts with `typname`.
    unsafe { named(Catalog::Type, pg_sys::TypeNameNspIndexId, name) }
}

/// # Safety
/// The catalog's first columns must be the OID and the name, and the index must start with the name.
unsafe fn named(catalog: Catalog, index: u32, name: &CStr) -> Vec<Oid> {
    let keys = [(2, pg_sys::F_NAMEEQ, name.as_ptr().into())];
    // SAFETY: names are compared as terminated strings, and each row starts with its OID.
    unsafe { catalog_rows(catalog.oid(), index, &keys, |row| *pg_sys::heap_tuple_get_struct::<Oid>(row)) }
}

/// System columns have negative numbers.
pub fn column(relation: Oid, name: &CStr) -> Option<AttrNumber> {
    // SAFETY: the lookup only reads `name`, which is a C string.
    Some(unsafe { pg_sys::get_attnum(relation, name.as_ptr()) }).filter(|number| *number != 0)
}

/// Invalid if there is no such column.
pub fn column_type(relation: Oid, column: AttrNumber) -> Oid {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::get_atttype(relation, column) }
}

/// `None` unless `index` is an index.
pub fn index_table(index: Oid) -> Option<Oid> {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe { pg_sys::IndexGetRelation(index, true) }.valid()
}

lookups! {
    /// Invalid if the relation does not exist.
    relation_schema: get_rel_namespace -> Oid;
    /// Invalid if the relation has none.
    row_type: get_rel_type_id -> Oid;
    is_partition: get_rel_relispartition -> bool;
    is_valid_index: get_index_isvalid -> bool;
    /// Whether it is this session's temporary schema.
    is_own_temporary_schema: isTempNamespace -> bool;
}

pub fn table_access_method(name: &CStr) -> Option<Oid> {
    // SAFETY: a catalog lookup by a terminated name.
    unsafe { pg_sys::get_am_oid(name.as_ptr(), true) }.valid()
}
