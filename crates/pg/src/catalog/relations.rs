//! Catalog lookups about relations that need not be locked, and may have been dropped.

use super::Object;
use crate::access::row_scan::{catalog_rows, catalog_rows_at};
use crate::catalog::cached_row;
use crate::error::{OrRaise, OrochiError};
use crate::ffi::headers;
use crate::node::{NodeRef, Ref};
use crate::pg_sys::{self, Oid, SysCacheIdentifier};
use crate::transaction::ids::Xid;
use crate::transaction::snapshot::Snap;
use crate::{LockMode, OpenRel, qualified_name, server};
use std::ffi::CStr;

const REWRITE_ACTION: i16 = headers::Anum_pg_rewrite_ev_action as i16;

pub struct Trigger {
    pub oid: Oid,
    pub name: String,
    pub is_for_rows: bool,
    pub always_fires: bool,
    /// `tgenabled`.
    pub state: u8,
    /// The trigger of the parent table from which it was cloned.
    pub parent: Oid,
}

pub fn class(relation: Oid) -> Option<pg_sys::FormData_pg_class> {
    // SAFETY: the row's fixed part is copied while it is pinned.
    cached_row(SysCacheIdentifier::RELOID, relation, |row| unsafe { *pg_sys::heap_tuple_get_struct(row) })
}

/// Whether this transaction has created a relation, or changed its file or its access method.
pub fn has_changed_storage(relation: Oid) -> bool {
    struct Version {
        storage: (Oid, Oid),
        is_own: bool,
        is_replaced: bool,
    }
    let read = |row: pg_sys::HeapTuple| {
        // SAFETY: both callers pass a pinned row of pg_class, of which only the header and the fixed part are read.
        let (header, class) =
            unsafe { ((*row).t_data, &*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_class>(row)) };
        // SAFETY: a stored tuple has transaction fields.
        let fields = unsafe { (*header).t_choice.t_heap };
        Version {
            storage: (class.relfilenode, class.relam),
            is_own: Xid::from(fields.t_xmin).is_current(),
            is_replaced: Xid::from(fields.t_xmax).is_current(),
        }
    };
    let Some(current) = cached_row(SysCacheIdentifier::RELOID, relation, read) else { return false };
    if !current.is_own {
        return false;
    }
    let keys = [(1, pg_sys::F_OIDEQ, relation.into())];
    // SAFETY: the key is the index's column.
    let versions =
        unsafe { catalog_rows_at(Some(Snap::any()), pg_sys::RelationRelationId, pg_sys::ClassOidIndexId, &keys, read) };
    let committed = versions.iter().find(|version| version.is_replaced && !version.is_own);
    committed.is_none_or(|version| version.storage != current.storage)
}

/// Whether another transaction has given a locked table a new file since an MVCC snapshot.
pub fn is_rewritten_since(table: Oid, snapshot: Snap) -> bool {
    had_other_file(table, snapshot) && !OpenRel::table(table, LockMode::AccessShare).rel().is_new_in_transaction()
}

/// The same for this transaction.
pub(crate) fn is_rewritten_by_me_since(table: Oid, snapshot: Snap) -> bool {
    OpenRel::again(table).is_some_and(|open| open.rel().is_new_in_transaction()) && had_other_file(table, snapshot)
}

fn had_other_file(table: Oid, snapshot: Snap) -> bool {
    let Some(current) = class(table).filter(|class| class.relkind as u8 == pg_sys::RELKIND_RELATION) else {
        return false;
    };
    let keys = [(1, pg_sys::F_OIDEQ, table.into())];
    // SAFETY: the key is the index's column, and only the fixed part of the row is read.
    let files = unsafe {
        catalog_rows_at(Some(snapshot), pg_sys::RelationRelationId, pg_sys::ClassOidIndexId, &keys, |row| {
            (*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_class>(row)).relfilenode
        })
    };
    files.iter().any(|file| *file != current.relfilenode)
}

/// The qualified and quoted name. Raises an error if the relation is gone.
pub fn sql_name(relation: Oid) -> String {
    let class = class(relation).ok_or(OrochiError::NoSuchRelation { oid: relation }).or_raise();
    // SAFETY: a name is terminated.
    qualified_name(class.relnamespace, unsafe { CStr::from_ptr(class.relname.data.as_ptr()) })
}

pub fn may_select(relation: Oid) -> bool {
    has_any_privilege(relation, pg_sys::ACL_SELECT)
}

/// Whether the current user's privileges allow LOCK TABLE in any mode.
pub fn may_lock(relation: Oid) -> bool {
    #[cfg(any(feature = "pg15", feature = "pg16"))]
    const MAINTAIN: u32 = 0;
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    const MAINTAIN: u32 = pg_sys::ACL_MAINTAIN;
    has_any_privilege(relation, pg_sys::ACL_UPDATE | pg_sys::ACL_DELETE | pg_sys::ACL_TRUNCATE | MAINTAIN)
}

pub fn may_truncate(relation: Oid) -> bool {
    has_any_privilege(relation, pg_sys::ACL_TRUNCATE)
}

pub fn may_create_trigger(relation: Oid) -> bool {
    has_any_privilege(relation, pg_sys::ACL_TRIGGER)
}

fn has_any_privilege(relation: Oid, privileges: u32) -> bool {
    // SAFETY: a catalog lookup that takes and returns plain values.
    unsafe {
        pg_sys::pg_class_aclcheck(relation, server::current_user(), privileges as _) == pg_sys::AclResult::ACLCHECK_OK
    }
}

/// A copy of a view's query.
pub fn view_query(view: Oid) -> Option<Ref<pg_sys::Query>> {
    let cache = SysCacheIdentifier::RULERELNAME as i32;
    // SAFETY: the action is NOT NULL, holds a list of queries, and is copied while the row is pinned.
    unsafe {
        let row = pg_sys::SearchSysCache2(cache, view.into(), c"_RETURN".as_ptr().into()).as_mut()?;
        let action =
            pg_sys::text_to_cstring(pg_sys::SysCacheGetAttr(cache, row, REWRITE_ACTION, &mut false).cast_mut_ptr());
        pg_sys::ReleaseSysCache(row);
        NodeRef::members(pg_sys::stringToNode(action).cast()).pop()?.cast()
    }
}

/// The relations whose rules depend on an object, by OID. A view's rule depends on the view.
pub fn views_using((catalog, object): Object) -> Vec<Oid> {
    let keys = [(4, pg_sys::F_OIDEQ, catalog.into()), (5, pg_sys::F_OIDEQ, object.into())];
    // SAFETY: the keys are the leading columns of the indexes, and the rows start with these NOT NULL columns.
    let mut views: Vec<_> = unsafe {
        let users = catalog_rows(headers::DependRelationId.into(), headers::DependReferenceIndexId, &keys, |row| {
            *pg_sys::heap_tuple_get_struct::<[Oid; 2]>(row)
        });
        let relation = |row| (*pg_sys::heap_tuple_get_struct::<headers::FormData_pg_rewrite>(row)).ev_class;
        let rules = users.into_iter().filter(|[catalog, _]| catalog.to_u32() == headers::RewriteRelationId);
        rules
            .flat_map(|[catalog, rule]| {
                catalog_rows(catalog, headers::RewriteOidIndexId, &[(1, pg_sys::F_OIDEQ, rule.into())], relation)
            })
            .collect()
    };
    views.sort_by_key(|view| view.to_u32());
    views.dedup();
    views
}

pub fn triggers(table: Oid) -> Vec<Trigger> {
    let keys = [(pg_sys::Anum_pg_trigger_tgrelid as i16, pg_sys::F_OIDEQ, table.into())];
    // SAFETY: the key is the index's first column, and only the fixed part of each row is read.
    unsafe {
        catalog_rows(pg_sys::TriggerRelationId, pg_sys::TriggerRelidNameIndexId, &keys, |row| {
            let trigger = &*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_trigger>(row);
            Trigger {
                oid: trigger.oid,
                name: CStr::from_ptr(trigger.tgname.data.as_ptr()).to_string_lossy().into_owned(),
                state: trigger.tgenabled as u8,
                parent: trigger.tgparentid,
                is_for_rows: trigger.tgtype as u32 & pg_sys::TRIGGER_TYPE_ROW != 0,
                always_fires: trigger.tgenabled as u8 == pg_sys::TRIGGER_FIRES_ALWAYS,
            }
        })
    }
}

/// Adds the tables that TRUNCATE CASCADE reaches through foreign keys.
pub fn add_referencing_tables(tables: &mut Vec<Oid>) {
    // SAFETY: takes a list of OIDs, and returns one without those, or null.
    unsafe {
        let list =
            |tables: &[Oid]| tables.iter().fold(std::ptr::null_mut(), |list, table| pg_sys::lappend_oid(list, *table));
        while let Some(found) = pg_sys::heap_truncate_find_FKs(list(tables)).as_ref() {
            tables.extend((0..found.length).map(|index| pg_sys::list_nth_oid(found, index)));
        }
    }
}

pub fn is_permanent(relation: Oid) -> bool {
    class(relation).is_some_and(|class| class.relpersistence as u8 == pg_sys::RELPERSISTENCE_PERMANENT)
}

pub fn is_temporary(relation: Oid) -> bool {
    class(relation).is_some_and(|class| class.relpersistence as u8 == pg_sys::RELPERSISTENCE_TEMP)
}

/// The CREATE INDEX statement of an index, with its tablespace.
pub fn index_definition(index: Oid) -> String {
    // SAFETY: the function returns a C string, or raises an error for a missing index.
    unsafe { CStr::from_ptr(pg_sys::pg_get_indexdef_string(index)) }.to_string_lossy().into_owned()
}
