//! UPDATE and DELETE (docs/internals/storage.md, "Writing").

use super::change_log;
use super::read::{by_number, last_found, lookup};
use super::row_state::{self, Deleter, Handle, Holders, Resolved};
use super::store::key::{Item, RowNumber};
use super::store::{Store, activity, numbers, row, slot, tid};
use super::write::pressure;
use super::{bulk, unique_keys};
use crate::pg::access::heap::{self, LockTupleMode, LockWaitPolicy, TM_FailureData, TM_Result};
use crate::pg::executor::values::PallocTuple;
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, check_for_interrupts, pg_sys};
use pgrx::prelude::*;
use std::rc::Rc;

/// After an operation on `handle` found it deleted: true if only the mover was at it, so that the row lives on elsewhere.
pub fn moved(store: &Store, row: RowNumber, handle: Handle) -> bool {
    check_for_interrupts();
    match handle {
        Handle::Row { .. } => lookup::in_stripe_now(store, row),
        Handle::LockTuple(at) => !Holders::of(store, row).is_ended_with(at),
    }
}

/// Makes what the heap said about storage tuples speak of rows of the table.
pub fn translate(store: &Store, row: RowNumber, failure: &mut TM_FailureData) {
    if heap::moved_partitions(&failure.ctid) {
        return;
    }
    // TM_Invisible tells nothing about the row.
    if !heap::is_valid(&failure.ctid) {
        return;
    }
    let successor = store.fetch(failure.ctid, Snap::any()).map(|stored| stored.item);
    failure.ctid = match successor {
        Some(Item::Row { row: next, .. }) => tid::to_tid(next),
        _ => tid::to_tid(row),
    };
}

fn gone(row: RowNumber) -> (TM_Result::Type, TM_FailureData) {
    (TM_Result::TM_Deleted, TM_FailureData { ctid: tid::to_tid(row), ..Default::default() })
}

/// The handle of a row, or why there is none. Waits for whoever deletes the row as the policy says.
fn obtain(
    store: &Store,
    row: RowNumber,
    cid: pg_sys::CommandId,
    policy: Option<LockWaitPolicy::Type>,
) -> Result<Handle, (TM_Result::Type, TM_FailureData)> {
    let mut resolved = row_state::presume(store, row);
    loop {
        if let Some(taken) = take(store, row, resolved, cid, policy) {
            return taken;
        }
        resolved = row_state::resolve(store, row);
    }
}

/// What comes of how a row stands; nothing if that has to be found out again.
pub fn take(
    store: &Store,
    row: RowNumber,
    resolved: Resolved,
    cid: pg_sys::CommandId,
    policy: Option<LockWaitPolicy::Type>,
) -> Option<Result<Handle, (TM_Result::Type, TM_FailureData)>> {
    check_for_interrupts();
    match resolved {
        Resolved::Handle(handle) => Some(Ok(handle)),
        Resolved::Free => row_state::make_lock_tuple(store, row).map(Ok),
        Resolved::Gone => Some(Err(gone(row))),
        Resolved::Ended(ending) => {
            let ctid = tid::to_tid(ending.successor.map_or(row, |next| next.row));
            let failure = TM_FailureData { ctid, xmax: ending.xid, ..Default::default() };
            let result = match (ending.by, policy) {
                (Deleter::Us(cmax), _) => return Some(Err(gone_by_us(TM_FailureData { cmax, ..failure }, cid))),
                (Deleter::Committed, _) if ending.successor.is_some() => TM_Result::TM_Updated,
                (Deleter::Committed, _) => TM_Result::TM_Deleted,
                (Deleter::Other, None) => TM_Result::TM_BeingModified,
                (Deleter::Other, Some(policy)) if wait_by_policy(store, ending.xid, tid::to_tid(row), policy) => {
                    return None;
                }
                (Deleter::Other, Some(_)) => TM_Result::TM_WouldBlock,
            };
            Some(Err((result, failure)))
        }
    }
}

/// The outcome for a row that our own transaction has marked as deleted.
fn gone_by_us(failure: TM_FailureData, cid: pg_sys::CommandId) -> (TM_Result::Type, TM_FailureData) {
    if failure.cmax < cid {
        ereport!(
            ERROR,
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            "attempted to update, delete or lock an invisible row"
        );
    }
    (TM_Result::TM_SelfModified, failure)
}

/// True if a referential-integrity snapshot does not see a stripe row, which then counts as updated.
fn fails_crosscheck(store: &Store, row: RowNumber, handle: Handle, crosscheck: pg_sys::Snapshot) -> bool {
    if crosscheck.is_null() || matches!(handle, Handle::Row { .. }) {
        return false;
    }
    !sees_in_stripe(store, row, crosscheck)
}

fn sees_in_stripe(store: &Store, row: RowNumber, crosscheck: pg_sys::Snapshot) -> bool {
    // SAFETY: the executor keeps the crosscheck snapshot alive during the call.
    lookup::find(store, row, unsafe { Snap::new(crosscheck) }).is_some()
}

/// Arguments that DELETE and UPDATE share.
#[derive(Clone, Copy)]
pub struct Change {
    /// Command id.
    pub cid: pg_sys::CommandId,
    /// Referential-integrity snapshot, or null.
    pub crosscheck: pg_sys::Snapshot,
    /// Whether to wait for other transactions.
    pub wait: bool,
}

impl Change {
    /// Whether to wait; nothing if the caller wants to know instead.
    fn policy(&self) -> Option<LockWaitPolicy::Type> {
        self.wait.then_some(LockWaitPolicy::LockWaitBlock)
    }

    fn crosscheck_for(&self, handle: Handle) -> pg_sys::Snapshot {
        match handle {
            Handle::Row { .. } => self.crosscheck,
            Handle::LockTuple(_) => std::ptr::null_mut(),
        }
    }
}

/// The storage relation, which the statement's index scan mostly has open.
fn open(table: Rel) -> Rc<Store> {
    last_found::store(table).unwrap_or_else(|| Rc::new(Store::open_for_write(table)))
}

/// Deletes a row.
pub fn delete(
    table: Rel,
    row: RowNumber,
    change: Change,
    changing_partition: bool,
) -> (TM_Result::Type, TM_FailureData) {
    activity::note_change();
    if change.crosscheck.is_null() && !changing_partition && bulk::delete(table, row, change.cid) {
        deleted(table, row);
        return (TM_Result::TM_Ok, TM_FailureData::default());
    }
    let store = open(table);
    loop {
        let handle = match claim(&store, row, change, changing_partition) {
            Claim::Handle(handle) => handle,
            Claim::Marked => {
                deleted(table, row);
                return (TM_Result::TM_Ok, TM_FailureData::default());
            }
            Claim::Refused(outcome) => return outcome,
        };
        if fails_crosscheck(&store, row, handle, change.crosscheck) {
            return (TM_Result::TM_Updated, gone(row).1);
        }
        let (result, mut failure) = heap::delete(
            store.relation(),
            handle.at(),
            change.cid,
            change.crosscheck_for(handle),
            change.wait,
            changing_partition,
        );
        if result == TM_Result::TM_Deleted && moved(&store, row, handle) {
            continue;
        }
        if result == TM_Result::TM_Ok {
            retire(&store, row, handle, change.cid);
            deleted(table, row);
        } else {
            translate(&store, row, &mut failure);
        }
        return (result, failure);
    }
}

/// What a deletion begins with.
enum Claim {
    /// This has to be deleted.
    Handle(Handle),
    /// The row is deleted.
    Marked,
    /// It cannot be.
    Refused((TM_Result::Type, TM_FailureData)),
}

/// Takes a row for deletion. A stripe row that nobody holds gets its tombstone at once; only a tuple that is deleted can say that the row went to another
/// partition, so then it gets a lock tuple.
fn claim(store: &Store, row: RowNumber, change: Change, changing_partition: bool) -> Claim {
    let policy = change.policy();
    let mut resolved =
        if change.crosscheck.is_null() { row_state::presume(store, row) } else { row_state::resolve(store, row) };
    loop {
        match resolved {
            Resolved::Free if !changing_partition => {
                if !change.crosscheck.is_null() && !sees_in_stripe(store, row, change.crosscheck) {
                    return Claim::Refused((TM_Result::TM_Updated, gone(row).1));
                }
                if row_state::delete_if_free(store, row, change.cid) {
                    return Claim::Marked;
                }
            }
            resolved => match take(store, row, resolved, change.cid, policy) {
                Some(Ok(handle)) => return Claim::Handle(handle),
                Some(Err(outcome)) => return Claim::Refused(outcome),
                None => {}
            },
        }
        resolved = row_state::resolve(store, row);
    }
}

/// Notes that a row was deleted.
fn deleted(table: Rel, row: RowNumber) {
    heap::check_serializable_write(table, Some(tid::to_tid(row)));
    // SAFETY: the table is open.
    unsafe { pg_sys::pgstat_count_heap_delete(table.raw()) };
    change_log::deleted(table, row);
}

/// Finishes the deletion of the version behind `handle`.
fn retire(store: &Store, row: RowNumber, handle: Handle, cid: pg_sys::CommandId) {
    match handle {
        Handle::Row { parts: ..=1, .. } => {}
        Handle::Row { .. } => row::delete_rest(store, row, cid),
        Handle::LockTuple(_) => {
            row_state::insert_tombstone(store, row, cid);
        }
    }
}

/// What an UPDATE did.
pub struct Updated {
    /// Outcome.
    pub result: TM_Result::Type,
    /// Who was in the way.
    pub failure: TM_FailureData,
    /// Row lock that the update took.
    pub lock_mode: LockTupleMode::Type,
}

/// Replaces a row by the one in `new`, whose TID it sets.
///
/// # Safety
/// `new` must be a non-empty slot of the table's row type.
pub unsafe fn update(table: Rel, old: RowNumber, new: *mut pg_sys::TupleTableSlot, change: Change) -> Updated {
    // SAFETY: the caller's promise.
    let in_bulk = || unsafe { bulk::update(table, old, new, change.cid) };
    if let Some(next) = change.crosscheck.is_null().then(in_bulk).flatten() {
        // SAFETY: as above.
        unsafe { updated(table, old, (next.row, new), pg_sys::InvalidTransactionId, change.cid, next.keeps_key) };
        unique_keys::note_update(table, old, next.row, next.keeps_key);
        let lock_mode =
            if next.keeps_key { LockTupleMode::LockTupleNoKeyExclusive } else { LockTupleMode::LockTupleExclusive };
        return Updated { result: TM_Result::TM_Ok, failure: TM_FailureData::default(), lock_mode };
    }
    pressure::admit(table, change.cid);
    let store = open(table);
    // SAFETY: the caller's promise.
    let (tuple, key_intact) = unsafe { (PallocTuple::from_slot(table, new), by_number::key_intact(&store, old, new)) };
    let image = tuple.image();
    let payload = row::first_part(image);
    let number = numbers::next(table);
    loop {
        let handle = match obtain(&store, old, change.cid, change.policy()) {
            Ok(handle) => handle,
            Err((result, failure)) => {
                return Updated { result, failure, lock_mode: LockTupleMode::LockTupleExclusive };
            }
        };
        if fails_crosscheck(&store, old, handle, change.crosscheck) {
            let failure = gone(old).1;
            return Updated { result: TM_Result::TM_Updated, failure, lock_mode: LockTupleMode::LockTupleExclusive };
        }
        let (result, mut failure, lock_mode, xmax) = store.update(
            handle.at(),
            Item::Row { row: number, part: 0 }.key(),
            &payload,
            change.cid,
            change.crosscheck_for(handle),
            change.wait,
            key_intact,
        );
        if result == TM_Result::TM_Deleted && moved(&store, old, handle) {
            continue;
        }
        if result == TM_Result::TM_Ok {
            row::insert_rest(&store, number, image, change.cid);
            retire(&store, old, handle, change.cid);
            // SAFETY: the caller's promise.
            unsafe { updated(table, old, (number, new), xmax, change.cid, key_intact) };
            unique_keys::adopt_all(table);
            unique_keys::note_update(table, old, number, key_intact);
        } else {
            translate(&store, old, &mut failure);
        }
        return Updated { result, failure, lock_mode };
    }
}

/// Notes that a row was replaced, and tells the slot of the new version where that is.
///
/// # Safety
/// The slot must be valid.
unsafe fn updated(
    table: Rel,
    old: RowNumber,
    (number, new): (RowNumber, *mut pg_sys::TupleTableSlot),
    xmax: pg_sys::TransactionId,
    cid: pg_sys::CommandId,
    keeps_keys: bool,
) {
    heap::check_serializable_write(table, Some(tid::to_tid(old)));
    // SAFETY: the caller's promise; the table is open.
    unsafe {
        (*new).tts_tid = tid::to_tid(number);
        (*new).tts_tableOid = table.oid();
        slot::set_system(new, slot::System { xmin: pg_sys::GetCurrentTransactionId(), xmax, cid });
        crate::pg::compat::count_update(table.raw());
        change_log::updated(table, old, new, keeps_keys);
    }
}

/// Waits for `holder` as the policy says; false if the row is to be skipped.
pub fn wait_by_policy(
    store: &Store,
    holder: pg_sys::TransactionId,
    at: pg_sys::ItemPointerData,
    policy: LockWaitPolicy::Type,
) -> bool {
    if policy == LockWaitPolicy::LockWaitBlock {
        heap::wait_for(store.relation(), holder, at);
        return true;
    }
    // SAFETY: called with no buffer locked.
    if unsafe { crate::pg::compat::conditional_wait(holder) } {
        return true;
    }
    refuse_to_wait(store, policy);
    false
}

/// Raises an error if a row that is locked is not to be skipped.
pub fn refuse_to_wait(store: &Store, policy: LockWaitPolicy::Type) {
    if policy == LockWaitPolicy::LockWaitError {
        ereport!(
            ERROR,
            PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
            format!("could not obtain lock on row in relation \"{}\"", store.table().name())
        );
    }
}
