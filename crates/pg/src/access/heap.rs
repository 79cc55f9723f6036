//! Heap operations on storage tuples, with what PostgreSQL reports about them.

use super::tuple::StorageTuple;
use crate::access::tid::Tid;
use crate::transaction::ids::{Cid, Xid};
use crate::transaction::snapshot::{Kind, Snap};
use crate::{Rel, compat, pg_sys};

pub use crate::transaction::state::is_serializable;
pub use pg_sys::{LockTupleMode, LockWaitPolicy, TM_FailureData, TM_Result};

/// Inserts a tuple, which logical decoding skips. With a token, the insertion is speculative.
pub fn insert(storage: Rel, tuple: StorageTuple<'_>, cid: Cid, token: Option<u32>) -> Tid {
    // PRIVATE: [layout] Copies the offset number that marks a speculative token in `t_ctid`.
    // Check: `SpecTokenOffsetNumber`.
    const SPEC_TOKEN_OFFSET: u16 = 0xfffe;
    let (tuple, mut options) = (tuple.raw(), pg_sys::HEAP_INSERT_NO_LOGICAL);
    // SAFETY: the relation is open, and the tuple is well-formed and borrowed exclusively. The token is stored as by `HeapTupleHeaderSetSpeculativeToken`.
    unsafe {
        if let Some(token) = token {
            (*(*tuple).t_data).t_ctid = Tid::new(token, SPEC_TOKEN_OFFSET).raw();
            options |= pg_sys::HEAP_INSERT_SPECULATIVE;
        }
        pg_sys::heap_insert(storage.raw(), tuple, cid.0, options as i32, std::ptr::null_mut());
        (*tuple).t_self.into()
    }
}

/// `heap_delete`.
pub fn delete(
    storage: Rel,
    mut tid: Tid,
    cid: Cid,
    crosscheck: Option<Snap>,
    wait: bool,
    changing_partition: bool,
) -> (TM_Result::Type, TM_FailureData) {
    let mut failure = TM_FailureData::default();
    // SAFETY: the relation is open for writing and the TID names one of its tuples.
    let result = unsafe {
        pg_sys::heap_delete(
            storage.raw(),
            tid.as_ptr(),
            cid.0,
            raw_snapshot(crosscheck),
            wait,
            &mut failure,
            changing_partition,
        )
    };
    (result, failure)
}

/// Hides the storage relation's key columns until it is dropped.
///
/// heap_update compares the key columns of the relation it updates, and those of a storage relation always change, because a
/// new version has a new row number. What must decide whether FOR KEY SHARE lockers have to be waited for is whether the
/// key of the *table* changes. With no key columns heap_update takes the weaker lock.
struct WithoutKeyColumns<'r> {
    storage: Rel<'r>,
    saved: *mut pg_sys::Bitmapset,
}

// PRIVATE: [relcache] Hides the storage relation's key columns in `rd_keyattr`, to get the row lock that the table's
// key requires.
// Check: `heap_update`, `RelationGetIndexAttrBitmap`.
impl<'r> WithoutKeyColumns<'r> {
    fn new(storage: Rel<'r>) -> Self {
        // SAFETY: RelationGetIndexAttrBitmap fills the cached bitmaps of an open relation and returns a copy;
        // afterwards rd_keyattr may be read and replaced until the next invalidation.
        unsafe {
            let copy =
                pg_sys::RelationGetIndexAttrBitmap(storage.raw(), pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_KEY);
            pg_sys::bms_free(copy);
            let relation = storage.raw();
            let saved = (*relation).rd_keyattr;
            (*relation).rd_keyattr = std::ptr::null_mut();
            Self { storage, saved }
        }
    }
}

impl Drop for WithoutKeyColumns<'_> {
    fn drop(&mut self) {
        let relation = self.storage.raw();
        // SAFETY: plain field writes; nothing here can raise. If the cache entry was rebuilt meanwhile its bitmaps are
        // not valid, and the detached one is left to its memory context.
        unsafe {
            if compat::attrs_valid(relation) {
                (*relation).rd_keyattr = self.saved;
            }
        }
    }
}

/// The outcome of [`update`].
pub struct Update {
    pub result: TM_Result::Type,
    pub failure: TM_FailureData,
    pub lock_mode: LockTupleMode::Type,
    /// The new version, after a success.
    pub tid: Tid,
    /// The new version inherits the locks of its own transaction.
    pub xmax: Xid,
}

/// `heap_update`. With `key_intact`, its lock does not conflict with FOR KEY SHARE.
pub fn update(
    storage: Rel,
    mut tid: Tid,
    new: StorageTuple<'_>,
    cid: Cid,
    crosscheck: Option<Snap>,
    wait: bool,
    key_intact: bool,
) -> Update {
    let (mut failure, mut lock_mode) = (TM_FailureData::default(), LockTupleMode::LockTupleExclusive);
    let (new, crosscheck) = (new.raw(), raw_snapshot(crosscheck));
    let _guard = key_intact.then(|| WithoutKeyColumns::new(storage));
    // SAFETY: the relation is open, and `new` is well-formed and borrowed exclusively. Its header is zeroed unless it was stored.
    unsafe {
        let result = compat::heap_update(
            storage.raw(),
            tid.as_ptr(),
            new,
            cid.0,
            crosscheck,
            wait,
            &mut failure,
            &mut lock_mode,
        );
        Update { result, failure, lock_mode, tid: (*new).t_self.into(), xmax: raw_xmax(&*(*new).t_data) }
    }
}

/// `heap_lock_tuple`; the tuple is not kept.
pub fn lock(
    storage: Rel,
    tid: Tid,
    cid: Cid,
    mode: LockTupleMode::Type,
    policy: LockWaitPolicy::Type,
    follow_updates: bool,
) -> (TM_Result::Type, TM_FailureData) {
    let mut tuple = pg_sys::HeapTupleData { t_self: tid.raw(), ..Default::default() };
    let mut buffer = pg_sys::InvalidBuffer as pg_sys::Buffer;
    let mut failure = TM_FailureData::default();
    // SAFETY: the relation is open; heap_lock_tuple returns with the buffer pinned.
    let result = unsafe {
        let result = pg_sys::heap_lock_tuple(
            storage.raw(),
            &mut tuple,
            cid.0,
            mode,
            policy,
            follow_updates,
            &mut buffer,
            &mut failure,
        );
        pg_sys::ReleaseBuffer(buffer);
        result
    };
    (result, failure)
}

/// Inserting transaction; `FrozenTransactionId` if frozen.
pub fn xmin(header: &pg_sys::HeapTupleHeaderData) -> pg_sys::TransactionId {
    if u32::from(header.t_infomask) & pg_sys::HEAP_XMIN_FROZEN == pg_sys::HEAP_XMIN_FROZEN {
        return pg_sys::FrozenTransactionId;
    }
    raw_xmin(header).raw()
}

/// Inserting transaction as written, frozen or not.
pub fn raw_xmin(header: &pg_sys::HeapTupleHeaderData) -> Xid {
    // SAFETY: on-page tuples use the t_heap arm of the union.
    unsafe { header.t_choice.t_heap.t_xmin }.into()
}

/// Deleting, updating or locking transaction as written; meaningless if the header says that there is none.
pub(crate) fn raw_xmax(header: &pg_sys::HeapTupleHeaderData) -> Xid {
    // SAFETY: tuples that are or were on a page use the t_heap arm of the union.
    unsafe { header.t_choice.t_heap.t_xmax }.into()
}

/// Updating or deleting transaction, `InvalidTransactionId` if the tuple is at most locked.
pub fn update_xid(header: &pg_sys::HeapTupleHeaderData) -> Xid {
    let mask = u32::from(header.t_infomask);
    if mask & pg_sys::HEAP_XMAX_INVALID != 0 || xmax_is_lock_only(mask) {
        return Xid::INVALID;
    }
    if mask & pg_sys::HEAP_XMAX_IS_MULTI != 0 {
        // SAFETY: the header is a valid on-page header with a multixact that has an update member.
        return unsafe { pg_sys::HeapTupleGetUpdateXid(compat::header_ptr(header)) }.into();
    }
    // SAFETY: on-page tuples use the t_heap arm of the union.
    unsafe { header.t_choice.t_heap.t_xmax }.into()
}

fn xmax_is_lock_only(mask: u32) -> bool {
    mask & pg_sys::HEAP_XMAX_LOCK_ONLY != 0
        || mask & (pg_sys::HEAP_XMAX_IS_MULTI | pg_sys::HEAP_XMAX_EXCL_LOCK | pg_sys::HEAP_XMAX_KEYSHR_LOCK)
            == pg_sys::HEAP_XMAX_EXCL_LOCK
}

/// Waits for a transaction that holds the tuple.
pub fn wait_for(storage: Rel, xid: Xid, mut tid: Tid) {
    // SAFETY: the relation is open; called with no buffer locked.
    unsafe { pg_sys::XactLockTableWait(xid.raw(), storage.raw(), tid.as_ptr(), pg_sys::XLTW_Oper::XLTW_FetchUpdated) }
}

/// Checks a completed write for conflicts with serializable readers of the replaced row, or else of the table. Readers
/// take predicate locks before they read, so none is missed.
pub fn check_serializable_write(table: Rel, replaced: Option<Tid>) {
    if !is_serializable() {
        return;
    }
    // SAFETY: the relation is open; no TID and no block means the whole relation.
    unsafe {
        match replaced {
            Some(mut tid) => {
                let block = tid.block();
                crate::ffi::externs::CheckForSerializableConflictIn(table.raw(), tid.as_ptr(), block);
            }
            None => crate::ffi::externs::CheckForSerializableConflictIn(
                table.raw(),
                std::ptr::null_mut(),
                pg_sys::InvalidBlockNumber,
            ),
        }
    }
}

/// Takes a predicate lock on a row in a serializable transaction.
pub fn note_serializable_row_read(table: Rel, mut tid: Tid, snapshot: Snap) {
    // SAFETY: the relation is open and the snapshot valid.
    unsafe {
        if is_serializable() && snapshot.kind() == Kind::Mvcc {
            crate::ffi::externs::PredicateLockTID(
                table.raw(),
                tid.as_ptr(),
                snapshot.raw(),
                pg_sys::InvalidTransactionId,
            );
        }
    }
}

/// Takes a predicate lock on the table in a serializable transaction.
pub fn note_serializable_read(table: Rel, snapshot: Snap) {
    // SAFETY: the relation is open and the snapshot valid.
    unsafe {
        if is_serializable() {
            crate::ffi::externs::PredicateLockRelation(table.raw(), snapshot.raw());
        }
    }
}

#[inline]
fn raw_snapshot(snapshot: Option<Snap>) -> pg_sys::Snapshot {
    snapshot.map_or(std::ptr::null_mut(), Snap::raw)
}

/// Whether a transaction has ended, without waiting for it.
pub fn has_ended(xid: Xid) -> bool {
    // SAFETY: only tries to lock the transaction id, and releases the lock at once.
    unsafe { compat::conditional_wait(xid.raw()) }
}

/// The columns that foreign keys may reference, counted from 0.
pub fn key_columns(table: Rel) -> Vec<usize> {
    // SAFETY: the table is open, and the bitmap is a copy that only this function uses.
    unsafe {
        let keys = pg_sys::RelationGetIndexAttrBitmap(table.raw(), pg_sys::IndexAttrBitmapKind::INDEX_ATTR_BITMAP_KEY);
        let members = std::iter::successors(Some(-1), |member| Some(pg_sys::bms_next_member(keys, *member))).skip(1);
        let numbers = members.take_while(|member| *member >= 0).map(|m| m + pg_sys::FirstLowInvalidHeapAttributeNumber);
        let columns = numbers.filter_map(|number| usize::try_from(number - 1).ok()).collect();
        pg_sys::bms_free(keys);
        columns
    }
}

/// [`Xid::is_current`] for a raw transaction ID.
pub fn is_current(xid: pg_sys::TransactionId) -> bool {
    Xid::from(xid).is_current()
}

/// Copies a tuple of a table's main file into a slot, whatever the table's access method. False if it is not visible.
///
/// # Safety
/// `tid` must be a line pointer of a heap page, and the page's tuples and the slot must have the table's row type.
pub unsafe fn fetch_into(table: Rel, tid: Tid, snapshot: Snap, slot: crate::executor::Slot) -> bool {
    let mut tuple = pg_sys::HeapTupleData { t_self: tid.raw(), ..Default::default() };
    let mut buffer = 0;
    // SAFETY: a tuple that is found stays pinned until it has been copied, and the slot takes over the copy.
    unsafe {
        if !pg_sys::heap_fetch(table.raw(), snapshot.raw(), &mut tuple, &mut buffer, false) {
            return false;
        }
        pg_sys::ExecForceStoreHeapTuple(pg_sys::heap_copytuple(&mut tuple), slot.raw(), true);
        pg_sys::ReleaseBuffer(buffer);
    }
    true
}
