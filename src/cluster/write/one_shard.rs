//! Plans SELECT, UPDATE and DELETE for a single shard when the coordinator has named it ([`part::alias_of_shard`]).
//!
//! Otherwise a cached plan would include all local shards. Each execution would lock and open them, and PREPARE
//! TRANSACTION would record those locks.

use super::target::has_triggers;
use crate::cluster::{part, snapshot};
use crate::pg::catalog::RelKind;
use crate::pg::node::{Command, Ref, c_string, child, field, nodes, set};
use crate::pg::pg_sys::{FormData_pg_attribute, PlannedStmt, Query, RangeTblEntry};
use crate::pg::{LockMode, OpenRel, Rel, compat, partition};

/// Whether a statement has one table, under an alias that names a shard. Raises nothing.
///
/// # Safety
/// `query` must be the planner's argument.
pub unsafe fn may_concern(query: *mut Query) -> bool {
    // SAFETY: the planner's argument is a well-formed tree, which is only read.
    named_shard(unsafe { Ref::of(query) }).is_some()
}

/// The statement's only table, with the shard and the shard count that its alias names.
fn named_shard(query: Ref<Query>) -> Option<(Ref<RangeTblEntry>, (u32, u32))> {
    let entry = nodes!(query.rtable).only()?.cast::<RangeTblEntry>()?;
    let alias = field!(entry.alias)?;
    Some((entry, part::shard(c_string!(alias.aliasname)?.to_str().ok()?)?))
}

/// Replaces the table with its shard if that preserves the statement's meaning. If so, the plan must be passed to
/// [`finish`].
///
/// # Safety
/// `query` must be the planner's argument.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn narrow(query: *mut Query) -> bool {
    // SAFETY: the planner's argument is a well-formed tree that may be edited.
    let query = unsafe { Ref::of(query) };
    let Some((entry, (number, shards))) = named_shard(query) else { return false };
    let is_plain = matches!(query.command(), Command::Select | Command::Update | Command::Delete)
        && query.rowMarks.is_null()
        && query.havingQual.is_null()
        && RelKind::new(entry.relkind) == RelKind::PARTITIONED_TABLE
        && entry.inh
        && entry.securityQuals.is_null()
        && query.withCheckOptions.is_null()
        && query.cteList.is_null()
        && !query.hasSubLinks
        && !names_whole_row(query);
    if !is_plain {
        return false;
    }
    let table = OpenRel::table(entry.relid, LockMode::NoLock);
    let Some(oid) = partition::by_remainder(table.rel(), number, shards) else { return false };
    let shard = OpenRel::table(oid, LockMode::from_raw(entry.rellockmode));
    if [table.rel(), shard.rel()].into_iter().any(has_triggers)
        || shard.rel().is_partitioned()
        || !has_same_columns(table.rel(), shard.rel())
    {
        return false;
    }
    // The version of the map is checked whenever it is executed.
    snapshot::note_plan_of_part();
    // SAFETY: the entry is the query's only one, and still names the table whose locked shard is `oid`.
    unsafe { compat::leave_permissions(query.raw(), entry.raw(), oid) };
    set!(entry, relid = oid, relkind = shard.rel().kind().raw(), inh = false);
    true
}

/// Waives the privilege check on the shard, and leaves that on the table. Doing so before planning would expose the
/// shard's statistics to the functions of unprivileged users.
///
/// # Safety
/// `plan` must be that of a statement that was narrowed.
pub unsafe fn finish(plan: *mut PlannedStmt) {
    // SAFETY: the narrowed query's shard is the first entry of the plan's range table, so that list is not empty.
    unsafe { compat::waive_permissions(plan, (*(*(*plan).rtable).elements).ptr_value.cast()) };
}

/// Whether the query uses a whole row, which has another type in a shard.
fn names_whole_row(query: Ref<Query>) -> bool {
    let parts = [child!(query.targetList), child!(query.returningList), query.where_clause()];
    parts.into_iter().flatten().any(|part| part.column_numbers(1).find(|number| *number >= 0) == Some(0))
}

/// Column numbers differ if the shard was created after a column had been dropped.
fn has_same_columns(table: Rel, shard: Rel) -> bool {
    let name = |column: &FormData_pg_attribute| (!column.attisdropped).then_some(column.attname.data);
    table.descriptor().attributes().iter().map(name).eq(shard.descriptor().attributes().iter().map(name))
}
