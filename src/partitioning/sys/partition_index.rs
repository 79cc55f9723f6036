//! CREATE INDEX CONCURRENTLY for partitioned tables, which PostgreSQL does not support.
//!
//! The parent gets an invalid index. Each partition's index is built concurrently and attached from the start, so DROP
//! INDEX cleans up after a failure.

use crate::pg::catalog::{RelKind, lookup};
use crate::pg::compat::{self, pointers};
use crate::pg::error::OrochiError;
use crate::pg::ffi::externs::guarded;
use crate::pg::memory::stack::check_depth;
use crate::pg::pg_sys::{self, IndexStmt, Oid};
use crate::pg::{LockMode, OpenRel, partition, server};
use std::ffi::c_char;

guarded! {
    /// Analyses the expressions of an index for a table (parser/parse_utilcmd.h).
    fn transformIndexStmt(table: Oid, statement: *mut IndexStmt, text: *const c_char) -> *mut IndexStmt;
    /// The index of a partition that belongs to one of its table (catalog/partition.h).
    fn index_get_partition(partition: pg_sys::Relation, index: Oid) -> Oid;
}

/// Commits, and begins a transaction without a snapshot.
///
/// # Safety
/// Only in a utility statement outside of a transaction block, while nothing is open; the current memory context must outlive the transaction.
pub unsafe fn commit_and_begin() {
    // SAFETY: the statement is outside a transaction block with nothing open, as in VACUUM, and `memory` survives the commit.
    unsafe {
        let memory = pg_sys::CurrentMemoryContext;
        if pg_sys::ActiveSnapshotSet() {
            pg_sys::PopActiveSnapshot();
        }
        pg_sys::CommitTransactionCommand();
        pg_sys::StartTransactionCommand();
        pg_sys::MemoryContextSwitchTo(memory);
    }
}

/// The partitions of an index's table that are partitioned themselves, each with the result of [`of_partition`].
fn intermediate_levels(index: Oid, lock: LockMode) -> Vec<(Oid, Oid)> {
    check_depth();
    let is_partitioned = |part: &Oid| RelKind::of(*part) == RelKind::PARTITIONED_TABLE;
    let parts = partition::own(open(index).0.rel()).into_iter().filter(is_partitioned);
    parts.filter_map(|part| Some((part, of_partition(part, index, lock)?))).collect()
}

/// Marks a new index as invalid, and gives each intermediate level an invalid index too.
pub fn prepare(index: Oid) -> Result<(), OrochiError> {
    set_valid(index, false)?;
    for (part, _) in
        intermediate_levels(index, LockMode::Share).into_iter().filter(|(_, own)| *own == pg_sys::InvalidOid)
    {
        // SAFETY: the partition and the index are locked, and the parsed statement names a relation.
        unsafe {
            let only = statement(index, part);
            ((*only).concurrent, (*(*only).relation).inh) = (false, false);
            compat::define_partition_index(part, only, index);
            pg_sys::CommandCounterIncrement();
        }
        of_partition(part, index, LockMode::Share).map_or(Ok(()), prepare)?;
    }
    Ok(())
}

/// The leaf partitions, each with the index of its direct parent.
fn leaves(index: Oid) -> Vec<(Oid, Oid)> {
    let levels = intermediate_levels(index, LockMode::AccessShare);
    let direct =
        partition::own(open(index).0.rel()).into_iter().filter(|part| levels.iter().all(|level| level.0 != *part));
    direct.map(|part| (part, index)).chain(levels.iter().flat_map(|(_, own)| leaves(*own))).collect()
}

/// Builds an index on all partitions that lack it, in separate transactions. PostgreSQL indexes partitions that are added meanwhile.
///
/// # Safety
/// As for [`commit_and_begin`].
pub unsafe fn build(index: Oid) {
    let parts = leaves(index);
    // SAFETY: there is no transaction block, nothing is open between the steps, and `memory` survives the commits. `of_partition` locks
    // the partition, and a concurrent build pops the snapshot itself.
    unsafe {
        let memory = pg_sys::CurrentMemoryContext;
        for (part, index) in parts {
            commit_and_begin();
            pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
            drop(open(index));
            if of_partition(part, index, LockMode::ShareUpdateExclusive) == Some(pg_sys::InvalidOid) {
                compat::define_partition_index(part, statement(index, part), index);
                pg_sys::MemoryContextSwitchTo(memory);
            }
        }
        commit_and_begin();
    }
}

/// Opens a partitioned index and its table, which the current user must own.
fn open(index: Oid) -> (OpenRel, OpenRel) {
    let (kind, table) = (RelKind::of(index), lookup::index_table(index).unwrap_or_default());
    if kind != RelKind::PARTITIONED_INDEX {
        OrochiError::WrongObject { what: format!("relation with OID {} is not a partitioned index", index.to_u32()) }
            .raise();
    }
    (OpenRel::owned(table, LockMode::AccessShare), OpenRel::index(index, LockMode::AccessShare))
}

/// The index of a partition that belongs to one of its table: invalid if it lacks that, `None` if it needs none, or is gone.
fn of_partition(part: Oid, index: Oid, lock: LockMode) -> Option<Oid> {
    // SAFETY: the partition is locked and open while its indexes are searched.
    unsafe {
        pg_sys::LockRelationOid(part, lock.raw());
        let open = OpenRel::locked(part).filter(|open| !open.rel().is_foreign())?;
        let is_attached = partition::ancestors(part).next() == Some(pg_sys::IndexGetRelation(index, false));
        is_attached.then(|| index_get_partition(open.rel().raw(), index))
    }
}

/// The statement that builds a matching index on a partition.
///
/// # Safety
/// Both must be locked.
unsafe fn statement(index: Oid, part: Oid) -> *mut IndexStmt {
    // SAFETY: the index and the partition are locked, and an index definition parses to exactly one `IndexStmt`.
    server::with_portable_settings(|| unsafe {
        let text = pg_sys::pg_get_indexdef_string(index);
        let statement = (*pointers::<pg_sys::RawStmt>(pg_sys::pg_parse_query(text))[0]).stmt.cast::<IndexStmt>();
        ((*statement).idxname, (*statement).concurrent) = (std::ptr::null_mut(), true);
        let transform = || transformIndexStmt(part, statement, text);
        match crate::pg::catalog::operator_schemas::search_path(index)
            .and_then(|path| std::ffi::CString::new(path).ok())
        {
            Some(path) => server::with_setting(c"search_path", Some(&path), transform),
            None => transform(),
        }
    })
}

// PRIVATE: [catalog] Sets `indisvalid` of a partitioned index that is built concurrently.
// Check: `validatePartitionedIndex`.
/// Marks an index as valid or invalid. It can be valid only if each partition has a valid one.
pub fn set_valid(index: Oid, is_valid: bool) -> Result<(), OrochiError> {
    if is_valid {
        let levels = intermediate_levels(index, LockMode::AccessShare).into_iter();
        levels.filter(|(_, own)| *own != pg_sys::InvalidOid).try_for_each(|(_, own)| set_valid(own, true))?;
    }
    let (table, open) = open(index);
    let is_built = |own: Oid| own != pg_sys::InvalidOid && lookup::is_valid_index(own);
    let parts = if is_valid { partition::below(table.rel().oid()) } else { Vec::new() };
    if !parts.into_iter().all(|part| of_partition(part, index, LockMode::AccessShare).is_none_or(is_built)) {
        return Err(OrochiError::OperationFailed {
            what: format!("partitioned index \"{}\" is incomplete", open.rel().name()),
            sqlstate: pgrx::PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "At least one partition has no matching index.".into(),
            hint: Some("Drop the index, and create it again."),
        });
    }
    let catalog = OpenRel::table(pg_sys::IndexRelationId, LockMode::RowExclusive);
    // SAFETY: an open index has its row of pg_index, which begins with the fixed part; a copy is changed.
    unsafe {
        let none = pg_sys::Datum::null();
        let row =
            pg_sys::SearchSysCacheCopy(pg_sys::SysCacheIdentifier::INDEXRELID as i32, index.into(), none, none, none);
        (*pg_sys::GETSTRUCT(row).cast::<pg_sys::FormData_pg_index>()).indisvalid = is_valid;
        pg_sys::CatalogTupleUpdate(catalog.rel().raw(), &mut (*row).t_self, row);
        table.rel().invalidate();
        pg_sys::CommandCounterIncrement();
    }
    Ok(())
}

// PRIVATE: [catalog] Sets `indisvalid` of one index without any check.
// Check: `index_set_state_flags`.
/// Sets `indisvalid` of one index without any check, unless the index has been dropped.
pub fn mark_valid(table: Oid, index: Oid, is_valid: bool) {
    let open = OpenRel::table(table, LockMode::ShareUpdateExclusive);
    if open.rel().index_oids().contains(&index) {
        let (catalog, cache) = (pg_sys::IndexRelationId, pg_sys::SysCacheIdentifier::INDEXRELID);
        let change = |form: &mut pg_sys::FormData_pg_index| form.indisvalid = is_valid;
        // SAFETY: the cache and the form are those of pg_index, and the table's lock prevents the index from being dropped.
        unsafe { crate::pg::catalog::rows::change_row(catalog, cache, index, change) };
        open.rel().invalidate();
    }
}
