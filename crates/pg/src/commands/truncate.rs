//! The tables of a TRUNCATE, for work that precedes it.

pub mod triggers;

use crate::node::{NodeList, Ref, items};
use crate::partition::family;
use crate::pg_sys::{self, Oid};
use crate::storage::locks::lock_relation;
use crate::{LockMode, OidExt};
use pgrx::pg_guard;
use std::ffi::c_void;

const LOCK: LockMode = LockMode::AccessExclusive;

/// Checks privileges and locks what a statement truncates, in PostgreSQL's order. Returns the named tables with their descendants,
/// followed by those that CASCADE adds.
pub fn tables(statement: Ref<pg_sys::TruncateStmt>) -> Vec<Oid> {
    let (mut tables, mut seen) = (Vec::new(), std::collections::HashSet::new());
    for name in items!(statement.relations, RangeVar) {
        // SAFETY: the name comes from a handle, and the callback ignores its state.
        let table = unsafe {
            pg_sys::RangeVarGetRelidExtended(name.raw(), LOCK.raw(), 0, Some(before_lock), std::ptr::null_mut())
        };
        let members = if name.inh { family(table, LOCK) } else { vec![table] };
        tables.extend(members.into_iter().filter(|member| seen.insert(*member)));
    }
    let mut may_cascade = statement.cascades();
    while may_cascade {
        let listed = NodeList::of_oids(tables.iter().copied());
        // SAFETY: takes a list of OIDs, and returns a new one or null.
        let referencing = unsafe { NodeList::new(pg_sys::heap_truncate_find_FKs(listed.raw())) }.oids();
        may_cascade = !referencing.is_empty();
        for table in referencing {
            lock_relation(table, LOCK);
            check_privilege(table);
            tables.push(table);
        }
    }
    tables
}

/// Called before a table is locked, and again if the name then resolves to another one.
#[pg_guard]
extern "C-unwind" fn before_lock(_name: *const pg_sys::RangeVar, table: Oid, _old: Oid, _state: *mut c_void) {
    if table.is_valid() {
        check_privilege(table);
    }
}

fn check_privilege(table: Oid) {
    // SAFETY: the check raises an error for a missing table, so one that is denied has a name.
    unsafe {
        if pg_sys::pg_class_aclcheck(table, pg_sys::GetUserId(), pg_sys::ACL_TRUNCATE as _)
            != pg_sys::AclResult::ACLCHECK_OK
        {
            let kind = pg_sys::ObjectType::OBJECT_TABLE;
            pg_sys::aclcheck_error(pg_sys::AclResult::ACLCHECK_NO_PRIV, kind, pg_sys::get_rel_name(table));
        }
    }
}
