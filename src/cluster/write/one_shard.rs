//! Plans SELECT, UPDATE and DELETE for a single shard when the coordinator has named it ([`part::alias_of_shard`]).
//!
//! Otherwise a cached plan would include all local shards. Each execution would lock and open them, and PREPARE
//! TRANSACTION would record those locks.

use super::target::has_triggers;
use crate::cluster::{part, snapshot};
use crate::pg::executor::values;
use crate::pg::pg_sys::*;
use crate::pg::{LockMode, OpenRel, Rel, compat, partition};
use std::ffi::CStr;

/// Whether a statement has one table, under an alias that names a shard. Raises nothing.
///
/// # Safety
/// `query` must be what the planner is called with.
pub unsafe fn may_concern(query: *mut Query) -> bool {
    // SAFETY: the caller's promise.
    unsafe { named(query).is_some() }
}

/// That table, the shard, and of how many.
///
/// # Safety
/// As for [`may_concern`].
unsafe fn named(query: *mut Query) -> Option<(*mut RangeTblEntry, (u32, u32))> {
    // SAFETY: the caller's promise; a range table is a list of entries.
    unsafe {
        let tables = (*query).rtable.as_ref().filter(|tables| tables.length == 1)?;
        let entry = (*tables.elements).ptr_value.cast::<RangeTblEntry>();
        Some((entry, part::shard(CStr::from_ptr((*entry).alias.as_ref()?.aliasname).to_str().ok()?)?))
    }
}

/// Puts the shard in the place of its table, where the statement does the same then. If so, its plan is for [`finish`].
///
/// # Safety
/// `query` must be what the planner is called with.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn narrow(query: *mut Query) -> bool {
    // SAFETY: the caller's promise: the statement's table is locked, and the shard is before it is opened.
    unsafe {
        let Some((entry, (number, shards))) = named(query) else { return false };
        let is_plain = matches!((*query).commandType, CmdType::CMD_SELECT | CmdType::CMD_UPDATE | CmdType::CMD_DELETE)
            && (*query).rowMarks.is_null()
            && (*query).havingQual.is_null()
            && (*entry).relkind as u8 == RELKIND_PARTITIONED_TABLE
            && (*entry).inh
            && (*entry).securityQuals.is_null()
            && (*query).withCheckOptions.is_null()
            && (*query).cteList.is_null()
            && !(*query).hasSubLinks
            && !names_whole_row(query);
        if !is_plain {
            return false;
        }
        let table = OpenRel::table((*entry).relid, LockMode::NoLock);
        let Some(oid) = partition::by_remainder(table.rel(), number, shards) else { return false };
        let shard = OpenRel::table(oid, LockMode::from_raw((*entry).rellockmode));
        if [table.rel(), shard.rel()].into_iter().any(has_triggers)
            || shard.rel().is_partitioned()
            || !has_same_columns(table.rel(), shard.rel())
        {
            return false;
        }
        // The version of the map is checked whenever it is executed.
        snapshot::note_plan_of_part();
        compat::leave_permissions(query, entry, oid);
        (*entry).relid = oid;
        (*entry).relkind = (*(*shard.rel().raw()).rd_rel).relkind;
        (*entry).inh = false;
        true
    }
}

/// Has only the rights on the table checked. Not before planning, which would show the shard's statistics to functions of who has none.
///
/// # Safety
/// `plan` must be that of a statement that was narrowed.
pub unsafe fn finish(plan: *mut PlannedStmt) {
    // SAFETY: the caller's promise; the tables of the statement itself come first.
    unsafe { compat::waive_permissions(plan, (*(*(*plan).rtable).elements).ptr_value.cast()) };
}

/// A shard's rows are of another type.
///
/// # Safety
/// `query` must be analysed, and have one table.
unsafe fn names_whole_row(query: *mut Query) -> bool {
    let mut columns = std::ptr::null_mut();
    // SAFETY: the caller's promise.
    unsafe {
        for part in [(*query).targetList.cast(), (*query).returningList.cast(), (*(*query).jointree).quals] {
            pull_varattnos(part, 1, &mut columns);
        }
        bms_is_member(-FirstLowInvalidHeapAttributeNumber, columns)
    }
}

/// Numbers differ if the shard was made after a column had been dropped.
fn has_same_columns(table: Rel, shard: Rel) -> bool {
    let name = |column: &FormData_pg_attribute| (!column.attisdropped).then_some(column.attname.data);
    // SAFETY: both are open.
    unsafe { values::attributes(table.desc()).iter().map(name).eq(values::attributes(shard.desc()).iter().map(name)) }
}
