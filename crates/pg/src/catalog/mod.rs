//! Catalog lookups by OID. They need a transaction, and raise an error for an object that does not exist.

pub mod aggregate_support;
mod builtin;
pub mod caches;
pub mod collation;
pub mod column_widths;
pub mod columns;
pub mod constraints;
pub mod equality;
pub mod expressions;
pub mod foreign_key;
pub mod implicit_code;
pub mod invalidation;
pub mod inventory;
mod kinds;
pub mod label;
pub mod large_object;
pub mod lookup;
pub mod name_changes;
pub mod names;
pub mod object_access;
pub mod operator_schemas;
pub mod operators;
pub mod options;
pub mod privileges;
pub mod relations;
pub mod roles;
pub mod rows;
pub mod schemas;
pub mod sequences;
pub mod statistic;
pub mod statistic_transfer;
pub mod timescale_alias;
pub mod types;
pub mod unsharded;
pub mod whole_table;

pub use builtin::{BuiltinType, Catalog, is_user_defined};
pub use kinds::{RelKind, TypeKind, Volatility};

use super::error::OrochiError;
use crate::ffi::headers;
use crate::pg_sys::{self, Datum, Oid, SysCacheIdentifier};
use std::ffi::{CStr, CString};

macro_rules! lookups {
    ($($(#[$doc:meta])* $name:ident: $function:ident -> $result:ty;)*) => {$(
        $(#[$doc])*
        pub fn $name(object: Oid) -> $result {
            // SAFETY: a system cache lookup that takes and returns plain values.
            unsafe { pg_sys::$function(object) as $result }
        }
    )*};
}
use lookups;

lookups! {
    volatility: func_volatile -> u8;
    is_strict: func_strict -> bool;
    is_leakproof: get_func_leakproof -> bool;
    /// The type below all domains.
    base_type: getBaseType -> Oid;
    /// Invalid unless the type is an array.
    element_type: get_element_type -> Oid;
    /// Invalid unless the type is a range.
    range_subtype: get_range_subtype -> Oid;
    /// Invalid unless the type is a multirange.
    multirange_range: get_multirange_range -> Oid;
    type_kind: get_typtype -> u8;
    type_collation: get_typcollation -> Oid;
    /// Invalid unless the type is composite.
    type_relation: get_typ_typrelid -> Oid;
    relation_kind: get_rel_relkind -> u8;
    is_temporary_schema: isAnyTempNamespace -> bool;
}

/// Whether an object has the same OID in every installation of this major.
pub fn is_builtin(object: Oid) -> bool {
    object.to_u32() < pg_sys::FirstGenbkiObjectId
}

/// Whether strings that are equal under a collation, or without one, have the same bytes.
pub fn is_deterministic(collation: Oid) -> bool {
    // SAFETY: a system cache lookup.
    collation == pg_sys::InvalidOid || unsafe { pg_sys::get_collation_isdeterministic(collation) }
}

/// Whether an operator is an equality of a hash operator family.
pub fn is_hash_equality(operator: Oid, family: Oid) -> bool {
    // SAFETY: a system cache lookup.
    unsafe { pg_sys::get_op_opfamily_strategy(operator, family) == pg_sys::HTEqualStrategyNumber as i32 }
}

/// The name of a type in SQL, with its schema.
pub fn type_name(kind: Oid) -> String {
    let flags = (pg_sys::FORMAT_TYPE_TYPEMOD_GIVEN | pg_sys::FORMAT_TYPE_FORCE_QUALIFY) as u16;
    // SAFETY: returns a terminated string or raises an error.
    unsafe { CStr::from_ptr(pg_sys::format_type_extended(kind, -1, flags)) }.to_string_lossy().into_owned()
}

/// What separates the elements in the text of an array.
pub fn delimiter(element: Oid) -> u8 {
    let (mut found, mut parameter, mut function) = (0, pg_sys::InvalidOid, pg_sys::InvalidOid);
    let input = pg_sys::IOFuncSelector::IOFunc_input;
    // SAFETY: a catalog lookup that writes to locals.
    unsafe {
        pg_sys::get_type_io_data(element, input, &mut 0, &mut false, &mut 0, &mut found, &mut parameter, &mut function)
    };
    found as u8
}

/// The types of the fields of a composite type.
pub fn field_types(kind: Oid) -> Vec<Oid> {
    // SAFETY: the descriptor is a copy in the current memory context.
    let fields = unsafe { super::compat::attributes(pg_sys::lookup_rowtype_tupdesc_copy(kind, -1)) };
    fields.iter().filter(|field| !field.attisdropped).map(|field| field.atttypid).collect()
}

/// Whether a relation has this name, in a schema or else on the search path.
pub fn relation_exists(schema: Option<&str>, name: &str) -> bool {
    let text = |name: &str| CString::new(name).ok().filter(|_| name.len() < pg_sys::NAMEDATALEN as usize);
    let Some(name) = text(name) else { return false };
    // SAFETY: lookups by terminated names.
    let found = unsafe {
        match schema.and_then(text) {
            Some(schema) => pg_sys::get_relname_relid(name.as_ptr(), pg_sys::get_namespace_oid(schema.as_ptr(), true)),
            None => pg_sys::RelnameGetRelid(name.as_ptr()),
        }
    };
    found != pg_sys::InvalidOid
}

/// Calls `read` with a function that returns the columns of a catalog row by number. Values by reference are valid until it returns.
fn with_row<R>(cache: SysCacheIdentifier::Type, key: Oid, read: impl FnOnce(&dyn Fn(u32) -> Datum) -> R) -> R {
    // SAFETY: the row stays pinned while its columns are read. Callers name existing columns.
    let column = |row, number: u32| unsafe { pg_sys::SysCacheGetAttr(cache as i32, row, number as i16, &mut false) };
    cached_row(cache, key, |row| read(&|number| column(row, number)))
        .unwrap_or_else(|| OrochiError::Internal(format!("cache lookup failed for object {}", key.to_u32())).raise())
}

/// Reads a row while it is pinned. The cache's only key must be an OID.
pub(super) fn cached_row<R>(
    cache: SysCacheIdentifier::Type,
    key: Oid,
    read: impl FnOnce(pg_sys::HeapTuple) -> R,
) -> Option<R> {
    // SAFETY: the row is released once, here or by the abort after an error.
    unsafe {
        let row = std::ptr::NonNull::new(pg_sys::SearchSysCache1(cache as i32, key.into()))?.as_ptr();
        let result = read(row);
        pg_sys::ReleaseSysCache(row);
        Some(result)
    }
}

fn oid(value: Datum) -> Oid {
    Oid::from(value.value() as u32)
}

/// A row of `pg_proc`.
pub struct Function {
    pub name: String,
    pub is_aggregate: bool,
    pub arguments: Vec<Oid>,
    pub result: Oid,
}

impl Function {
    /// Invalid if there is none. Checks no privileges.
    pub fn find(schema: &CStr, name: &CStr, arguments: &[Oid]) -> Oid {
        // SAFETY: the keys of this cache are a name, an oidvector and a schema.
        unsafe {
            let (schema, types) = (
                pg_sys::get_namespace_oid(schema.as_ptr(), true),
                pg_sys::buildoidvector(arguments.as_ptr(), arguments.len() as i32),
            );
            pg_sys::GetSysCacheOid(
                SysCacheIdentifier::PROCNAMEARGSNSP as i32,
                1,
                name.as_ptr().into(),
                types.into(),
                schema.into(),
                0.into(),
            )
        }
    }

    pub fn get(function: Oid) -> Self {
        // SAFETY: these columns are NOT NULL and of type name and oidvector.
        with_row(SysCacheIdentifier::PROCOID, function, |column| unsafe {
            let arguments = &*column(pg_sys::Anum_pg_proc_proargtypes).cast_mut_ptr::<pg_sys::oidvector>();
            let text = |text| CStr::from_ptr(text).to_string_lossy().into_owned();
            Self {
                name: text(column(pg_sys::Anum_pg_proc_proname).cast_mut_ptr()),
                is_aggregate: column(pg_sys::Anum_pg_proc_prokind).value() as u8 == pg_sys::PROKIND_AGGREGATE,
                arguments: arguments.values.as_slice(arguments.dim1 as usize).to_vec(),
                result: oid(column(pg_sys::Anum_pg_proc_prorettype)),
            }
        })
    }
}

/// An object, as its catalog and its OID.
pub type Object = (Oid, Oid);

/// What `pg_depend` says an object depends on. That never includes built-in objects.
pub fn dependencies((catalog, object): Object) -> Vec<Object> {
    let keys = [(1, pg_sys::F_OIDEQ, catalog.into()), (2, pg_sys::F_OIDEQ, object.into())];
    // SAFETY: the keys are the index's first columns. All columns have fixed offsets.
    unsafe {
        super::access::row_scan::catalog_rows(
            headers::DependRelationId.into(),
            headers::DependDependerIndexId,
            &keys,
            |row| {
                let row = pg_sys::heap_tuple_get_struct::<headers::FormData_pg_depend>(row);
                ((*row).refclassid, (*row).refobjid)
            },
        )
    }
}

pub fn is_extension_member((catalog, object): Object) -> bool {
    // SAFETY: a catalog scan that takes and returns plain values.
    unsafe { pg_sys::getExtensionOfObject(catalog, object) != pg_sys::InvalidOid }
}

/// The name of the extension that an object belongs to.
pub fn extension_of((catalog, object): Object) -> Option<String> {
    // SAFETY: catalog scans. The name is null for an invalid OID, and otherwise a terminated copy.
    unsafe {
        let name = pg_sys::get_extension_name(pg_sys::getExtensionOfObject(catalog, object));
        (!name.is_null()).then(|| CStr::from_ptr(name).to_string_lossy().into_owned())
    }
}

/// Checks no privileges.
pub fn find_type(schema: &str, name: &str) -> Option<Oid> {
    let (schema, name, none) = (CString::new(schema).ok()?, CString::new(name).ok()?, Datum::null());
    // SAFETY: the keys of this cache are a terminated name and a schema.
    let found = unsafe {
        let schema = pg_sys::get_namespace_oid(schema.as_ptr(), true);
        pg_sys::GetSysCacheOid(
            SysCacheIdentifier::TYPENAMENSP as i32,
            1,
            name.as_ptr().into(),
            schema.into(),
            none,
            none,
        )
    };
    (found != pg_sys::InvalidOid).then_some(found)
}

/// Their text is a name, and their value differs between servers.
const OID_ALIASES: [Oid; 11] = [
    pg_sys::REGCLASSOID,
    pg_sys::REGCOLLATIONOID,
    pg_sys::REGCONFIGOID,
    pg_sys::REGDICTIONARYOID,
    pg_sys::REGNAMESPACEOID,
    pg_sys::REGOPEROID,
    pg_sys::REGOPERATOROID,
    pg_sys::REGPROCOID,
    pg_sys::REGPROCEDUREOID,
    pg_sys::REGROLEOID,
    pg_sys::REGTYPEOID,
];

#[inline]
pub fn is_oid_alias(kind: Oid) -> bool {
    OID_ALIASES.contains(&kind)
}

/// Whether the text of a type's values depends on `search_path`.
pub fn contains_oid_alias(kind: Oid) -> bool {
    use BuiltinType::*;
    let is_common = [Int4, Int8, Text, Numeric, TimestampTz, Varchar, Bool, Uuid].iter().any(|it| it.is(kind));
    !is_common && type_contains(kind, &OID_ALIASES)
}

/// Looks through domains, arrays, ranges and composite types.
pub fn type_contains(kind: Oid, wanted: &[Oid]) -> bool {
    any_type_within(kind, &|part| wanted.contains(&part))
}

/// The same for a condition.
pub fn any_type_within(kind: Oid, wanted: &dyn Fn(Oid) -> bool) -> bool {
    crate::memory::stack::check_depth();
    wanted(kind)
        || match type_kind(kind) {
            pg_sys::TYPTYPE_DOMAIN => any_type_within(base_type(kind), wanted),
            pg_sys::TYPTYPE_RANGE => any_type_within(range_subtype(kind), wanted),
            pg_sys::TYPTYPE_MULTIRANGE => any_type_within(multirange_range(kind), wanted),
            pg_sys::TYPTYPE_COMPOSITE => field_types(kind).into_iter().any(|field| any_type_within(field, wanted)),
            _ => Some(element_type(kind))
                .is_some_and(|element| element != pg_sys::InvalidOid && any_type_within(element, wanted)),
        }
}

/// Their input functions always fail.
pub const TYPES_WITHOUT_INPUT: [Oid; 7] = [
    pg_sys::GTSVECTOROID,
    pg_sys::PG_BRIN_BLOOM_SUMMARYOID,
    pg_sys::PG_BRIN_MINMAX_MULTI_SUMMARYOID,
    pg_sys::PG_DEPENDENCIESOID,
    pg_sys::PG_MCV_LISTOID,
    pg_sys::PG_NDISTINCTOID,
    pg_sys::PG_NODE_TREEOID,
];
