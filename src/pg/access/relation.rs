//! Relations: a copyable handle and an owning guard.

use crate::pg::error::OrochiError;
use crate::pg::ffi::infallible;
use crate::pg::{LockMode, compat, pg_sys, server};
use std::ffi::{CStr, CString};

/// A relation that somebody keeps open. Copying it does not open it again.
#[derive(Clone, Copy)]
pub struct Rel(pg_sys::Relation);

impl Rel {
    /// # Safety
    /// `relation` must be an open relation for as long as the handle and its copies are used.
    #[inline]
    pub unsafe fn new(relation: pg_sys::Relation) -> Self {
        Self(relation)
    }

    /// The raw pointer, for PostgreSQL's functions.
    #[inline]
    pub fn raw(self) -> pg_sys::Relation {
        self.0
    }

    #[inline]
    fn data(self) -> &'static pg_sys::RelationData {
        // SAFETY: `new` was promised an open relation; the reference is never kept across a call.
        unsafe { &*self.0 }
    }

    #[inline]
    fn form(self) -> &'static pg_sys::FormData_pg_class {
        // SAFETY: an open relation has its pg_class row.
        unsafe { &*self.data().rd_rel }
    }

    /// OID of the relation.
    #[inline]
    pub fn oid(self) -> pg_sys::Oid {
        self.data().rd_id
    }

    /// Whether it takes the rows of a table that is being rewritten, which then takes its file.
    pub fn is_successor(self) -> bool {
        self.form().relrewrite != pg_sys::InvalidOid
    }

    /// OID of the table that stays: the one that is being rewritten, if this is its successor.
    pub fn lasting_oid(self) -> pg_sys::Oid {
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

    /// Whoever deleted rows before this transaction has had VACUUM come after it.
    pub fn vacuumed_before(self) -> pg_sys::TransactionId {
        self.form().relfrozenxid
    }

    /// True if other tables inherit from it, or did.
    pub fn has_children(self) -> bool {
        self.form().relhassubclass
    }

    /// How its changes are kept (`relpersistence`).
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

    /// True if changes of its pages have to be logged. With `wal_level = minimal` those of a file that this transaction has made must not be: replay of one would
    /// take back the later ones, which are not.
    pub fn needs_wal(self) -> bool {
        // SAFETY: a setting that never changes.
        let is_minimal = unsafe { pg_sys::wal_level } == pg_sys::WalLevel::WAL_LEVEL_MINIMAL as i32;
        self.is_logged() && !(is_minimal && self.is_new_in_transaction())
    }

    /// True if its replica identity is the primary key, if it has one.
    pub fn has_default_identity(self) -> bool {
        self.form().relreplident as u8 == pg_sys::REPLICA_IDENTITY_DEFAULT
    }

    /// True of a table that is partitioned.
    pub fn is_partitioned(self) -> bool {
        self.form().relkind as u8 == pg_sys::RELKIND_PARTITIONED_TABLE
    }

    /// False if it has no storage, or has never had a row since its file was created.
    pub fn has_blocks(self) -> bool {
        !self.is_partitioned() && self.physical_blocks() > 0
    }

    /// True of a table whose rows are elsewhere.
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
        // SAFETY: within a transaction; raises an ERROR if there is no such column.
        unsafe { CStr::from_ptr(pg_sys::get_attname(self.oid(), column, false)) }.to_string_lossy().into_owned()
    }

    /// Name of a column, quoted where SQL needs it.
    pub fn sql_column(self, column: pg_sys::AttrNumber) -> String {
        // SAFETY: within a transaction; raises an ERROR if there is no such column.
        unsafe {
            let name = pg_sys::get_attname(self.oid(), column, false);
            CStr::from_ptr(pg_sys::quote_identifier(name)).to_string_lossy().into_owned()
        }
    }

    /// Whether the table may have policies for its rows.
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

    /// What CREATE TABLE has to say for a table to be stored where, and as, a partitioned one says for its partitions, but for another access method if one is
    /// given; with a space before it.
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

    fn column(self, number: pg_sys::AttrNumber) -> Option<&'static pg_sys::FormData_pg_attribute> {
        // SAFETY: the relation is open, and has its row descriptor; the reference is not kept.
        let attributes = unsafe { compat::attributes(self.desc()) };
        usize::try_from(number - 1).ok().and_then(|index| attributes.get(index))
    }

    /// Type of a column, `InvalidOid` if there is none of the number.
    pub fn column_type(self, number: pg_sys::AttrNumber) -> pg_sys::Oid {
        self.column(number).map_or(pg_sys::InvalidOid, |column| column.atttypid)
    }

    /// The number of a column; raises an error if there is none of the name.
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

    /// Whether a column has to have a value.
    pub fn column_is_required(self, number: pg_sys::AttrNumber) -> bool {
        self.column(number).is_some_and(|column| column.attnotnull)
    }

    /// Has all sessions look at the relation's catalog entries anew, and plan again what uses it, once this transaction has committed.
    pub fn invalidate(self) {
        // SAFETY: the relation is open.
        unsafe { pg_sys::CacheInvalidateRelcache(self.0) }
    }

    /// OID of the storage relation (core's TOAST relation), or `InvalidOid`.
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
        compat::file_id(self.0)
    }

    /// Physical length of the main fork in blocks (the access method's `relation_size` reports virtual blocks).
    pub fn physical_blocks(self) -> pg_sys::BlockNumber {
        // SAFETY: the relation is open; smgropen finds or makes the entry of its file.
        unsafe { pg_sys::smgrnblocks(compat::smgr(self.0), pg_sys::ForkNumber::MAIN_FORKNUM) }
    }

    /// True if the relation, or its file, is new in the current transaction and goes if it is rolled back.
    pub fn is_new_in_transaction(self) -> bool {
        // SAFETY: the relation is open.
        unsafe { compat::is_new_in_transaction(self.0) }
    }

    /// True of an index that needs the values of rows at the time of their entries: an exclusion constraint compares them, BRIN summarises
    /// them.
    pub fn is_index_that_reads_rows(self) -> bool {
        let index = self.data().rd_index;
        // SAFETY: an open index has its pg_index row, and only indexes have one.
        let excludes = !index.is_null() && unsafe { (*index).indisexclusion };
        excludes || self.form().relam == pg_sys::BRIN_AM_OID
    }

    /// Whether rows get entries in the index: not yet in one that is being built concurrently, nor ever in one whose build has failed.
    pub fn is_ready_index(self) -> bool {
        let index = self.data().rd_index;
        // SAFETY: an open index has its pg_index row, and only indexes have one.
        !index.is_null() && unsafe { (*index).indisready }
    }

    /// What the access method has kept with the relation in this session. It goes when the relation's catalog entries or its file change.
    ///
    /// # Safety
    /// The access method must be ours, and always keep the same type.
    #[inline]
    pub unsafe fn kept<T: Copy>(self) -> Option<T> {
        // SAFETY: null, or what `keep` has put there.
        unsafe { self.data().rd_amcache.cast::<T>().as_ref().copied() }
    }

    /// Keeps a value so.
    ///
    /// # Safety
    /// As for [`Self::kept`].
    pub unsafe fn keep<T: Copy>(self, value: T) {
        // SAFETY: the relation is open; PostgreSQL frees a single piece of that context.
        unsafe {
            if (*self.0).rd_amcache.is_null() {
                (*self.0).rd_amcache = pg_sys::MemoryContextAlloc(pg_sys::CacheMemoryContext, size_of::<T>());
            }
            (*self.0).rd_amcache.cast::<T>().write(value);
        }
    }

    /// OIDs of the relation's indexes.
    pub fn index_oids(self) -> Vec<pg_sys::Oid> {
        // SAFETY: the relation's own list is right while it is said to be; RelationGetIndexList returns a fresh one that is ours to free.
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
    // SAFETY: within a transaction; the result is a terminated string.
    unsafe {
        let schema = pg_sys::get_namespace_name(schema);
        CStr::from_ptr(pg_sys::quote_qualified_identifier(schema, name.as_ptr())).to_string_lossy().into_owned()
    }
}

/// Which file a relation's storage is.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct FileId {
    /// Database, 0 for shared relations.
    pub database: u32,
    /// File number.
    pub number: u32,
}

impl FileId {
    /// A number of 16 bits that is the same in all processes, and seldom near that of another file.
    #[inline]
    pub fn scattered(self) -> usize {
        ((self.number ^ self.database.rotate_left(16)).wrapping_mul(0x9e37_79b9) >> 16) as usize
    }
}

/// An open relation that is closed on drop; its lock is kept until the end of the transaction.
pub struct OpenRel(Rel);

impl OpenRel {
    /// Opens a table; raises an error if the OID is that of none.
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

    /// Opens a relation that belongs to a table which is open, and so is there.
    pub fn part(oid: pg_sys::Oid, lock: LockMode) -> Self {
        // SAFETY: relation_open raises an ERROR rather than returning an invalid relation.
        Self(unsafe { Rel::new(pg_sys::relation_open(oid, lock.raw())) })
    }

    /// Opens a table for something that only its owner may do. He is asked for before the lock, for who waits for one holds up all others who come later;
    /// and once more after it, for the table may have another owner by then.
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

    /// Opens a relation that this transaction has opened before and still has locked, without a look at locks and catalogs.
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
        // SAFETY: inside a transaction; the relation is opened under the lock, so it stays.
        unsafe {
            if !pg_sys::ConditionalLockRelationOid(oid, lock.raw()) {
                return None;
            }
            let relation = pg_sys::try_relation_open(oid, pg_sys::NoLock as pg_sys::LOCKMODE);
            (!relation.is_null()).then(|| Self(Rel::new(relation)))
        }
    }

    /// Opens a table that is locked already, if it is still there.
    pub fn if_exists(oid: pg_sys::Oid) -> Option<Self> {
        // SAFETY: inside a transaction; the caller's lock keeps the relation.
        unsafe {
            let relation = pg_sys::try_relation_open(oid, pg_sys::NoLock as pg_sys::LOCKMODE);
            (!relation.is_null()).then(|| Self(Rel::new(relation)))
        }
    }

    /// Opens an index.
    pub fn index(oid: pg_sys::Oid, lock: LockMode) -> Self {
        // SAFETY: index_open raises an ERROR rather than returning an invalid relation.
        Self(unsafe { Rel::new(pg_sys::index_open(oid, lock.raw())) })
    }

    /// Lets go of the relation without closing it: the resource owner has done so.
    pub fn abandon(self) {
        std::mem::forget(self);
    }

    /// Closes the relation, and gives back the lock with which it was opened.
    pub fn unlock(self, lock: LockMode) {
        // SAFETY: opened in the constructor, and not closed again.
        unsafe { pg_sys::relation_close(self.0.raw(), lock.raw()) };
        self.abandon();
    }

    /// The handle.
    #[inline]
    pub fn rel(&self) -> Rel {
        self.0
    }
}

impl Drop for OpenRel {
    fn drop(&mut self) {
        if !crate::pg::unwinding() {
            // SAFETY: opened in the constructor and not closed since; NoLock keeps the lock.
            unsafe { infallible::relation_close(self.0.raw(), pg_sys::NoLock as pg_sys::LOCKMODE) }
        }
    }
}

/// Held while something about a table is done that one session at a time can do, by a lock that stands in nobody else's way.
pub struct TableMutex(pg_sys::Oid);

impl TableMutex {
    /// Waits for the turn, and takes in what others have changed before.
    pub fn take(table: Rel) -> Self {
        let oid = table.oid();
        // SAFETY: within a transaction; after an ERROR the lock goes with it.
        unsafe {
            pg_sys::LockDatabaseObject(pg_sys::RelationRelationId, oid, 0, pg_sys::ExclusiveLock as pg_sys::LOCKMODE);
        }
        Self(oid)
    }
}

impl Drop for TableMutex {
    fn drop(&mut self) {
        if !crate::pg::unwinding() {
            // SAFETY: taken in `take`.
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

/// Held while row numbers are reserved for a stripe and until others can see for what. Whoever holds it knows that each number below the
/// table's next one belongs to a reservation or a stripe that it will find, or to the row store.
pub struct NumberingLock(Rel, pg_sys::ItemPointerData);

impl NumberingLock {
    /// Waits for the lock, which nobody holds for longer than it takes to insert a tuple.
    pub fn take(table: Rel) -> Self {
        // No row has this TID, so nobody takes the lock for another purpose.
        let mut tid = pg_sys::ItemPointerData::default();
        pgrx::itemptr::item_pointer_set_all(&mut tid, pg_sys::InvalidBlockNumber - 1, 1);
        // SAFETY: the table is open; after an ERROR the lock goes with the transaction.
        unsafe { pg_sys::LockTuple(table.raw(), &mut tid, pg_sys::ExclusiveLock as pg_sys::LOCKMODE) };
        Self(table, tid)
    }
}

impl Drop for NumberingLock {
    fn drop(&mut self) {
        if !crate::pg::unwinding() {
            // SAFETY: taken in `take`; the table is open.
            unsafe { pg_sys::UnlockTuple(self.0.raw(), &mut self.1, pg_sys::ExclusiveLock as pg_sys::LOCKMODE) };
        }
    }
}
