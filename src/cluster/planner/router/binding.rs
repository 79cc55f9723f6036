//! Restricts the distributed tables of a statement to local shards.
//!
//! A table is replaced with its shard where that is equivalent. Otherwise it stays, and PostgreSQL prunes its local partitions.

use super::route::{Contents, Table};
use crate::cluster::metadata::{part, placement};
use crate::cluster::sys;
use crate::cluster::transaction::snapshot;
use crate::pg::catalog::{RelKind, privileges, relations};
use crate::pg::node::{Command, Ref, field, set};
use crate::pg::pg_sys::{FormData_pg_attribute, Oid, Query, QuerySource};
use crate::pg::session_state::CatalogCache;
use crate::pg::statement::triggers::Trigger;
use crate::pg::{LockMode, OpenRel, Rel, partition};

/// Returns whether the result depends on the current role.
pub fn apply(statement: Ref<Query>, shard: Option<u32>) -> bool {
    let (contents, mut depends_on_role) = (Contents::of(statement), false);
    // A shard has its own row type. The action of a rule has entries that it does not scan.
    let shard = shard.filter(|_| !contents.has_whole_rows && statement.querySource == QuerySource::QSRC_ORIGINAL);
    for table @ (level, index, entry) in contents.tables {
        let Some(count) = placement::of(entry.relid).map(|it| it.attached.len()).filter(|count| *count > 0) else {
            continue;
        };
        let (is_target, is_part) = (index == level.resultRelation, part::version(&entry.name()).is_some());
        if is_part {
            snapshot::note_plan_of_part();
        }
        // Tuple routing costs less than checking the shard's partition constraint.
        if is_target && level.command() == Command::Insert {
            continue;
        }
        // Shards have no column privileges, which decide what statistics and error details a user gets.
        let has_column_grants = has_column_grants(entry.relid);
        depends_on_role |= has_column_grants;
        let shard = shard.filter(|_| !has_column_grants || relations::may_select(entry.relid));
        let marked = match shard.and_then(|shard| equivalent_shard(table, shard, count as u32)) {
            Some(shard) => {
                sys::privileges::replace_with_partition(level, entry, shard);
                level.entries().last()
            }
            None => {
                // ONLY does not exclude shards.
                set!(entry, inh = true);
                (!is_target).then_some(entry)
            }
        };
        if let Some(names) = marked.and_then(|entry| field!(entry.eref)).filter(|_| !is_part) {
            set!(names, aliasname = part::HERE);
        }
    }
    depends_on_role
}

fn has_column_grants(table: Oid) -> bool {
    thread_local! {
        static ANSWERS: CatalogCache<bool> = const { CatalogCache::for_relations() };
    }
    CatalogCache::get(&ANSWERS, table, || privileges::has_column_grants(OpenRel::table(table, LockMode::NoLock).rel()))
}

/// Locks the shard.
fn equivalent_shard((level, index, entry): Table, number: u32, count: u32) -> Option<Oid> {
    thread_local! {
        static IS_READABLE: CatalogCache<bool> = const { CatalogCache::for_relations() };
        static IS_WRITABLE: CatalogCache<bool> = const { CatalogCache::for_relations() };
    }
    let table = OpenRel::table(entry.relid, LockMode::NoLock);
    let oid = partition::by_remainder(table.rel(), number, count)?;
    let shard = OpenRel::table(oid, LockMode::from_raw(entry.rellockmode));
    let is_readable = || shard.rel().kind() == RelKind::TABLE && has_same_columns(table.rel(), shard.rel());
    // Statement triggers are those of the named table, and a BEFORE trigger may move the row.
    let is_writable = || {
        let mut triggers = [table.rel(), shard.rel()].into_iter().flat_map(Trigger::all_of);
        triggers.all(|trigger| trigger.is_per_row() && !trigger.is_before())
    };
    let is_equivalent = CatalogCache::get(&IS_READABLE, oid, is_readable)
        && (index != level.resultRelation || CatalogCache::get(&IS_WRITABLE, oid, is_writable));
    is_equivalent.then_some(oid)
}

/// Column numbers differ if the shard was created after a column had been dropped.
fn has_same_columns(table: Rel, shard: Rel) -> bool {
    let name = |column: &FormData_pg_attribute| (!column.attisdropped).then_some(column.attname.data);
    table.descriptor().attributes().iter().map(name).eq(shard.descriptor().attributes().iter().map(name))
}
