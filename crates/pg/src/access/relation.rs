//! Relations: a copyable handle and an owning guard.

use crate::access::tid::Tid;
use crate::error::OrochiError;
use crate::ffi::infallible;
use crate::transaction::ids::Xid;
use crate::{LockMode, compat, pg_sys, server};
use std::ffi::{CStr, CString};
use std::marker::PhantomData;

/// A relation that stays open for `'r`, usually the borrow of an [`OpenRel`].
///
/// That of a scan, plan node or trigger borrows from their handle. State that outlasts the borrow uses [`Rel::for_scan`].
#[derive(Clone, Copy)]
pub struct Rel<'r>(pg_sys::Relation, PhantomData<&'r ()>);

impl<'r> Rel<'r> {
    /// # Safety
    /// `relation` must be an open relation for as long as the handle and its copies are used.
    #[inline]
    pub unsafe fn new(relation: pg_sys::Relation) -> Self {
        Self(relation, PhantomData)
    }

    /// A handle for the state of a scan or plan node, which has no lifetime.
    ///
    /// # Safety
    /// The relation must stay open while that state is used.
    #[inline]
    pub unsafe fn for_scan(self) -> Rel<'static> {
        Rel(self.0, PhantomData)
    }

    /// The raw pointer, for PostgreSQL's functions.
    #[inline]
    pub fn raw(self) -> pg_sys::Relation {
        self.0
    }

    #[inline]
    fn data(self) -> &'r pg_sys::RelationData {
        // SAFETY: the relation is open by the type's invariant, and the reference is never held across a call.
        unsafe { &*self.0 }
    }

    #[inline]
    fn form(self) -> &'r pg_sys::FormData_pg_class {
        // SAFETY: an open relation has its pg_class row.
        unsafe { &*self.data().rd_rel }
    }

    /// OID of the relation.
    #[inline]
    pub fn oid(self) -> pg_sys::Oid {
        self.data().rd_id
    }

    /// Whether it is the transient table of a rewrite.
    pub fn is_successor(self) -> bool {
        self.form().relrewrite != pg_sys::InvalidOid
    }

    /// The OID of the rewritten table for a transient table, and otherwise its own.
    pub fn stable_oid(self) -> pg_sys::Oid {
        if self.is_successor() { self.form().relrewrite } else { self.oid() }
    }

    /// Unqualified name as it is, in the encoding of the database.
    pub fn c_name(self) -> CString {
        // SAFETY: relname is a NUL-terminated name of at most 63 bytes.
        unsafe { CStr::from_ptr(self.form().relname.data.as_ptr()) }.to_owned()
    }

    /// Unqualified name.
    pub fn name(self) -> String {
        // SAFETY: relname is a NUL-terminated name of at most 63 bytes.
        unsafe { CStr::from_ptr(self.form().relname.data.as_ptr()) }.to_string_lossy().into_owned()
    }

    /// Pages and rows as VACUUM or ANALYZE last measured them; `None` if never.
    pub fn measured_rows(self) -> Option<(u32, f64)> {
        let form = self.form();
        (form.reltuples >= 0.0).then_some((form.relpages.max(0) as u32, f64::from(form.reltuples)))
    }

    /// `relfrozenxid`: VACUUM has processed all rows that older transactions deleted.
    pub fn frozen_xid(self) -> Xid {
        self.form().relfrozenxid.into()
    }

    /// True if other tables inherit from it, or did.
    pub fn has_children(self) -> bool {
        self.form().relhassubclass
    }

    /// The references that this process holds to the relcache entry.
    pub fn reference_count(self) -> usize {
        self.data().rd_refcnt as usize
    }

    /// True if it has indexes, or had.
    #[inline]
    pub fn has_indexes(self) -> bool {
        self.form().relhasindex
    }

    /// `relpersistence`.
    pub fn persistence(self) -> std::ffi::c_char {
        self.form().relpersistence
    }

    /// True if only this session sees the relation.
    pub fn is_temporary(self) -> bool {
        self.persistence() as u8 == pg_sys::RELPERSISTENCE_TEMP
    }

    /// True if changes of the relation go to the WAL.
    pub fn is_logged(self) -> bool {
        self.persistence() as u8 == pg_sys::RELPERSISTENCE_PERMANENT
    }

    /// `RelationNeedsWAL`. With `wal_level = minimal`, a file created in this transaction must not be logged, or replay
    /// would undo later unlogged changes.
    pub fn needs_wal(self) -> bool {
        // SAFETY: a setting that never changes.
        let is_minimal = unsafe { pg_sys::wal_level } == pg_sys::WalLevel::WAL_LEVEL_MINIMAL as i32;
        self.is_logged() && !(is_minimal && self.is_new_in_transaction())
    }

    /// True if its replica identity is the primary key, if it has one.
    pub fn has_default_identity(self) -> bool {
        self.form().relreplident as u8 == pg_sys::REPLICA_IDENTITY_DEFAULT
    }

    /// Whether it is a partitioned table.
    pub fn is_partitioned(self) -> bool {
        self.form().relkind as u8 == pg_sys::RELKIND_PARTITIONED_TABLE
    }

    /// Whether it is a table that PostgreSQL's heap access method stores.
    pub fn is_heap(self) -> bool {
        // SAFETY: the function returns the address of a constant.
        self.data().rd_tableam == unsafe { pg_sys::GetHeapamTableAmRoutine() }
    }

    pub fn is_partition(self) -> bool {
        self.form().relispartition
    }

    /// False if it has no storage, or has never had a row since its file was created.
    pub fn has_blocks(self) -> bool {
        !self.is_partitioned() && self.physical_blocks() > 0
    }

    /// Whether it is a foreign table.
    pub fn is_foreign(self) -> bool {
        self.form().relkind as u8 == pg_sys::RELKIND_FOREIGN_TABLE
    }

    /// Owner of the relation.
    pub fn owner(self) -> pg_sys::Oid {
        self.form().relowner
    }

    /// Schema of the relation.
    pub fn schema(self) -> pg_sys::Oid {
        self.form().relnamespace
    }

    /// Name with schema, quoted where SQL needs it.
    pub fn sql_name(self) -> String {
        qualified_name(self.schema(), &self.c_name())
    }

    /// Name of a column.
    pub fn column_name(self, column: pg_sys::AttrNumber) -> String {
        // SAFETY: an open relation implies a transaction. The lookup returns a terminated name or raises an error.
        unsafe { CStr::from_ptr(pg_sys::get_attname(self.oid(), column, false)) }.to_string_lossy().into_owned()
    }

    /// Name of a column, quoted where SQL needs it.
    pub fn sql_column(self, column: pg_sys::AttrNumber) -> String {
        // SAFETY: an open relation implies a transaction. Both functions return a terminated name or raise an error.
        unsafe {
            let name = pg_sys::get_attname(self.oid(), column, false);
            CStr::from_ptr(pg_sys::quote_identifier(name)).to_string_lossy().into_owned()
        }
    }

    /// Whether row-level security is enabled.
    pub fn has_policies(self) -> bool {
        self.form().relrowsecurity
    }

    /// Numbers of the columns of its primary key, in their order in the table; none without one, or if it is deferrable.
    pub fn primary_key(self) -> Vec<pg_sys::AttrNumber> {
        // SAFETY: the relation is open; the bitmap is a copy.
        unsafe {
            let kind = pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_PRIMARY_KEY;
            let key = pg_sys::RelationGetIndexAttrBitmap(self.raw(), kind);
            let has = |number: &i16| {
                pg_sys::bms_is_member(i32::from(*number) - pg_sys::FirstLowInvalidHeapAttributeNumber, key)
            };
            (1..=(*self.desc()).natts as i16).filter(has).collect()
        }
    }

    /// The USING and TABLESPACE clauses for a new partition, with a leading space. `method` overrides the access method.
    pub fn storage_clauses(self, method: Option<&str>) -> String {
        // SAFETY: within a transaction; names are terminated, or null if the object is gone.
        unsafe {
            let named = |word, name: *const std::ffi::c_char| {
                let quoted =
                    (!name.is_null()).then(|| CStr::from_ptr(pg_sys::quote_identifier(name)).to_string_lossy());
                quoted.map_or_else(String::new, |name| format!(" {word} {name}"))
            };
            let form = self.form();
            let given = method.and_then(|method| CString::new(method).ok());
            let method = match &given {
                Some(given) => given.as_ptr(),
                None if form.relam == pg_sys::InvalidOid => std::ptr::null(),
                None => pg_sys::get_am_name(form.relam).cast_const(),
            };
            let space = match form.reltablespace {
                pg_sys::InvalidOid => std::ptr::null(),
                space => pg_sys::get_tablespace_name(space).cast_const(),
            };
            named("USING", method) + &named("TABLESPACE", space)
        }
    }

    /// Whether this transaction holds a lock on the relation, of a mode or a stronger one.
    pub fn is_locked_by_me(self, mode: LockMode) -> bool {
        // SAFETY: the relation is open.
        unsafe { pg_sys::CheckRelationLockedByMe(self.0, mode.raw(), true) }
    }

    /// Whether this session holds a lock of this very mode.
    pub fn is_locked_by_me_exactly(self, mode: LockMode) -> bool {
        // SAFETY: the relation is open.
        unsafe { pg_sys::CheckRelationLockedByMe(self.0, mode.raw(), false) }
    }

    /// Whether it is an ordinary table or a materialized view.
    pub fn has_table_storage(self) -> bool {
        [pg_sys::RELKIND_RELATION, pg_sys::RELKIND_MATVIEW].contains(&(self.form().relkind as u8))
    }

    /// The unqualified name, without an allocation.
    pub fn name_data(self) -> pg_sys::NameData {
        self.form().relname
    }

    fn column(self, number: pg_sys::AttrNumber) -> Option<&'r pg_sys::FormData_pg_attribute> {
        // SAFETY: the relation is open, and has its row descriptor; the reference is not kept.
        let attributes = unsafe { compat::attributes(self.desc()) };
        usize::try_from(number - 1).ok().and_then(|index| attributes.get(index))
    }

    /// The type of a column; invalid if it does not exist.
    pub fn column_type(self, number: pg_sys::AttrNumber) -> pg_sys::Oid {
        self.column(number).map_or(pg_sys::InvalidOid, |column| column.atttypid)
    }

    /// The number of a column; raises an error if it does not exist.
    pub fn column_number(self, name: &str) -> pg_sys::AttrNumber {
        let text = CString::new(name).unwrap_or_default();
        // SAFETY: the name is terminated; an unknown one has the number 0.
        let column = unsafe { pg_sys::get_attnum(self.oid(), text.as_ptr()) };
        if column <= 0 {
            let what = format!("column \"{name}\" of table \"{}\" does not exist", self.name());
            OrochiError::NoSuchColumn { what }.raise();
        }
        column
    }

    /// Collation of a column, `InvalidOid` if it has none.
    pub fn column_collation(self, number: pg_sys::AttrNumber) -> pg_sys::Oid {
        self.column(number).map_or(pg_sys::InvalidOid, |column| column.attcollation)
    }

    /// Whether a column is NOT NULL.
    pub fn column_is_required(self, number: pg_sys::AttrNumber) -> bool {
        self.column(number).is_some_and(|column| column.attnotnull)
    }

    /// Invalidates its relcache entry and dependent plans in all sessions, at commit.
    pub fn invalidate(self) {
        // SAFETY: the relation is open.
        unsafe { pg_sys::CacheInvalidateRelcache(self.0) }
    }

    /// OID of the storage relation (PostgreSQL's TOAST relation), or `InvalidOid`.
    #[inline]
    pub fn storage_relation(self) -> pg_sys::Oid {
        self.form().reltoastrelid
    }

    /// Row descriptor.
    #[inline]
    pub fn desc(self) -> pg_sys::TupleDesc {
        self.data().rd_att
    }

    /// True if the table has row triggers that run, and may read the table, before each row is inserted.
    pub fn has_before_row_triggers(self) -> bool {
        let triggers = self.data().trigdesc;
        if triggers.is_null() {
            return false;
        }
        // SAFETY: a non-null trigdesc of an open relation is valid.
        let t = unsafe { &*triggers };
        t.trig_insert_before_row || t.trig_insert_instead_row
    }

    /// Counts rows that were inserted, for the statistics.
    pub fn count_inserted(self, rows: u64) {
        // SAFETY: the relation is open.
        unsafe { pg_sys::pgstat_count_heap_insert(self.0, rows as pg_sys::PgStat_Counter) }
    }

    /// Identity of the relation's file: database and file number. Changes with TRUNCATE and rewrites.
    #[inline]
    pub fn file(self) -> FileId {
        compat::file_id(self)
    }

    /// Physical length of the main fork in blocks (the access method's `relation_size` reports virtual blocks).
    pub fn physical_blocks(self) -> pg_sys::BlockNumber {
        // SAFETY: the relation is open; smgropen finds or makes the entry of its file.
        unsafe { pg_sys::smgrnblocks(compat::smgr(self.0), pg_sys::ForkNumber::MAIN_FORKNUM) }
    }

    /// Whether the current transaction created the relation or its file.
    pub fn is_new_in_transaction(self) -> bool {
        // SAFETY: the relation is open.
        unsafe { compat::is_new_in_transaction(self.0) }
    }

    /// Whether an index reads table rows during insertions: an exclusion constraint compares them, and BRIN summarizes them.
    pub fn is_index_that_reads_rows(self) -> bool {
        let index = self.data().rd_index;
        // SAFETY: an open index has its pg_index row, and only indexes have one.
        let excludes = !index.is_null() && unsafe { (*index).indisexclusion };
        excludes || self.form().relam == pg_sys::BRIN_AM_OID
    }

    /// `indisready`: false early in a concurrent build, and after a failure there.
    pub fn is_ready_index(self) -> bool {
        let index = self.data().rd_index;
        // SAFETY: an open index has its pg_index row, and only indexes have one.
        !index.is_null() && unsafe { (*index).indisready }
    }

    /// `indisvalid`: whether queries may use the index.
    pub fn is_valid_index(self) -> bool {
        // SAFETY: the pg_index row is null, or part of the open relcache entry.
        unsafe { self.data().rd_index.as_ref() }.is_some_and(|index| index.indisvalid)
    }

    /// The table column of each column of an index; 0 for an expression. Empty for other relations.
    pub fn indexed_columns(self) -> Vec<pg_sys::AttrNumber> {
        // SAFETY: the pg_index row is null or part of the open relcache entry, and its vector has `indnatts` numbers.
        unsafe {
            let Some(index) = self.data().rd_index.as_ref() else { return Vec::new() };
            index.indkey.values.as_slice(index.indnatts as usize).to_vec()
        }
    }

    /// The value in `rd_amcache`, which a relcache invalidation clears.
    ///
    /// # Safety
    /// The access method must be Orochi's, and always cache the same type.
    #[inline]
    pub unsafe fn am_cache<T: Copy>(self) -> Option<T> {
        // SAFETY: the pointer is null, or refers to a `T` that this access method has cached.
        unsafe { self.data().rd_amcache.cast::<T>().as_ref().copied() }
    }

    /// Stores a value in `rd_amcache`.
    ///
    /// # Safety
    /// As for [`Self::am_cache`].
    pub unsafe fn set_am_cache<T: Copy>(self, value: T) {
        // SAFETY: the relation is open, and an existing chunk holds a `T`. PostgreSQL frees it with a single `pfree`.
        unsafe {
            if (*self.0).rd_amcache.is_null() {
                (*self.0).rd_amcache = pg_sys::MemoryContextAlloc(pg_sys::CacheMemoryContext, size_of::<T>());
            }
            (*self.0).rd_amcache.cast::<T>().write(value);
        }
    }

    /// Whether it is a unique index, or that of an exclusion constraint.
    pub fn is_constraint_index(self) -> bool {
        // SAFETY: the pg_index row is null, or part of the open relcache entry.
        unsafe { self.data().rd_index.as_ref() }.is_some_and(|index| index.indisunique || index.indisexclusion)
    }

    // PRIVATE: [relcache] Reads `rd_indexlist` directly while it is valid.
    // Check: `RelationGetIndexList`.
    /// OIDs of the relation's indexes.
    pub fn index_oids(self) -> Vec<pg_sys::Oid> {
        // SAFETY: the cached list is valid while `rd_indexvalid` is set. `RelationGetIndexList` returns a copy that the caller owns.
        unsafe {
            if self.data().rd_indexvalid {
                return compat::oid_list(self.data().rd_indexlist);
            }
            let list = pg_sys::RelationGetIndexList(self.0);
            let oids = compat::oid_list(list);
            pg_sys::list_free(list);
            oids
        }
    }
}

/// Name of an object with its schema, quoted where SQL needs it.
pub fn qualified_name(schema: pg_sys::Oid, name: &CStr) -> String {
    // SAFETY: `name` is terminated, the schema's name is null or terminated, and so is the result.
    unsafe {
        let schema = pg_sys::get_namespace_name(schema);
        CStr::from_ptr(pg_sys::quote_qualified_identifier(schema, name.as_ptr())).to_string_lossy().into_owned()
    }
}

/// Identifies a relation's file.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct FileId {
    /// Database, 0 for shared relations.
    pub database: u32,
    /// File number.
    pub number: u32,
}

impl FileId {
    /// A 16-bit hash that is the same in all processes.
    #[inline]
    pub fn scattered(self) -> usize {
        ((self.number ^ self.database.rotate_left(16)).wrapping_mul(0x9e37_79b9) >> 16) as usize
    }
}

/// An open relation that is closed on drop; its lock is kept until the end of the transaction.
pub struct OpenRel(Rel<'static>);

impl OpenRel {
    /// Opens a table; raises an error if it does not exist.
    pub fn table(oid: pg_sys::Oid, lock: LockMode) -> Self {
        // SAFETY: inside a transaction; a relation that is not null is open.
        unsafe {
            let relation = pg_sys::try_table_open(oid, lock.raw());
            if relation.is_null() {
                OrochiError::NoSuchRelation { oid }.raise();
            }
            Self(Rel::new(relation))
        }
    }

    /// Opens a relation that is known to exist, such as the TOAST relation of an open table.
    pub fn part(oid: pg_sys::Oid, lock: LockMode) -> Self {
        // SAFETY: relation_open raises an ERROR rather than returning an invalid relation.
        Self(unsafe { Rel::new(pg_sys::relation_open(oid, lock.raw())) })
    }

    /// Opens a table that the user must own. Ownership is checked before locking, because a waiter blocks later
    /// requests, and again afterwards, because it may have changed.
    pub fn owned(oid: pg_sys::Oid, lock: LockMode) -> Self {
        server::require_owner_of(oid);
        let open = Self::table(oid, lock);
        server::require_owner_of(oid);
        open
    }

    /// Opens a relation of any kind on which a lock is held; `None` if it is gone.
    pub fn locked(oid: pg_sys::Oid) -> Option<Self> {
        // SAFETY: inside a transaction; the relation stays while the lock is held.
        unsafe {
            let relation = pg_sys::try_relation_open(oid, pg_sys::NoLock as pg_sys::LOCKMODE);
            (!relation.is_null()).then(|| Self(Rel::new(relation)))
        }
    }

    /// Reopens a relation that this transaction still has locked, without lock or catalog lookups.
    #[inline]
    pub fn again(oid: pg_sys::Oid) -> Option<Self> {
        // SAFETY: inside a transaction; the relation stays while the lock is held.
        unsafe {
            let relation = pg_sys::RelationIdGetRelation(oid);
            (!relation.is_null()).then(|| Self(Rel::new(relation)))
        }
    }

    /// Opens a table if its lock is free and it is still there. Never waits.
    pub fn try_table(oid: pg_sys::Oid, lock: LockMode) -> Option<Self> {
        // SAFETY: inside a transaction, whose end releases the lock.
        unsafe { pg_sys::ConditionalLockRelationOid(oid, lock.raw()) }.then(|| Self::locked(oid))?
    }

    /// Opens an index.
    pub fn index(oid: pg_sys::Oid, lock: LockMode) -> Self {
        // SAFETY: index_open raises an ERROR rather than returning an invalid relation.
        Self(unsafe { Rel::new(pg_sys::index_open(oid, lock.raw())) })
    }

    /// Drops the handle after the resource owner has closed the relation.
    pub fn abandon(self) {
        std::mem::forget(self);
    }

    /// Closes the relation, and releases the lock with which it was opened.
    pub fn unlock(self, lock: LockMode) {
        // SAFETY: opened in the constructor, and not closed again.
        unsafe { pg_sys::relation_close(self.0.raw(), lock.raw()) };
        self.abandon();
    }

    #[inline]
    pub fn rel(&self) -> Rel<'_> {
        self.0
    }
}

impl Drop for OpenRel {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: opened in the constructor and not closed since; NoLock keeps the lock.
            unsafe { infallible::relation_close(self.0.raw(), pg_sys::NoLock as pg_sys::LOCKMODE) }
        }
    }
}

/// Serializes an operation on a table, with an object lock that does not conflict with table locks.
pub struct TableMutex(pg_sys::Oid);

impl TableMutex {
    /// Waits for the lock, and accepts invalidations.
    pub fn take(table: Rel) -> Self {
        let oid = table.oid();
        // SAFETY: takes only plain values. After an error, transaction abort releases the lock.
        unsafe {
            pg_sys::LockDatabaseObject(pg_sys::RelationRelationId, oid, 0, pg_sys::ExclusiveLock as pg_sys::LOCKMODE);
        }
        Self(oid)
    }
}

impl Drop for TableMutex {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: releases the lock that `take` acquired with the same tag.
            unsafe {
                pg_sys::UnlockDatabaseObject(
                    pg_sys::RelationRelationId,
                    self.0,
                    0,
                    pg_sys::ExclusiveLock as pg_sys::LOCKMODE,
                );
            }
        }
    }
}

/// Held from allocating a stripe's row numbers until its reservation is inserted. For the holder, every allocated
/// number belongs to the row store, or to a reservation or stripe that it can find.
pub struct NumberingLock<'r>(Rel<'r>, Tid);

impl<'r> NumberingLock<'r> {
    /// Waits for the lock, which is only held for one insertion.
    pub fn take(table: Rel<'r>) -> Self {
        // No row has this TID, so the lock has no other use.
        let mut tid = Tid::new(pg_sys::InvalidBlockNumber - 1, 1);
        // SAFETY: the table is open; after an ERROR the lock goes with the transaction.
        unsafe { pg_sys::LockTuple(table.raw(), tid.as_ptr(), pg_sys::ExclusiveLock as pg_sys::LOCKMODE) };
        Self(table, tid)
    }
}

impl Drop for NumberingLock<'_> {
    fn drop(&mut self) {
        if !crate::unwinding() {
            // SAFETY: the table is still open, and `take` acquired the lock with the same TID.
            unsafe { pg_sys::UnlockTuple(self.0.raw(), self.1.as_ptr(), pg_sys::ExclusiveLock as pg_sys::LOCKMODE) };
        }
    }
}
