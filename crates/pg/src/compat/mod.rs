//! Differences between PostgreSQL majors. New version conditions belong here.
//!
//! What is not only spelt differently has two modules, `until` the last major of the old way and `since` the first of the new,
//! which export the same names.

pub mod alter_table;
pub mod copy;
pub mod custom_scan;
pub mod dead_rows;
pub mod decoding;
pub mod locks;
mod nodes;
mod pathkeys;
mod plans;
mod queries;
pub mod range;
pub mod selected_columns;
pub mod session;
pub mod table_am;
pub(crate) mod trigger_state;
mod vacuum;
pub mod windows;
pub mod workers;

pub use dead_rows::dead_rows;
pub use nodes::*;
pub use pathkeys::is_descending;
pub use plans::*;
pub use queries::*;
pub use vacuum::*;

use super::access::relation::FileId;
use crate::ffi::headers;
use crate::pg_sys;

#[cfg(any(feature = "pg15", feature = "pg16"))]
mod until16;
#[cfg(any(feature = "pg15", feature = "pg16"))]
pub use until16::*;
#[cfg(not(any(feature = "pg15", feature = "pg16")))]
mod since17;
#[cfg(not(any(feature = "pg15", feature = "pg16")))]
pub use since17::*;

#[cfg(not(feature = "pg18"))]
mod until17;
#[cfg(not(feature = "pg18"))]
pub use until17::*;
#[cfg(feature = "pg18")]
mod since18;
#[cfg(feature = "pg18")]
pub use since18::*;

/// Identity of a relation's file.
#[cfg(feature = "pg15")]
pub(crate) fn file_id(relation: crate::Rel) -> FileId {
    // SAFETY: the relation of a `Rel` is open.
    let node = unsafe { &(*relation.raw()).rd_node };
    FileId { database: node.dbNode.to_u32(), number: node.relNode.to_u32() }
}

/// Identity of a relation's file.
#[cfg(not(feature = "pg15"))]
pub(crate) fn file_id(relation: crate::Rel) -> FileId {
    // SAFETY: the relation of a `Rel` is open.
    let node = unsafe { &(*relation.raw()).rd_locator };
    FileId { database: node.dbOid.to_u32(), number: node.relNumber.to_u32() }
}

/// `InvalidSubTransactionId`, which is a cast in the headers.
const NO_SUBTRANSACTION: pg_sys::SubTransactionId = 0;

/// True if a relation was created or got its file in the current transaction, so that both go if it is rolled back.
///
/// # Safety
/// `relation` must be open.
pub unsafe fn is_new_in_transaction(relation: pg_sys::Relation) -> bool {
    // SAFETY: `relation` is open, which pins its cache entry.
    let relation = unsafe { &*relation };
    #[cfg(feature = "pg15")]
    let file = relation.rd_firstRelfilenodeSubid;
    #[cfg(not(feature = "pg15"))]
    let file = relation.rd_firstRelfilelocatorSubid;
    relation.rd_createSubid != NO_SUBTRANSACTION || file != NO_SUBTRANSACTION
}

// PRIVATE: [catalog] Gives a table's files to another table in the relation cache, by copying the subtransactions that
// created them.
// Check: `swap_relation_files`.
/// Tells the relation cache that the file of one relation is about to be another's, and that the first gets a new one.
///
/// # Safety
/// Both relations must be open, and locked exclusively.
pub unsafe fn hand_over_file(from: pg_sys::Relation, to: pg_sys::Relation) {
    // SAFETY: both cache entries are open, and the exclusive locks keep other sessions from using either file.
    unsafe {
        (*to).rd_createSubid = (*from).rd_createSubid;
        #[cfg(feature = "pg15")]
        {
            (*to).rd_newRelfilenodeSubid = (*from).rd_newRelfilenodeSubid;
            (*to).rd_firstRelfilenodeSubid = (*from).rd_firstRelfilenodeSubid;
            pg_sys::RelationAssumeNewRelfilenode(from);
        }
        #[cfg(not(feature = "pg15"))]
        {
            (*to).rd_newRelfilelocatorSubid = (*from).rd_newRelfilelocatorSubid;
            (*to).rd_firstRelfilelocatorSubid = (*from).rd_firstRelfilelocatorSubid;
            pg_sys::RelationAssumeNewRelfilelocator(from);
        }
    }
}

// PRIVATE: [relcache] Clears `rd_createSubid`, so that a new table counts as an old one with a new file.
// Check: `RELATION_IS_LOCAL` in `GlobalVisHorizonKindForRel`; `RelationNeedsWAL`, `AtEOXact_cleanup`.
/// Has a relation that the transaction has made count as an old one with a new file. Of a new one PostgreSQL takes it that nobody else needs its rows, and so
/// keeps those out of indexes that only older snapshots see.
///
/// # Safety
/// The relation must be open, and locked exclusively.
pub(crate) unsafe fn mark_as_preexisting(relation: pg_sys::Relation) {
    // SAFETY: `relation` is open, and `files` points to fields of its cache entry, which is local to this backend.
    unsafe {
        let made = std::mem::replace(&mut (*relation).rd_createSubid, NO_SUBTRANSACTION);
        #[cfg(feature = "pg15")]
        let files = [&raw mut (*relation).rd_newRelfilenodeSubid, &raw mut (*relation).rd_firstRelfilenodeSubid];
        #[cfg(not(feature = "pg15"))]
        let files = [&raw mut (*relation).rd_newRelfilelocatorSubid, &raw mut (*relation).rd_firstRelfilelocatorSubid];
        for file in files {
            if *file == NO_SUBTRANSACTION {
                *file = made;
            }
        }
    }
}

// PRIVATE: [relcache] Forgets that a relation's file is new, when the relation loses its storage.
// Check: `RelationAssumeNewRelfilelocator`, `AtEOSubXact_cleanup`.
/// Tells the relation cache that a relation has no file any more, new or not.
///
/// # Safety
/// The relation must be open, and locked exclusively.
pub unsafe fn forget_file(relation: pg_sys::Relation) {
    // SAFETY: `relation` is open, and only integers of its backend-local cache entry change.
    unsafe {
        #[cfg(feature = "pg15")]
        {
            (*relation).rd_newRelfilenodeSubid = NO_SUBTRANSACTION;
            (*relation).rd_firstRelfilenodeSubid = NO_SUBTRANSACTION;
        }
        #[cfg(not(feature = "pg15"))]
        {
            (*relation).rd_newRelfilelocatorSubid = NO_SUBTRANSACTION;
            (*relation).rd_firstRelfilelocatorSubid = NO_SUBTRANSACTION;
        }
    }
}

/// Pins a buffer if it holds a block of a relation's main fork.
///
/// # Safety
/// `relation` must be open, and `buffer` one that the server has.
#[inline]
pub(crate) unsafe fn pin_recent(
    relation: pg_sys::Relation,
    block: pg_sys::BlockNumber,
    buffer: pg_sys::Buffer,
) -> bool {
    // SAFETY: `relation` is open, and `buffer` is in range. ReadRecentBuffer compares the tag before it pins.
    unsafe {
        #[cfg(feature = "pg15")]
        let file = (*relation).rd_node;
        #[cfg(not(feature = "pg15"))]
        let file = (*relation).rd_locator;
        pg_sys::ReadRecentBuffer(file, pg_sys::ForkNumber::MAIN_FORKNUM, block, buffer)
    }
}

/// The words of the buffer tag of a block in a relation's main fork.
#[inline]
pub(crate) fn buffer_tag(relation: super::Rel, block: pg_sys::BlockNumber) -> [u32; 5] {
    // SAFETY: the relation is open.
    let (entry, file) = (unsafe { &*relation.raw() }, relation.file());
    #[cfg(feature = "pg15")]
    let tablespace = entry.rd_node.spcNode;
    #[cfg(not(feature = "pg15"))]
    let tablespace = entry.rd_locator.spcOid;
    [tablespace.to_u32(), file.database, file.number, pg_sys::ForkNumber::MAIN_FORKNUM as u32, block]
}

/// The storage manager's entry of a relation's file.
///
/// # Safety
/// `relation` must be open; the entry must not be kept across anything that can process invalidations.
pub(crate) unsafe fn smgr(relation: pg_sys::Relation) -> pg_sys::SMgrRelation {
    // SAFETY: `relation` is open, so its file locator and backend number are initialized.
    unsafe {
        #[cfg(feature = "pg15")]
        return pg_sys::smgropen((*relation).rd_node, (*relation).rd_backend);
        #[cfg(not(feature = "pg15"))]
        return pg_sys::smgropen((*relation).rd_locator, (*relation).rd_backend);
    }
}

/// OIDs of an OID list.
///
/// # Safety
/// `list` must be NIL or an OID list.
pub unsafe fn oid_list(list: *mut pg_sys::List) -> Vec<pg_sys::Oid> {
    if list.is_null() {
        return Vec::new();
    }
    // SAFETY: `list` is a non-null OID list, whose `elements` has `length` cells.
    unsafe { (0..(*list).length as usize).map(|i| (*(*list).elements.add(i)).oid_value).collect() }
}

/// Numbers of an integer list.
///
/// # Safety
/// `list` must be NIL or an integer list.
pub unsafe fn int_list(list: *mut pg_sys::List) -> Vec<i32> {
    if list.is_null() {
        return Vec::new();
    }
    // SAFETY: `list` is a non-null integer list, whose `elements` has `length` cells.
    unsafe { (0..(*list).length as usize).map(|i| (*(*list).elements.add(i)).int_value).collect() }
}

/// An integer list, in the current memory context.
pub(crate) fn list_of_ints(numbers: impl IntoIterator<Item = i32>) -> *mut pg_sys::List {
    // SAFETY: `list` is NIL, or the integer list that the previous call returned.
    let append = |list, number| unsafe { pg_sys::lappend_int(list, number) };
    numbers.into_iter().fold(std::ptr::null_mut(), append)
}

/// A header pointer as PostgreSQL's functions want it.
pub(crate) fn header_ptr(header: &pg_sys::HeapTupleHeaderData) -> pg_sys::HeapTupleHeader {
    std::ptr::from_ref(header).cast_mut()
}

/// True if the relation's cached attribute bitmaps are valid.
///
/// # Safety
/// `relation` must be open.
pub(crate) unsafe fn attrs_valid(relation: pg_sys::Relation) -> bool {
    // SAFETY: `relation` is open, which pins its cache entry.
    unsafe {
        #[cfg(feature = "pg15")]
        return !(*relation).rd_indexattr.is_null();
        #[cfg(not(feature = "pg15"))]
        return (*relation).rd_attrsvalid;
    }
}

/// `heap_update`; which indexes need new entries is not asked, since a new version has a new row number.
///
/// # Safety
/// As for `heap_update`.
pub(crate) unsafe fn heap_update(
    relation: pg_sys::Relation,
    tid: pg_sys::ItemPointer,
    new: pg_sys::HeapTuple,
    cid: pg_sys::CommandId,
    crosscheck: pg_sys::Snapshot,
    wait: bool,
    failure: *mut pg_sys::TM_FailureData,
    mode: *mut pg_sys::LockTupleMode::Type,
) -> pg_sys::TM_Result::Type {
    #[cfg(feature = "pg15")]
    // SAFETY: this function has the contract of `heap_update`, and passes its arguments unchanged.
    unsafe {
        pg_sys::heap_update(relation, tid, new, cid, crosscheck, wait, failure, mode)
    }
    #[cfg(not(feature = "pg15"))]
    // SAFETY: this function has the contract of `heap_update`; the additional output is a local.
    unsafe {
        let mut indexes = pg_sys::TU_UpdateIndexes::TU_None;
        pg_sys::heap_update(relation, tid, new, cid, crosscheck, wait, failure, mode, &mut indexes)
    }
}

/// The attributes of a row descriptor.
///
/// # Safety
/// `desc` must stay valid while the slice is used.
pub unsafe fn attributes<'a>(desc: pg_sys::TupleDesc) -> &'a [pg_sys::FormData_pg_attribute] {
    // SAFETY: `desc` outlives the slice, and its allocation ends with `natts` attributes (on 18, after as many compact ones).
    unsafe {
        let natts = (*desc).natts as usize;
        #[cfg(feature = "pg18")]
        let first = {
            let compact = (&raw const (*desc).compact_attrs).cast::<pg_sys::CompactAttribute>();
            compact.add(natts).cast::<pg_sys::FormData_pg_attribute>()
        };
        #[cfg(not(feature = "pg18"))]
        let first = (&raw const (*desc).attrs).cast::<pg_sys::FormData_pg_attribute>();
        std::slice::from_raw_parts(first, natts)
    }
}

/// Counts an UPDATE that was not HOT.
///
/// # Safety
/// `relation` must be open.
pub unsafe fn count_update(relation: pg_sys::Relation) {
    // SAFETY: `relation` is open, and the function creates its counters on demand.
    unsafe {
        #[cfg(feature = "pg15")]
        pg_sys::pgstat_count_heap_update(relation, false);
        #[cfg(not(feature = "pg15"))]
        pg_sys::pgstat_count_heap_update(relation, false, true);
    }
}

/// `ConditionalXactLockTableWait`: true once the transaction has ended, false if it has not.
///
/// # Safety
/// Must be called with no buffer locked.
pub(crate) unsafe fn conditional_wait(xid: pg_sys::TransactionId) -> bool {
    // SAFETY: takes only an ID. No buffer is locked, so the lock manager may be entered.
    unsafe {
        #[cfg(feature = "pg18")]
        return pg_sys::ConditionalXactLockTableWait(xid, false);
        #[cfg(not(feature = "pg18"))]
        return pg_sys::ConditionalXactLockTableWait(xid);
    }
}

/// Next datum of a finished sort of datums.
///
/// # Safety
/// `sort` must be such a sort.
pub(crate) unsafe fn next_sorted_datum(sort: *mut pg_sys::Tuplesortstate) -> Option<pg_sys::Datum> {
    let mut value = pg_sys::Datum::from(0usize);
    let mut null = false;
    // SAFETY: `sort` is a finished datum sort. The outputs are locals, and the abbreviated key is optional.
    let found = unsafe {
        #[cfg(feature = "pg15")]
        let found = pg_sys::tuplesort_getdatum(sort, true, &mut value, &mut null, std::ptr::null_mut());
        #[cfg(not(feature = "pg15"))]
        let found = pg_sys::tuplesort_getdatum(sort, true, false, &mut value, &mut null, std::ptr::null_mut());
        found
    };
    (found && !null).then_some(value)
}

/// The access counters of a relation, null where the relation is not counted.
///
/// # Safety
/// `relation` must be open.
#[inline]
unsafe fn access_counts(relation: pg_sys::Relation) -> *mut pg_sys::PgStat_TableStatus {
    // SAFETY: `relation` is open. pgstat_assoc_relation requires enabled statistics and no counters yet, as tested here.
    unsafe {
        if (*relation).pgstat_info.is_null() && (*relation).pgstat_enabled {
            pg_sys::pgstat_assoc_relation(relation);
        }
        (*relation).pgstat_info
    }
}

/// Counts the start of a sequential scan, or of one of an index.
///
/// # Safety
/// `relation` must be open.
pub unsafe fn count_scan(relation: pg_sys::Relation) {
    // SAFETY: `relation` is open, and its counters are null or local to this backend.
    unsafe {
        if let Some(info) = access_counts(relation).as_mut() {
            #[cfg(feature = "pg15")]
            {
                info.t_counts.t_numscans += 1;
            }
            #[cfg(not(feature = "pg15"))]
            {
                info.counts.numscans += 1;
            }
        }
    }
}

/// Counts rows that a sequential scan returned.
///
/// # Safety
/// `relation` must be open.
#[inline]
pub unsafe fn count_scan_rows(relation: pg_sys::Relation, rows: i64) {
    // SAFETY: `relation` is open, and its counters are null or local to this backend.
    unsafe {
        if let Some(info) = access_counts(relation).as_mut() {
            #[cfg(feature = "pg15")]
            {
                info.t_counts.t_tuples_returned += rows;
            }
            #[cfg(not(feature = "pg15"))]
            {
                info.counts.tuples_returned += rows;
            }
        }
    }
}

/// Names a relation's file.
#[cfg(feature = "pg15")]
pub type Locator = pg_sys::RelFileNode;
/// Names a relation's file.
#[cfg(not(feature = "pg15"))]
pub type Locator = pg_sys::RelFileLocator;

super::ffi::externs::guarded! {
    /// Logs the creation of a fork (catalog/storage_xlog.h).
    fn log_smgrcreate(locator: *const Locator, fork: pg_sys::ForkNumber::Type);
}

// PRIVATE: [wal] Logs the reuse of a B-tree page, to cause a recovery conflict.
// Check: `btree_xlog_reuse_page` touches no page.
/// Logs that what transaction `xid` removed is no longer there for old snapshots. Its replay cancels them and changes nothing.
///
/// # Safety
/// `relation` must be an open permanent relation, in a process that may write WAL.
pub(crate) unsafe fn log_removal(relation: pg_sys::Relation, xid: u64) {
    // SAFETY: `relation` is open, and this process may write WAL. Zeros are a valid record, which lives until XLogInsert has copied it.
    unsafe {
        let mut record: headers::xl_btree_reuse_page = std::mem::zeroed();
        #[cfg(feature = "pg15")]
        {
            (record.node, record.latestRemovedFullXid.value) = ((*relation).rd_node, xid);
        }
        #[cfg(not(feature = "pg15"))]
        {
            (record.locator, record.snapshotConflictHorizon.value) = ((*relation).rd_locator, xid);
        }
        record.block = pg_sys::InvalidBlockNumber;
        pg_sys::XLogBeginInsert();
        pg_sys::XLogRegisterData((&raw mut record).cast(), headers::BTREE_REUSE_PAGE_SIZE as _);
        pg_sys::XLogInsert(pg_sys::RmgrIds::RM_BTREE_ID as u8, headers::XLOG_BTREE_REUSE_PAGE as u8);
    }
}

/// Numbers of the columns that a table's indexes use.
pub fn indexed_columns(table: super::Rel) -> Vec<pg_sys::AttrNumber> {
    #[cfg(feature = "pg15")]
    let kind = pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_ALL;
    #[cfg(not(feature = "pg15"))]
    let kind = pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_HOT_BLOCKING;
    let mut columns = Vec::new();
    // SAFETY: the table is open; the bitmap is a copy of ours.
    unsafe {
        let bitmap = pg_sys::RelationGetIndexAttrBitmap(table.raw(), kind);
        let mut member = pg_sys::bms_next_member(bitmap, -1);
        while member >= 0 {
            columns.extend(pg_sys::AttrNumber::try_from(member + pg_sys::FirstLowInvalidHeapAttributeNumber));
            member = pg_sys::bms_next_member(bitmap, member);
        }
        pg_sys::bms_free(bitmap);
    }
    columns
}

/// The pointers of a list of nodes.
///
/// # Safety
/// `list` must be NIL or a list of `T` nodes.
pub unsafe fn pointers<T>(list: *mut pg_sys::List) -> Vec<*mut T> {
    if list.is_null() {
        return Vec::new();
    }
    // SAFETY: `list` is a non-null pointer list, whose `elements` has `length` cells.
    unsafe { (0..(*list).length as usize).map(|i| (*(*list).elements.add(i)).ptr_value.cast()).collect() }
}

/// A list of nodes.
///
/// # Safety
/// The nodes must be valid.
pub unsafe fn list<T>(nodes: impl IntoIterator<Item = *mut T>) -> *mut pg_sys::List {
    // SAFETY: `list` is NIL or the result of the previous call, and `node` is only stored.
    nodes.into_iter().fold(std::ptr::null_mut(), |list, node| unsafe { pg_sys::lappend(list, node.cast()) })
}

/// Raises an error if the current user may not call a function, of which `kind` says what errors call it.
///
/// # Safety
/// Must be called inside a transaction.
pub unsafe fn check_execute(function: pg_sys::Oid, kind: pg_sys::ObjectType::Type) {
    // SAFETY: catalog lookups within a transaction. A missing function raises an error before its name is needed.
    unsafe {
        #[cfg(feature = "pg15")]
        let result = pg_sys::pg_proc_aclcheck(function, pg_sys::GetUserId(), pg_sys::ACL_EXECUTE);
        #[cfg(not(feature = "pg15"))]
        let result = pg_sys::object_aclcheck(
            pg_sys::ProcedureRelationId,
            function,
            pg_sys::GetUserId(),
            pg_sys::ACL_EXECUTE.into(),
        );
        if result != pg_sys::AclResult::ACLCHECK_OK {
            pg_sys::aclcheck_error(result, kind, pg_sys::get_func_name(function));
        }
    }
}

/// True if the role owns the relation.
///
/// # Safety
/// Must be called inside a transaction.
pub(crate) unsafe fn owns_relation(relation: pg_sys::Oid, role: pg_sys::Oid) -> bool {
    // SAFETY: a catalog lookup within a transaction, which raises an error for an unknown relation.
    unsafe {
        #[cfg(feature = "pg15")]
        return pg_sys::pg_class_ownercheck(relation, role);
        #[cfg(not(feature = "pg15"))]
        return pg_sys::object_ownercheck(pg_sys::RelationRelationId, relation, role);
    }
}

/// Builds the index of a partition that belongs to one of its table. Privileges are not checked.
///
/// # Safety
/// The partition must be locked, and `statement` analysed for it.
pub unsafe fn define_partition_index(partition: pg_sys::Oid, statement: *mut pg_sys::IndexStmt, parent: pg_sys::Oid) {
    let none = pg_sys::InvalidOid;
    // SAFETY: `partition` is locked, and `statement` has been analyzed for its columns.
    unsafe {
        #[cfg(feature = "pg15")]
        pg_sys::DefineIndex(partition, statement, none, parent, none, false, false, true, false, true);
        #[cfg(not(feature = "pg15"))]
        pg_sys::DefineIndex(partition, statement, none, parent, none, -1, false, false, true, false, true);
    }
}

/// Gives a relation a new, empty file. The old one is removed at commit.
///
/// # Safety
/// The relation must have storage, be locked exclusively, and not be in use.
pub unsafe fn set_new_file(relation: super::Rel) {
    #[cfg(feature = "pg15")]
    use pg_sys::RelationSetNewRelfilenode as set;
    #[cfg(not(feature = "pg15"))]
    use pg_sys::RelationSetNewRelfilenumber as set;
    // SAFETY: the relation is open, and nobody reads its old file.
    unsafe { set(relation.raw(), relation.persistence()) }
}

/// A number that no file in a relation's tablespace has.
pub fn unused_file_number(class: &pg_sys::FormData_pg_class) -> pg_sys::Oid {
    #[cfg(feature = "pg15")]
    use pg_sys::GetNewRelFileNode as get;
    #[cfg(not(feature = "pg15"))]
    use pg_sys::GetNewRelFileNumber as get;
    // SAFETY: the catalog argument is optional.
    unsafe { get(class.reltablespace, std::ptr::null_mut(), class.relpersistence) }
}

/// Identifies the current top-level transaction among those of this process; 0 outside of one.
#[inline]
pub(crate) fn local_transaction_id() -> pg_sys::LocalTransactionId {
    // SAFETY: `MyProc` is null or this process's entry, whose ID only this process changes.
    let Some(process) = (unsafe { pg_sys::MyProc.as_ref() }) else { return 0 };
    #[cfg(any(feature = "pg15", feature = "pg16"))]
    return process.lxid;
    #[cfg(not(any(feature = "pg15", feature = "pg16")))]
    return process.vxid.lxid;
}
