//! Searches all user-defined objects of a kind, without locking or caching any.

use super::{Catalog, RelKind, is_user_defined};
use crate::access::row_scan::catalog_rows;
use crate::ffi::headers;
use crate::pg_sys::{self, Oid, heap_tuple_get_struct};
use crate::{LockMode, OpenRel};
use pgrx::FromDatum;

/// `pg_attrdef` and its index on the table.
const DEFAULTS: (u32, u32) = (headers::AttrDefaultRelationId, headers::AttrDefaultIndexId);
const ADRELID: u32 = headers::Anum_pg_attrdef_adrelid;
const ADBIN: u32 = headers::Anum_pg_attrdef_adbin;

/// The tables that are not partitions, and have a column of one of these types.
pub fn tables_with_types(types: &[Oid]) -> Vec<Oid> {
    // SAFETY: each row has the structure of its catalog, and the key is the first column of its index.
    unsafe {
        let tables = catalog_rows(Catalog::Relation.oid(), pg_sys::ClassOidIndexId, &[], |row| {
            let class = &*heap_tuple_get_struct::<pg_sys::FormData_pg_class>(row);
            let is_table = [RelKind::TABLE, RelKind::PARTITIONED_TABLE].contains(&RelKind::new(class.relkind));
            (is_table && is_user_defined(class.oid) && !class.relispartition).then_some(class.oid)
        });
        let is_wanted = |row| types.contains(&(*heap_tuple_get_struct::<pg_sys::FormData_pg_attribute>(row)).atttypid);
        let has_column = |table: &Oid| {
            let keys = [(1, pg_sys::F_OIDEQ, (*table).into())];
            catalog_rows(Catalog::Attribute.oid(), pg_sys::AttributeRelidNumIndexId, &keys, is_wanted).contains(&true)
        };
        tables.into_iter().flatten().filter(has_column).collect()
    }
}

/// The logged tables with an access method, including partitions.
pub fn logged_tables_using(method: Oid) -> Vec<Oid> {
    // SAFETY: each row has the structure of its catalog.
    let tables = unsafe {
        catalog_rows(Catalog::Relation.oid(), pg_sys::ClassOidIndexId, &[], |row| {
            let class = &*heap_tuple_get_struct::<pg_sys::FormData_pg_class>(row);
            let is_logged = class.relpersistence as u8 == pg_sys::RELPERSISTENCE_PERMANENT;
            (class.relam == method && is_logged && RelKind::new(class.relkind) == RelKind::TABLE).then_some(class.oid)
        })
    };
    tables.into_iter().flatten().collect()
}

/// The tables with a default that calls one of these functions directly.
pub fn tables_with_defaults(functions: &[Oid]) -> Vec<Oid> {
    let calls = Vec::from_iter(functions.iter().map(|function| format!(":funcid {} ", function.to_u32())));
    let test = |tree: &str| calls.iter().any(|call| tree.contains(call));
    // SAFETY: the columns have the types `oid` and `pg_node_tree`.
    let found = unsafe { search(DEFAULTS.0.into(), DEFAULTS.1, [ADRELID, ADBIN], &test) };
    found.into_iter().map(|(table, _)| table).collect()
}

/// The tables with a trigger that executes one of these functions.
pub fn tables_with_triggers(functions: &[Oid]) -> Vec<Oid> {
    // SAFETY: the scan has no keys, and each row has the catalog's structure.
    let found = unsafe {
        catalog_rows(Catalog::Trigger.oid(), pg_sys::TriggerRelidNameIndexId, &[], |row| {
            let trigger = &*heap_tuple_get_struct::<pg_sys::FormData_pg_trigger>(row);
            functions.contains(&trigger.tgfoid).then_some(trigger.tgrelid)
        })
    };
    found.into_iter().flatten().collect()
}

/// The functions whose source passes a test, with that source.
pub fn functions_with_source(test: &dyn Fn(&str) -> bool) -> Vec<(Oid, String)> {
    // SAFETY: the columns have the types `oid` and `text`.
    unsafe { search(Catalog::Function.oid(), pg_sys::ProcedureOidIndexId, [1, pg_sys::Anum_pg_proc_prosrc], test) }
}

/// Unlike a cache lookup, it leaves no entry behind for a number that is no OID.
pub fn has_relation(relation: Oid) -> bool {
    let keys = [(1, pg_sys::F_OIDEQ, relation.into())];
    // SAFETY: the key is the only column of the index.
    is_user_defined(relation)
        && !unsafe { catalog_rows(Catalog::Relation.oid(), pg_sys::ClassOidIndexId, &keys, drop) }.is_empty()
}

/// # Safety
/// The columns must be an OID and a varlena, both NOT NULL.
unsafe fn search(catalog: Oid, index: u32, columns: [u32; 2], test: &dyn Fn(&str) -> bool) -> Vec<(Oid, String)> {
    let open = OpenRel::table(catalog, LockMode::AccessShare);
    // SAFETY: the descriptor is that of the rows, whose values are copied during the scan.
    let found = unsafe {
        catalog_rows(catalog, index, &[], |row| {
            let value = |column: u32| pg_sys::heap_getattr(row, column.cast_signed(), open.rel().desc(), &mut false);
            let object = Some(super::oid(value(columns[0]))).filter(|object| is_user_defined(*object))?;
            let text = String::from_utf8_lossy(<&[u8]>::from_datum(value(columns[1]), false)?);
            test(&text).then(|| (object, text.into_owned()))
        })
    };
    open.unlock(LockMode::AccessShare);
    found.into_iter().flatten().collect()
}
