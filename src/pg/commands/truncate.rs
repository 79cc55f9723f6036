//! TRUNCATE of tables that are excluded from logical decoding.
//!
//! With `wal_level = logical`, PostgreSQL lists all truncated tables in one WAL record for logical decoding. Omitting
//! tables from it requires repeating what `ExecuteTruncate` does before it calls `ExecuteTruncateGuts`.

pub mod triggers;

use crate::pg::compat;
use crate::pg::partition::family;
use crate::pg::pg_sys::{self, Oid};
use pgrx::pg_guard;
use std::ffi::c_void;

const LOCK: pg_sys::LOCKMODE = pg_sys::AccessExclusiveLock as pg_sys::LOCKMODE;
const NO_LOCK: pg_sys::LOCKMODE = pg_sys::NoLock as pg_sys::LOCKMODE;

/// Truncates what a statement names if one of the tables is `hidden` from logical decoding; false if PostgreSQL has to do it. That goes for whatever it would
/// refuse, too.
///
/// # Safety
/// `statement` must be a TRUNCATE that is about to be executed.
pub unsafe fn execute(statement: *mut pg_sys::TruncateStmt, hidden: fn(pg_sys::Relation) -> bool) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        if !is_simple(statement, hidden) {
            return false;
        }
        let mut tables = Tables::default();
        let [named, cascaded] = lock_tables(statement);
        named.iter().chain(&cascaded).for_each(|table| tables.add(*table));
        for table in &tables.open[named.len()..] {
            pgrx::notice!("truncate cascades to table \"{}\"", crate::pg::Rel::new(*table).name());
        }
        let logged = tables.open.iter().filter(|table| is_logged(**table) && !hidden(**table));
        let logged = logged.fold(std::ptr::null_mut(), |list, table| pg_sys::lappend_oid(list, (**table).rd_id));
        let open = compat::list(tables.open.iter().copied());
        compat::truncate(open, tables.oids(), logged, (*statement).behavior, (*statement).restart_seqs);
        tables.open.into_iter().for_each(|table| pg_sys::table_close(table, NO_LOCK));
        pg_sys::CommandCounterIncrement();
        true
    }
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
            let members = if (*named).inh { family(table, pg_sys::AccessExclusiveLock) } else { vec![table] };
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

/// Whether somebody decodes WAL, a hidden table is among those that are to be truncated, and nothing speaks against truncating them.
///
/// # Safety
/// As for [`execute`].
unsafe fn is_simple(statement: *mut pg_sys::TruncateStmt, hidden: fn(pg_sys::Relation) -> bool) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let logical = pg_sys::wal_level >= pg_sys::WalLevel::WAL_LEVEL_LOGICAL as i32;
        let is_watched = crate::pg::catalog::object_access::has_listeners();
        if !logical || pg_sys::XactReadOnly || pg_sys::IsInParallelMode() || is_watched {
            return false;
        }
        let mut all = Vec::new();
        for named in compat::pointers::<pg_sys::RangeVar>((*statement).relations) {
            let missing_ok = pg_sys::RVROption::RVR_MISSING_OK;
            let table = pg_sys::RangeVarGetRelidExtended(named, NO_LOCK, missing_ok, None, std::ptr::null_mut());
            let partitioned = pg_sys::get_rel_relkind(table) as u8 == pg_sys::RELKIND_PARTITIONED_TABLE;
            if table == pg_sys::InvalidOid || !may_truncate(table) || (partitioned && !(*named).inh) {
                return false;
            }
            all.push(table);
            if (*named).inh {
                all.extend(family(table, pg_sys::NoLock));
            }
        }
        if (*statement).behavior == pg_sys::DropBehavior::DROP_CASCADE {
            let known = all.iter().fold(std::ptr::null_mut(), |list, table| pg_sys::lappend_oid(list, *table));
            all.extend(compat::oid_list(pg_sys::heap_truncate_find_FKs(known)));
        }
        all.iter().all(|table| is_ordinary(*table)) && all.into_iter().any(|table| is_hidden(table, hidden))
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

/// Whether a relation is a table of a user, partitioned or not, that this session can reach.
///
/// # Safety
/// Must be called inside a transaction.
unsafe fn is_ordinary(table: Oid) -> bool {
    // SAFETY: the caller's promise.
    unsafe {
        let kind = pg_sys::get_rel_relkind(table) as u8;
        let is_table = kind == pg_sys::RELKIND_RELATION || kind == pg_sys::RELKIND_PARTITIONED_TABLE;
        is_table
            && u32::from(table) >= pg_sys::FirstNormalObjectId
            && !pg_sys::isOtherTempNamespace(pg_sys::get_rel_namespace(table))
    }
}

/// # Safety
/// Must be called inside a transaction.
unsafe fn is_hidden(table: Oid, hidden: fn(pg_sys::Relation) -> bool) -> bool {
    // SAFETY: the caller's promise; it is closed again.
    unsafe {
        let lock = pg_sys::AccessShareLock as pg_sys::LOCKMODE;
        let relation = pg_sys::try_relation_open(table, lock);
        if relation.is_null() {
            return false;
        }
        let found = hidden(relation);
        pg_sys::relation_close(relation, lock);
        found
    }
}

/// Whether PostgreSQL would name a table in the WAL record.
///
/// # Safety
/// The table must be open.
unsafe fn is_logged(table: pg_sys::Relation) -> bool {
    // SAFETY: the caller's promise.
    unsafe { (*(*table).rd_rel).relpersistence as u8 == pg_sys::RELPERSISTENCE_PERMANENT }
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

/// Tables that are locked and open.
#[derive(Default)]
struct Tables {
    open: Vec<pg_sys::Relation>,
}

impl Tables {
    /// # Safety
    /// The table must be locked.
    unsafe fn add(&mut self, table: Oid) {
        // SAFETY: the caller's promise; open relations have an OID.
        unsafe {
            let relation = pg_sys::table_open(table, NO_LOCK);
            pg_sys::CheckTableNotInUse(relation, c"TRUNCATE".as_ptr());
            self.open.push(relation);
        }
    }

    /// # Safety
    /// Must be called inside a transaction.
    unsafe fn oids(&self) -> *mut pg_sys::List {
        // SAFETY: the caller's promise; open relations have an OID.
        unsafe { self.open.iter().fold(std::ptr::null_mut(), |list, table| pg_sys::lappend_oid(list, (**table).rd_id)) }
    }
}
