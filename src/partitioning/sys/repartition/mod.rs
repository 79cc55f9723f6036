//! Converts a table to a partitioned table in place, preserving its OID and dependent objects.
//!
//! PostgreSQL has no statement for this. In the catalog, a partitioned table has a partition key, and neither it nor
//! its indexes have storage. The conversion is transactional.

pub mod cached_key;
pub mod storage;

use crate::pg::catalog::rows::{address, change_class, change_row};
use crate::pg::executor::tables_in_use;
use crate::pg::partition::CONSTANT_KEY;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel, Rel, compat};
use std::ffi::{CStr, CString};
use std::ptr::null_mut;

/// The partitioning strategy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    Range,
    Hash,
}

impl Strategy {
    /// Its letter in pg_partitioned_table.
    fn letter(self) -> u8 {
        if self == Self::Range { b'r' } else { b'h' }
    }

    /// OID of the access method whose operator classes it uses: btree or hash.
    pub fn method(self) -> Oid {
        Oid::from(if self == Self::Range { 403 } else { 405 })
    }
}

// PRIVATE: [catalog] Turns a table and its indexes into partitioned ones, and keeps their OIDs.
// Check: `DefineRelation`, `heap_create`.
/// Partitions a table by a column, or by [`CONSTANT_KEY`] for column 0, and discards its rows. It must be locked exclusively, unused,
/// and have no feature that partitioned tables lack. Errors name `function`.
pub fn partition_by(table: Oid, strategy: Strategy, column: pg_sys::AttrNumber, function: &CStr) {
    super::autovacuum::stop_workers();
    let open = OpenRel::table(table, LockMode::NoLock);
    let indexes = open.rel().index_oids();
    // SAFETY: relations are open while their storage is dropped, which happens at commit. The entries of the relation cache learn of their new
    // kinds first: until then nothing that is rebuilt may look for files.
    unsafe {
        tables_in_use::require_unused(&open, function);
        remove_statistics(open.rel(), &indexes);
        pg_sys::RelationClearMissing(open.rel().raw());
        for index in indexes {
            let open = OpenRel::index(index, LockMode::AccessExclusive);
            let cache = pg_sys::SysCacheIdentifier::INDEXRELID;
            change_row(pg_sys::IndexRelationId, cache, index, |form: &mut pg_sys::FormData_pg_index| {
                form.indisclustered = false;
            });
            remove_storage(open.rel(), pg_sys::RELKIND_PARTITIONED_INDEX);
        }
        let toast = open.rel().storage_relation();
        remove_storage(open.rel(), pg_sys::RELKIND_PARTITIONED_TABLE);
        pg_sys::CommandCounterIncrement();
        drop(open);
        if toast != pg_sys::InvalidOid {
            drop_toast_table(toast);
        }
        // A parent's partition descriptor caches which partitions are leaves.
        crate::pg::partition::ancestors(table).for_each(|parent| pg_sys::CacheInvalidateRelcacheByRelid(parent));
        store_key(table, strategy, column);
        pg_sys::CommandCounterIncrement();
    }
    cached_key::restore_kind_on_rollback(OpenRel::table(table, LockMode::NoLock).rel());
}

// PRIVATE: [catalog] Replaces a table's partition key and the dependencies of its columns.
// Check: `StorePartitionKey`.
/// Gives a partitioned table another key. It must have no partitions, and be locked as for [`partition_by`].
pub fn replace_key(table: Oid, strategy: Strategy, column: pg_sys::AttrNumber, function: &CStr) {
    let open = OpenRel::table(table, LockMode::NoLock);
    let (class, internal) = (pg_sys::RelationRelationId, pg_sys::DependencyType::DEPENDENCY_INTERNAL);
    // SAFETY: nobody uses the table, and its catalog rows become visible together. Only key columns depend internally on a user's table.
    unsafe {
        tables_in_use::require_unused(&open, function);
        pg_sys::RemovePartitionKeyByRelId(table);
        pg_sys::deleteDependencyRecordsForClass(class, table, class, internal as _);
        store_key(table, strategy, column);
        pg_sys::CommandCounterIncrement();
    }
    cached_key::reload(open.rel());
}

// PRIVATE: [catalog] Sets `attidentity` in the partitions of a table that was just attached.
// Check: `MergeAttributesIntoExisting`, `ATExecDropIdentity`.
/// Marks the identity columns of a table that was just attached in its own partitions too, which must be locked. Since version 17
/// PostgreSQL marks only the table, and then fails to detach it.
pub fn inherit_identity_columns(table: Oid) {
    if pg_sys::PG_VERSION_NUM < 170_000 {
        return;
    }
    let open = OpenRel::table(table, LockMode::NoLock);
    // SAFETY: the table is open, and its partitions have columns of the same names. The fixed part of a copy of each row is changed.
    unsafe {
        let catalog = OpenRel::table(pg_sys::AttributeRelationId, LockMode::RowExclusive);
        let columns = compat::attributes(open.rel().desc()).to_vec();
        for column in columns.iter().filter(|column| column.attidentity != 0 && !column.attisdropped) {
            for member in crate::pg::partition::below(table) {
                let row = pg_sys::SearchSysCacheCopyAttName(member, column.attname.data.as_ptr());
                (*pg_sys::GETSTRUCT(row).cast::<pg_sys::FormData_pg_attribute>()).attidentity = column.attidentity;
                pg_sys::CatalogTupleUpdate(catalog.rel().raw(), &raw mut (*row).t_self, row);
            }
        }
        pg_sys::CommandCounterIncrement();
    }
}

/// Clears `connoinherit`, because partitions inherit the foreign keys of a partitioned table.
pub fn inherit_foreign_key(constraint: Oid) {
    crate::pg::catalog::constraints::update(constraint, |row| row.connoinherit = false);
}

/// Non-inherited statistics describe rows that the table no longer has.
///
/// # Safety
/// The table must be locked against everybody else.
unsafe fn remove_statistics(table: Rel, indexes: &[Oid]) {
    // SAFETY: the table is open and locked exclusively, and its list of statistics objects holds OIDs.
    unsafe {
        pg_sys::RemoveStatistics(table.oid(), 0);
        indexes.iter().for_each(|index| pg_sys::RemoveStatistics(*index, 0));
        for statistics in compat::oid_list(pg_sys::RelationGetStatExtList(table.raw())) {
            pg_sys::RemoveStatisticsDataById(statistics, false);
        }
    }
}

// PRIVATE: [catalog] Removes a relation's storage from `pg_class`, and changes its kind there and in the relation
// cache.
// Check: `heap_create`, `AddNewRelationTuple`.
/// Drops the files of a relation, and gives it a kind without storage.
///
/// # Safety
/// The relation must be locked against everybody else.
unsafe fn remove_storage(relation: Rel, kind: u8) {
    // SAFETY: the relation is open and locked exclusively, so `rd_rel` is valid and no other session uses its files.
    unsafe {
        let form = &mut *(*relation.raw()).rd_rel;
        let is_table = kind == pg_sys::RELKIND_PARTITIONED_TABLE;
        pg_sys::RelationDropStorage(relation.raw());
        // Partitioned indexes have no cumulative statistics, so PostgreSQL would not unlink this entry.
        pg_sys::pgstat_unlink_relation(relation.raw());
        compat::forget_file(relation.raw());
        change_class(relation.oid(), |form| {
            form.relkind = kind as _;
            form.reltoastrelid = pg_sys::InvalidOid;
            form.relfilenode = pg_sys::InvalidOid;
            form.reltuples = -1.0;
            compat::forget_pages(form);
            if is_table {
                form.relam = pg_sys::InvalidOid;
                form.relfrozenxid = pg_sys::InvalidTransactionId;
                form.relminmxid = pg_sys::MultiXactId::from(0u32);
            }
        });
        // Only relations without storage record a dependency on their tablespace.
        if form.reltablespace != pg_sys::InvalidOid {
            pg_sys::recordDependencyOnTablespace(pg_sys::RelationRelationId, relation.oid(), form.reltablespace);
        }
        if is_table {
            let normal = pg_sys::DependencyType::DEPENDENCY_NORMAL as _;
            let methods = pg_sys::AccessMethodRelationId;
            pg_sys::deleteDependencyRecordsForClass(pg_sys::RelationRelationId, relation.oid(), methods, normal);
        }
        form.relkind = kind as _;
    }
}

/// Drops the TOAST table, which belongs to the table by a dependency that would not allow it.
///
/// # Safety
/// Nothing may refer to it any more.
unsafe fn drop_toast_table(toast: Oid) {
    // SAFETY: the table no longer refers to its TOAST table, which is deleted by OID.
    unsafe {
        pg_sys::deleteDependencyRecordsFor(pg_sys::RelationRelationId, toast, false);
        pg_sys::CommandCounterIncrement();
        let internal = pg_sys::PERFORM_DELETION_INTERNAL as i32;
        pg_sys::performDeletion(&address(toast), pg_sys::DropBehavior::DROP_RESTRICT, internal);
    }
}

/// Writes the partition key.
///
/// # Safety
/// The table must be a partitioned one without a key.
unsafe fn store_key(table: Oid, strategy: Strategy, mut column: pg_sys::AttrNumber) {
    let open = OpenRel::table(table, LockMode::NoLock);
    // SAFETY: the table is open, partitioned and without a key. Each array argument is one local, for the single key column.
    unsafe {
        let (kind, mut collation, expressions) = match column {
            0 => (pg_sys::BOOLOID, pg_sys::InvalidOid, compat::list([constant_key()])),
            _ => (open.rel().column_type(column), open.rel().column_collation(column), null_mut()),
        };
        let mut class = pg_sys::GetDefaultOpClass(kind, strategy.method());
        let letter = strategy.letter() as _;
        pg_sys::StorePartitionKey(open.rel().raw(), letter, 1, &mut column, expressions, &mut class, &mut collation);
    }
    open.rel().invalidate();
}

fn constant_key() -> *mut pg_sys::Expr {
    let text = CString::new(format!("SELECT {CONSTANT_KEY}")).unwrap_or_default();
    // SAFETY: the text is one SELECT with one column and no parameters.
    crate::pg::server::with_system_names(|| unsafe {
        let raw = compat::pointers(pg_sys::pg_parse_query(text.as_ptr()))[0];
        let query = pg_sys::parse_analyze_fixedparams(raw, text.as_ptr(), std::ptr::null(), 0, null_mut());
        (*compat::pointers::<pg_sys::TargetEntry>((*query).targetList)[0]).expr
    })
}
