//! Owner, privileges and row security of relations, as pg_class has them.

use crate::access::heap;
use crate::catalog::rows::entry;
use crate::memory::ScratchContext;
use crate::pg_sys::{self, HeapTuple, LOCKMODE, Oid};
use std::ffi::c_int;

const CACHE: c_int = pg_sys::SysCacheIdentifier::RELOID as c_int;
const PRIVILEGES: usize = pg_sys::Anum_pg_class_relacl as usize - 1;

/// A copy of a relation's row; null if there is none.
fn row(relation: Oid) -> HeapTuple {
    // SAFETY: the cache of pg_class is keyed by an OID.
    unsafe { entry(CACHE, relation, 0) }
}

/// The fixed part of a row.
unsafe fn form<'a>(row: HeapTuple) -> &'a mut pg_sys::FormData_pg_class {
    // SAFETY: the caller passes a row of pg_class that outlives the reference.
    unsafe { &mut *pg_sys::GETSTRUCT(row).cast() }
}

/// The privileges in a row; null if they are those that an owner has by default.
unsafe fn privileges(row: HeapTuple) -> *mut pg_sys::Acl {
    // SAFETY: the caller passes a row of pg_class.
    unsafe { acl(CACHE, row, pg_sys::Anum_pg_class_relacl) }
}

/// A copy of an ACL column; null if it is NULL.
unsafe fn acl(cache: c_int, row: HeapTuple, column: u32) -> *mut pg_sys::Acl {
    let mut null = false;
    // SAFETY: the caller passes a row of the cache's catalog, and one of its ACL columns.
    unsafe {
        let found = pg_sys::SysCacheGetAttr(cache, row, column as i16, &mut null);
        if null { std::ptr::null_mut() } else { pg_sys::pg_detoast_datum_copy(found.cast_mut_ptr()).cast() }
    }
}

/// The bytes of privileges.
unsafe fn bytes<'a>(privileges: *const pg_sys::Acl) -> &'a [u8] {
    if privileges.is_null() {
        return &[];
    }
    // SAFETY: the caller passes null or a value that outlives the reference, whose header says how long it is.
    unsafe { std::slice::from_raw_parts(privileges.cast(), pgrx::varsize_any(privileges.cast())) }
}

/// The roles that an ACL mentions.
unsafe fn members(privileges: *const pg_sys::Acl) -> (c_int, *mut Oid) {
    let mut members = std::ptr::null_mut();
    // SAFETY: the caller passes null or valid privileges.
    let count = if privileges.is_null() { 0 } else { unsafe { pg_sys::aclmembers(privileges, &mut members) } };
    (count, members)
}

// PRIVATE: [catalog] Sets a relation's privileges and row security flags.
// Check: `ExecGrant_Relation`, `ATExecSetRowSecurity`.
/// Copies the owner, privileges and row security flags of a relation, but not its column privileges. If the source has row security
/// and the target cannot, as a foreign table, only the owner gets access.
pub fn copy(from: Oid, to: Oid) {
    let _scratch = ScratchContext::enter();
    // SAFETY: all rows are checked copies from pg_class, which live in the scratch context. The arrays cover all its columns.
    unsafe {
        let (source, target) = (row(from), row(to));
        if source.is_null() || target.is_null() {
            return;
        }
        let (owner, secured, forced) =
            (form(source).relowner, form(source).relrowsecurity, form(source).relforcerowsecurity);
        if form(target).relowner != owner {
            pg_sys::ATExecChangeOwner(to, owner, true, pg_sys::AccessExclusiveLock as LOCKMODE);
            pg_sys::CommandCounterIncrement();
        }
        let can_be_secured =
            [pg_sys::RELKIND_RELATION, pg_sys::RELKIND_PARTITIONED_TABLE].contains(&(form(target).relkind as u8));
        let wanted = if secured && !can_be_secured { std::ptr::null_mut() } else { privileges(source) };
        let (secured, forced) = (secured && can_be_secured, forced && can_be_secured);
        let is_up_to_date = |target| {
            let form = form(target);
            form.relrowsecurity == secured
                && form.relforcerowsecurity == forced
                && bytes(privileges(target)) == bytes(wanted)
        };
        if is_up_to_date(row(to)) {
            return;
        }
        // A concurrent rewrite, as by a compression policy, updates the same row, and the later of the two updates would fail.
        pg_sys::LockRelationOid(to, pg_sys::AccessShareLock as LOCKMODE);
        let catalog = pg_sys::table_open(pg_sys::RelationRelationId, pg_sys::RowExclusiveLock as LOCKMODE);
        let target = lock(catalog, to);
        if !target.is_null() {
            let mut tid = (*target).t_self;
            let (old_count, old) = members(privileges(target));
            let (new_count, new) = members(wanted);
            form(target).relrowsecurity = secured;
            form(target).relforcerowsecurity = forced;
            let mut values = [pg_sys::Datum::null(); pg_sys::Natts_pg_class as usize];
            let (mut nulls, mut replaced) =
                ([false; pg_sys::Natts_pg_class as usize], [false; pg_sys::Natts_pg_class as usize]);
            (values[PRIVILEGES], nulls[PRIVILEGES], replaced[PRIVILEGES]) = (wanted.into(), wanted.is_null(), true);
            let changed = pg_sys::heap_modify_tuple(
                target,
                (*catalog).rd_att,
                values.as_mut_ptr(),
                nulls.as_mut_ptr(),
                replaced.as_mut_ptr(),
            );
            pg_sys::CatalogTupleUpdate(catalog, &mut (*changed).t_self, changed);
            pg_sys::updateAclDependencies(pg_sys::RelationRelationId, to, 0, owner, old_count, old, new_count, new);
            pg_sys::UnlockTuple(catalog, &mut tid, pg_sys::ExclusiveLock as LOCKMODE);
        }
        pg_sys::table_close(catalog, pg_sys::RowExclusiveLock as LOCKMODE);
        pg_sys::CommandCounterIncrement();
    }
}

// PRIVATE: [catalog] Sets the privileges of a new schema.
// Check: `ExecGrant_common`.
/// Gives a schema that this transaction has created, and that has no privileges yet, those of another one with the same owner.
pub(super) fn copy_to_new_schema(from: Oid, to: Oid, owner: Oid) {
    const COLUMNS: usize = pg_sys::Natts_pg_namespace as usize;
    const COLUMN: u32 = pg_sys::Anum_pg_namespace_nspacl;
    let cache = pg_sys::SysCacheIdentifier::NAMESPACEOID as c_int;
    let _scratch = ScratchContext::enter();
    // SAFETY: both rows are checked copies from pg_namespace, which live in the scratch context. The arrays cover all its columns.
    unsafe {
        let (source, target) = (entry(cache, from, 0), entry(cache, to, 0));
        let wanted = if source.is_null() { std::ptr::null_mut() } else { acl(cache, source, COLUMN) };
        if wanted.is_null() || target.is_null() {
            return;
        }
        let mut values = [pg_sys::Datum::null(); COLUMNS];
        let mut nulls = [false; COLUMNS];
        let mut replaced = [false; COLUMNS];
        values[COLUMN as usize - 1] = wanted.into();
        replaced[COLUMN as usize - 1] = true;
        let catalog = pg_sys::table_open(pg_sys::NamespaceRelationId, pg_sys::RowExclusiveLock as LOCKMODE);
        let changed = pg_sys::heap_modify_tuple(
            target,
            (*catalog).rd_att,
            values.as_mut_ptr(),
            nulls.as_mut_ptr(),
            replaced.as_mut_ptr(),
        );
        pg_sys::CatalogTupleUpdate(catalog, &mut (*changed).t_self, changed);
        let (count, roles) = members(wanted);
        pg_sys::updateAclDependencies(pg_sys::NamespaceRelationId, to, 0, owner, 0, std::ptr::null_mut(), count, roles);
        pg_sys::table_close(catalog, pg_sys::RowExclusiveLock as LOCKMODE);
        pg_sys::CommandCounterIncrement();
    }
}

/// Records in pg_shdepend the owner and the grantees of a locked table and its columns, whether or not they are there.
pub fn record_role_dependencies(table: Oid) {
    let (class, columns) = (pg_sys::RelationRelationId, pg_sys::SysCacheIdentifier::ATTNUM as c_int);
    // SAFETY: the lock keeps the table and its columns, whose rows are copies. Each call frees the arrays that it gets.
    unsafe {
        let table_row = row(table);
        let owner = form(table_row).relowner;
        pg_sys::changeDependencyOnOwner(class, table, owner);
        for column in pg_sys::FirstLowInvalidHeapAttributeNumber as i16 + 1..=form(table_row).relnatts {
            let granted = match pg_sys::SearchSysCacheCopyAttNum(table, column).as_mut() {
                Some(column_row) => acl(columns, column_row, pg_sys::Anum_pg_attribute_attacl),
                None if column == 0 => privileges(table_row),
                None => continue,
            };
            let ((count, old), (_, new), none) = (members(granted), members(granted), std::ptr::null_mut());
            pg_sys::updateAclDependencies(class, table, column.into(), owner, count, old, 0, none);
            pg_sys::updateAclDependencies(class, table, column.into(), owner, 0, none, count, new);
        }
        pg_sys::CommandCounterIncrement();
    }
}

/// The row of a relation, locked: VACUUM changes rows of pg_class in place, and that must not be lost.
unsafe fn lock(catalog: pg_sys::Relation, relation: Oid) -> HeapTuple {
    // SAFETY: the caller passes pg_class, open.
    unsafe {
        let mut found = row(relation);
        loop {
            if found.is_null() {
                return found;
            }
            let mut tid = (*found).t_self;
            pg_sys::LockTuple(catalog, &mut tid, pg_sys::ExclusiveLock as LOCKMODE);
            pg_sys::AcceptInvalidationMessages();
            found = row(relation);
            if !found.is_null() && pg_sys::ItemPointerEquals(&mut (*found).t_self, &mut tid) {
                return found;
            }
            pg_sys::UnlockTuple(catalog, &mut tid, pg_sys::ExclusiveLock as LOCKMODE);
        }
    }
}

/// Whether this transaction has updated a relation's pg_class row, which blocks other updates of it.
pub fn is_updated_in_transaction(relation: Oid) -> bool {
    // SAFETY: the row is a checked copy with its header, and is freed after its last use.
    unsafe {
        let row = row(relation);
        if row.is_null() {
            return false;
        }
        let writer = heap::xmin(&*(*row).t_data);
        pg_sys::heap_freetuple(row);
        pg_sys::TransactionIdIsCurrentTransactionId(writer)
    }
}

/// Whether privileges have been granted on single columns of a locked table.
pub fn has_column_grants(table: crate::Rel) -> bool {
    let columns = pg_sys::SysCacheIdentifier::ATTNUM as c_int;
    // SAFETY: the row is a copy from pg_attribute, or null for a dropped column.
    table.descriptor().attributes().iter().any(|column| unsafe {
        let row = pg_sys::SearchSysCacheCopyAttNum(table.oid(), column.attnum);
        !row.is_null() && !acl(columns, row, pg_sys::Anum_pg_attribute_attacl).is_null()
    })
}
