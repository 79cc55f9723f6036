//! The tables of a TRUNCATE, for work that precedes it.

pub mod triggers;

use crate::pg::partition::family;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, compat};
use pgrx::pg_guard;
use std::ffi::c_void;

const LOCK: pg_sys::LOCKMODE = pg_sys::AccessExclusiveLock as pg_sys::LOCKMODE;

/// Checks privileges, and locks and returns every table that a statement will truncate.
pub fn tables(statement: crate::pg::node::Ref<pg_sys::TruncateStmt>) -> Vec<Oid> {
    // SAFETY: a `Ref` is well-formed.
    unsafe { lock_tables(statement.raw()) }.concat()
}

/// Checks privileges and locks what a statement truncates, in PostgreSQL's order. Returns the named tables with their descendants,
/// and those that CASCADE adds.
///
/// # Safety
/// `statement` must be a valid TRUNCATE.
unsafe fn lock_tables(statement: *mut pg_sys::TruncateStmt) -> [Vec<Oid>; 2] {
    let (mut tables, mut seen) = (Vec::new(), std::collections::HashSet::new());
    // SAFETY: the statement's list holds RangeVars, and `check_rights` reads only the OID.
    unsafe {
        for named in compat::pointers::<pg_sys::RangeVar>((*statement).relations) {
            let table = pg_sys::RangeVarGetRelidExtended(named, LOCK, 0, Some(check_rights), std::ptr::null_mut());
            let members = if (*named).inh { family(table, LockMode::AccessExclusive) } else { vec![table] };
            tables.extend(members.into_iter().filter(|member| seen.insert(*member)));
        }
        let named = tables.len();
        let mut may_cascade = (*statement).behavior == pg_sys::DropBehavior::DROP_CASCADE;
        while may_cascade {
            let known = tables.iter().fold(std::ptr::null_mut(), |list, table| pg_sys::lappend_oid(list, *table));
            let found = compat::oid_list(pg_sys::heap_truncate_find_FKs(known));
            may_cascade = !found.is_empty();
            for table in found {
                pg_sys::LockRelationOid(table, LOCK);
                check_rights(std::ptr::null(), table, table, std::ptr::null_mut());
                tables.push(table);
            }
        }
        let cascaded = tables.split_off(named);
        [tables, cascaded]
    }
}

/// # Safety
/// Must be called inside a transaction.
#[allow(clippy::useless_conversion, reason = "wider from 16 on")]
unsafe fn may_truncate(table: Oid) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        pg_sys::pg_class_aclcheck(table, pg_sys::GetUserId(), pg_sys::ACL_TRUNCATE.into())
            == pg_sys::AclResult::ACLCHECK_OK
    }
}

/// Called before a table is locked, and again if the name has come to mean another.
///
/// # Safety
/// Core's arguments.
#[pg_guard]
unsafe extern "C-unwind" fn check_rights(_named: *const pg_sys::RangeVar, table: Oid, _old: Oid, _state: *mut c_void) {
    // SAFETY: core's arguments.
    unsafe {
        if table != pg_sys::InvalidOid && !may_truncate(table) {
            let kind = pg_sys::ObjectType::OBJECT_TABLE;
            pg_sys::aclcheck_error(pg_sys::AclResult::ACLCHECK_NO_PRIV, kind, pg_sys::get_rel_name(table));
        }
    }
}
