//! Storage parameters, and the options and statistics targets of columns. Reads use the catalog caches, not the transaction's snapshot.

use crate::catalog;
use crate::compat::list;
use crate::node::parse_tree::string;
use crate::node::{NodeList, NodeRef, Ref};
use crate::pg_sys::{self, AttrNumber, DefElem, Oid, SysCacheIdentifier};
use crate::{LockMode, OpenRel, server};
use pgrx::pg_sys::AsPgCStr;
use pgrx::spi::{quote_identifier, quote_literal};
use std::collections::BTreeMap;
use std::ptr::{null, null_mut};

/// Values by name, which may have a namespace: `toast.autovacuum_enabled`.
pub type Options = BTreeMap<String, String>;

/// The name and value of an option in a statement.
pub fn entry(option: Ref<DefElem>) -> (String, String) {
    let name: Vec<_> = string!(option.defnamespace).into_iter().chain(string!(option.defname)).collect();
    (name.join("."), option.text().unwrap_or(c"true").to_string_lossy().into_owned())
}

/// The list in `SET (...)`.
pub fn to_sql(options: &Options) -> String {
    let name = |name: &str| name.splitn(2, '.').map(quote_identifier).collect::<Vec<_>>().join(".");
    options
        .iter()
        .map(|(key, value)| format!("{} = {}", name(key), quote_literal(value)))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Raises PostgreSQL's error unless these are valid storage parameters of an ordinary table.
pub fn validate_for_table(options: &Options) {
    // SAFETY: the nodes get terminated copies of the strings, and the list of namespaces ends with null.
    unsafe {
        let elements = list(options.iter().map(|(key, value)| {
            let (space, name) = key.split_once('.').map_or((null_mut(), &**key), |(a, b)| (a.as_pg_cstr(), b));
            let (value, action) = (pg_sys::makeString(value.as_pg_cstr()), pg_sys::DefElemAction::DEFELEM_UNSPEC);
            pg_sys::makeDefElemExtended(space, name.as_pg_cstr(), value.cast(), action, -1)
        }));
        let mut spaces = [c"toast".as_ptr(), null()];
        for (space, kind) in spaces.into_iter().zip([pg_sys::RELKIND_TOASTVALUE, pg_sys::RELKIND_RELATION]) {
            let array =
                pg_sys::transformRelOptions(0.into(), elements, space, spaces.as_mut_ptr().cast(), false, false);
            pg_sys::heap_reloptions(kind as _, array, true);
        }
    }
}

/// Options such as `n_distinct`.
pub fn of_column(table: Oid, column: AttrNumber) -> Options {
    // SAFETY: the lookup returns a copy of the array or a null datum, which becomes a list of nodes.
    let elements = unsafe { NodeRef::members(pg_sys::untransformRelOptions(pg_sys::get_attoptions(table, column))) };
    elements.into_iter().filter_map(NodeRef::cast).map(entry).collect()
}

/// `None` for the default.
pub fn statistics_target(table: Oid, column: AttrNumber) -> Option<i16> {
    let (cache, mut is_null) = (SysCacheIdentifier::ATTNUM as i32, false);
    // SAFETY: the value is read while the row is pinned. In every major it is an integer from -1 to 10,000, passed by value.
    unsafe {
        let row = pg_sys::SearchSysCache2(cache, table.into(), column.into()).as_mut()?;
        let target = pg_sys::SysCacheGetAttr(cache, row, pg_sys::Anum_pg_attribute_attstattarget as _, &mut is_null);
        pg_sys::ReleaseSysCache(row);
        Some(target.value() as i16).filter(|target| !is_null && *target >= 0)
    }
}

// PRIVATE: [catalog] Sets the storage parameters of an index.
// Check: `ATExecSetRelOptions`.
/// Sets or resets storage parameters of one index, which may be partitioned. Checks no privileges.
pub fn alter_index(index: Oid, changes: NodeList, is_reset: bool) {
    let (open, changes) = (OpenRel::index(index, LockMode::AccessExclusive), changes.raw_of::<DefElem>());
    let (cache, mut column) = (SysCacheIdentifier::RELOID as i32, pg_sys::Anum_pg_class_reloptions as i32);
    // SAFETY: an open index has a pg_class row and an access method. A null datum stands for no parameters.
    unsafe {
        let row = catalog::rows::entry(cache, index, 0);
        let old = pg_sys::SysCacheGetAttr(cache, row, column as i16, &mut false);
        let mut new = pg_sys::transformRelOptions(old, changes, null(), null_mut(), false, is_reset);
        pg_sys::index_reloptions((*(*open.rel().raw()).rd_indam).amoptions, new, true);
        let (catalog, mut is_null) =
            (OpenRel::table(pg_sys::RelationRelationId, LockMode::RowExclusive), new.is_null());
        let changed = pg_sys::heap_modify_tuple_by_cols(
            row,
            catalog.rel().desc(),
            1,
            &raw mut column,
            &raw mut new,
            &raw mut is_null,
        );
        pg_sys::CatalogTupleUpdate(catalog.rel().raw(), &raw mut (*row).t_self, changed);
    }
    server::next_command();
}
