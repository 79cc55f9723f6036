//! A stand-in table that takes over another table's files, without copying rows, while that table is converted.

use crate::pg::catalog::rows::{address, change_class, entry};
use crate::pg::executor::tables_in_use;
use crate::pg::ffi::externs::guarded;
use crate::pg::pg_sys::{self, LOCKMODE, Oid};
use crate::pg::{LockMode, OpenRel, compat};
use std::ffi::CStr;

guarded! {
    /// Creates an empty table with the columns, owner and schema of another one (commands/cluster.h).
    fn make_new_heap(table: Oid, tablespace: Oid, method: Oid, persistence: std::ffi::c_char, lock: LOCKMODE) -> Oid;
}

/// Copies the columns of pg_class that describe the files of a table.
fn copy_file_columns(from: &pg_sys::FormData_pg_class, to: &mut pg_sys::FormData_pg_class) {
    to.relfilenode = from.relfilenode;
    to.reltoastrelid = from.reltoastrelid;
    to.relfrozenxid = from.relfrozenxid;
    to.relminmxid = from.relminmxid;
    to.reltuples = from.reltuples;
    compat::copy_page_counts(from, to);
}

/// The table that has taken over the rows.
pub struct StandIn(Oid);

impl StandIn {
    // PRIVATE: [catalog] Gives a table's files to another table.
    // Check: `swap_relation_files`.
    /// Takes over the rows of an exclusively locked table, and leaves it empty. The error for a table in use names `function`.
    pub fn take_rows(table: Oid, function: &CStr) -> Self {
        // SAFETY: both tables are open, unused and locked exclusively. Their files and cache entries are swapped as in CLUSTER.
        unsafe {
            let open = OpenRel::table(table, LockMode::NoLock);
            tables_in_use::require_unused(&open, function);
            let form = &*(*open.rel().raw()).rd_rel;
            let (space, method, persistence) = (form.reltablespace, form.relam, form.relpersistence);
            let own = make_new_heap(table, space, method, persistence, pg_sys::AccessExclusiveLock as LOCKMODE);
            copy_missing_values(open.rel().desc(), table, own);
            let successor = OpenRel::table(own, LockMode::NoLock);
            let [filled, empty] = [&open, &successor].map(|open| *(*open.rel().raw()).rd_rel);
            change_class(table, |form| copy_file_columns(&empty, form));
            change_class(own, |form| copy_file_columns(&filled, form));
            compat::hand_over_file(open.rel().raw(), successor.rel().raw());
            drop((open, successor));
            for storage in [filled.reltoastrelid, empty.reltoastrelid] {
                if storage != pg_sys::InvalidOid {
                    pg_sys::deleteDependencyRecordsFor(pg_sys::RelationRelationId, storage, false);
                }
            }
            for (storage, owner) in [(filled.reltoastrelid, own), (empty.reltoastrelid, table)] {
                if storage != pg_sys::InvalidOid {
                    let [storage, owner] = [storage, owner].map(address);
                    pg_sys::recordDependencyOn(&storage, &owner, pg_sys::DependencyType::DEPENDENCY_INTERNAL);
                }
            }
            pg_sys::CommandCounterIncrement();
            Self(own)
        }
    }

    /// Opens the table, which only this transaction can see.
    pub fn open(&self) -> OpenRel {
        OpenRel::table(self.0, LockMode::AccessExclusive)
    }

    /// Drops it with the rows.
    pub fn discard(self) {
        drop_table(self.0);
    }
}

/// Drops an internal table, without event triggers.
pub fn drop_table(table: Oid) {
    // SAFETY: the address is a temporary, and PostgreSQL raises an error if the table is missing or in use.
    unsafe {
        let internal = pg_sys::PERFORM_DELETION_INTERNAL as i32;
        pg_sys::performDeletion(&address(table), pg_sys::DropBehavior::DROP_RESTRICT, internal);
    }
}

// PRIVATE: [catalog] Gives a table's missing values to the table that takes its files.
// Check: `StoreAttrMissingVal`, `RelationClearMissing`.
/// Copies `attmissingval`, which supplies the value for rows that predate ADD COLUMN.
///
/// # Safety
/// `desc` must be the row descriptor of `table`, and `own` have the same columns.
unsafe fn copy_missing_values(desc: pg_sys::TupleDesc, table: Oid, own: Oid) {
    const COLUMNS: usize = pg_sys::Natts_pg_attribute as usize;
    const HAS: usize = pg_sys::Anum_pg_attribute_atthasmissing as usize - 1;
    const VALUE: usize = pg_sys::Anum_pg_attribute_attmissingval as usize - 1;
    // SAFETY: both tables have a pg_attribute row for each column of `desc`, and the arrays cover all columns of that catalog.
    unsafe {
        let cache = pg_sys::SysCacheIdentifier::ATTNUM as i32;
        let missing =
            compat::attributes(desc).iter().filter(|attribute| attribute.atthasmissing && !attribute.attisdropped);
        for number in missing.map(|attribute| attribute.attnum) {
            let (from, to) = (entry(cache, table, number), entry(cache, own, number));
            let (mut values, mut nulls, mut which) =
                ([pg_sys::Datum::from(0usize); COLUMNS], [false; COLUMNS], [false; COLUMNS]);
            values[HAS] = true.into();
            values[VALUE] = pg_sys::SysCacheGetAttr(cache, from, VALUE as i16 + 1, &mut nulls[VALUE]);
            (which[HAS], which[VALUE]) = (true, true);
            let catalog = pg_sys::table_open(pg_sys::AttributeRelationId, pg_sys::RowExclusiveLock as LOCKMODE);
            let changed = pg_sys::heap_modify_tuple(
                to,
                (*catalog).rd_att,
                values.as_mut_ptr(),
                nulls.as_mut_ptr(),
                which.as_mut_ptr(),
            );
            pg_sys::CatalogTupleUpdate(catalog, &mut (*to).t_self, changed);
            pg_sys::table_close(catalog, pg_sys::RowExclusiveLock as LOCKMODE);
        }
    }
}
