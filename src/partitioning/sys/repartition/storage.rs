//! Replaces a table's storage in place. The changes are transactional, fire no trigger and are not decoded.

use crate::pg::catalog::relations;
use crate::pg::catalog::rows::{address, change_class};
use crate::pg::executor::tables_in_use;
use crate::pg::ffi::externs::guarded;
use crate::pg::pg_sys::{self, DependencyType, Oid};
use crate::pg::{LockMode, OpenRel, compat, partition, server};
use std::ffi::CStr;

guarded! {
    /// Creates a table's TOAST table if it needs one (catalog/toasting.h).
    fn NewRelationCreateToastTable(table: Oid, options: pg_sys::Datum);
}

/// Locks a table exclusively, and fails if this session is using it. The error names `function`.
pub fn lock_unused(table: Oid, function: &CStr) -> OpenRel {
    let open = OpenRel::table(table, LockMode::AccessExclusive);
    tables_in_use::require_unused(&open, function);
    open
}

// PRIVATE: [catalog] Empties a table by the steps of TRUNCATE, without its checks and triggers.
// Check: `ExecuteTruncateGuts`.
/// Empties a table or materialized view, but not its children, whatever references it.
pub fn clear(table: Oid, function: &CStr) {
    let open = lock_unused(table, function);
    if open.rel().is_partitioned() {
        return;
    }
    let toast = Some(open.rel().storage_relation()).filter(|toast| *toast != pg_sys::InvalidOid);
    let relations = || std::iter::once(table).chain(toast);
    // SAFETY: both relations have storage, and are locked and unused. The steps are those of TRUNCATE.
    unsafe {
        relations().for_each(|oid| compat::set_new_file(OpenRel::table(oid, LockMode::AccessExclusive).rel()));
        server::as_user(open.rel().owner(), || relations().rev().for_each(|oid| compat::reindex_table(oid)));
        pg_sys::pgstat_count_truncate(open.rel().raw());
    }
}

// PRIVATE: [catalog] Turns an empty partitioned table and its indexes into ordinary ones.
// Check: `DefineRelation`, `heap_create_with_catalog`.
/// Turns a partitioned table without partitions into an empty table of this access method.
pub fn unpartition(table: Oid, method: Oid, function: &CStr) {
    let open = lock_unused(table, function);
    assert!(open.rel().is_partitioned() && partition::below(table).is_empty(), "not an empty partitioned table");
    let indexes = open.rel().index_oids();
    drop(open);
    indexes.iter().for_each(|index| drop(OpenRel::index(*index, LockMode::AccessExclusive)));
    let kinds =
        indexes.into_iter().map(|index| (index, pg_sys::RELKIND_INDEX)).chain([(table, pg_sys::RELKIND_RELATION)]);
    let (class, methods) = (pg_sys::RelationRelationId, pg_sys::AccessMethodRelationId);
    // SAFETY: all relations are locked and unused. Their file numbers are placeholders, which are replaced before anything reads them.
    unsafe {
        pg_sys::RemovePartitionKeyByRelId(table);
        pg_sys::RemoveStatistics(table, 0);
        pg_sys::deleteDependencyRecordsForClass(class, table, class, DependencyType::DEPENDENCY_INTERNAL as _);
        pg_sys::deleteDependencyRecordsForClass(class, table, methods, DependencyType::DEPENDENCY_NORMAL as _);
        let used = pg_sys::ObjectAddress { classId: methods, objectId: method, objectSubId: 0 };
        pg_sys::recordDependencyOn(&address(table), &used, DependencyType::DEPENDENCY_NORMAL);
        for (relation, kind) in kinds {
            let file = relations::class(relation).as_ref().map(compat::unused_file_number).unwrap_or_default();
            pg_sys::changeDependencyOnTablespace(class, relation, pg_sys::InvalidOid);
            change_class(relation, |form| {
                (form.relkind, form.relfilenode, form.relhassubclass) = (kind as _, file, false);
                form.relam = if relation == table { method } else { form.relam };
            });
        }
        // A parent's partition descriptor caches which partitions are leaves.
        partition::ancestors(table).for_each(|parent| pg_sys::CacheInvalidateRelcacheByRelid(parent));
        pg_sys::CommandCounterIncrement();
        compat::set_new_file(OpenRel::table(table, LockMode::NoLock).rel());
        NewRelationCreateToastTable(table, pg_sys::Datum::null());
    }
    clear(table, function);
}
