//! UPDATE and DELETE (docs/internals/storage.md, "Writing").

use super::change_log;
use super::read::{by_number, last_found, lookup};
use super::row_state::{self, Deleter, Handle, Holders, Resolved};
use super::store::key::{Item, RowNumber};
use super::store::{Store, activity, numbers, row, slot, tid};
use super::write::pressure;
use super::{bulk, unique_keys};
use crate::columnar::store::slot::TableSlot;
use crate::pg::access::heap::{self, LockTupleMode, LockWaitPolicy, TM_FailureData, TM_Result};
use crate::pg::access::table_stats;
use crate::pg::access::tid::Tid;
use crate::pg::transaction::ids::{Cid, Xid};
use crate::pg::transaction::snapshot::Snap;
use crate::pg::{Rel, check_for_interrupts};
use pgrx::prelude::*;
use std::cell::Cell;
use std::rc::Rc;

/// After an operation found `handle` deleted: true if the mover deleted it, so that the row still exists elsewhere.
pub fn moved(store: &Store, row: RowNumber, handle: Handle) -> bool {
    check_for_interrupts();
    match handle {
        Handle::Row { .. } => lookup::in_stripe_now(store, row),
        Handle::LockTuple(at) => !Holders::of(store, row).is_deleted_with(at),
    }
}

/// Converts the storage TID in a heap failure to the TID of a table row.
pub fn translate(store: &Store, row: RowNumber, failure: &mut TM_FailureData) {
    let next = Tid::from(failure.ctid);
    // TM_Invisible leaves the TID invalid.
    if next == Tid::MOVED_PARTITIONS || !next.is_valid() {
        return;
    }
    failure.ctid = match store.fetch(next, Snap::any()).map(|stored| stored.item) {
        Some(Item::Row { row: next, .. }) => tid::to_tid(next).raw(),
        _ => tid::to_tid(row).raw(),
    };
}

fn gone(row: RowNumber) -> (TM_Result::Type, TM_FailureData) {
    (TM_Result::TM_Deleted, TM_FailureData { ctid: tid::to_tid(row).raw(), ..Default::default() })
}

/// The handle of a row, or why there is none. Waits for a concurrent deleter according to the policy.
fn obtain(
    store: &Store,
    row: RowNumber,
    cid: Cid,
    policy: Option<LockWaitPolicy::Type>,
) -> Result<Handle, (TM_Result::Type, TM_FailureData)> {
    let mut resolved = row_state::resolve_optimistically(store, row);
    loop {
        if let Some(taken) = take(store, row, resolved, cid, policy) {
            return taken;
        }
        resolved = row_state::resolve(store, row);
    }
}

/// Acts on a row's state; `None` if it must be resolved again.
pub fn take(
    store: &Store,
    row: RowNumber,
    resolved: Resolved,
    cid: Cid,
    policy: Option<LockWaitPolicy::Type>,
) -> Option<Result<Handle, (TM_Result::Type, TM_FailureData)>> {
    check_for_interrupts();
    match resolved {
        Resolved::Handle(handle) => Some(Ok(handle)),
        Resolved::Free => row_state::make_lock_tuple(store, row).map(Ok),
        Resolved::Gone => Some(Err(gone(row))),
        Resolved::Ended(deletion) => {
            let ctid = tid::to_tid(deletion.successor.map_or(row, |next| next.row)).raw();
            let failure = TM_FailureData { ctid, xmax: deletion.xid.raw(), ..Default::default() };
            let result = match (deletion.by, policy) {
                (Deleter::Us(Cid(cmax)), _) => {
                    return Some(Err(self_modified(TM_FailureData { cmax, ..failure }, cid)));
                }
                (Deleter::Committed, _) if deletion.successor.is_some() => TM_Result::TM_Updated,
                (Deleter::Committed, _) => TM_Result::TM_Deleted,
                (Deleter::Other, None) => TM_Result::TM_BeingModified,
                (Deleter::Other, Some(policy)) if wait_by_policy(store, deletion.xid, tid::to_tid(row), policy) => {
                    return None;
                }
                (Deleter::Other, Some(_)) => TM_Result::TM_WouldBlock,
            };
            Some(Err((result, failure)))
        }
    }
}

/// The outcome for a row that our own transaction has marked as deleted.
fn self_modified(failure: TM_FailureData, cid: Cid) -> (TM_Result::Type, TM_FailureData) {
    if Cid(failure.cmax) < cid {
        ereport!(
            ERROR,
            PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            "attempted to update, delete or lock an invisible row"
        );
    }
    (TM_Result::TM_SelfModified, failure)
}

/// True if a referential-integrity snapshot does not see a stripe row, which then counts as updated.
fn fails_crosscheck(store: &Store, row: RowNumber, handle: Handle, crosscheck: Option<Snap>) -> bool {
    matches!(handle, Handle::LockTuple(_)) && is_hidden_from(store, row, crosscheck)
}

fn is_hidden_from(store: &Store, row: RowNumber, crosscheck: Option<Snap>) -> bool {
    crosscheck.is_some_and(|snapshot| lookup::find(store, row, snapshot).is_none())
}

/// Arguments that DELETE and UPDATE share.
#[derive(Clone, Copy)]
pub struct Change {
    pub cid: Cid,
    /// The snapshot of a foreign key check.
    pub crosscheck: Option<Snap>,
    /// Whether to wait for other transactions.
    pub wait: bool,
}

impl Change {
    /// `None` if the caller wants `TM_BeingModified` instead of waiting.
    fn policy(&self) -> Option<LockWaitPolicy::Type> {
        self.wait.then_some(LockWaitPolicy::LockWaitBlock)
    }

    fn crosscheck_for(&self, handle: Handle) -> Option<Snap> {
        match handle {
            Handle::Row { .. } => self.crosscheck,
            Handle::LockTuple(_) => None,
        }
    }
}

/// The storage relation, which the statement's index scan usually has open.
fn open(table: Rel) -> Rc<Store> {
    last_found::store(table).unwrap_or_else(|| Rc::new(Store::open_for_write(table)))
}

thread_local! {
    static MOVING_COMMAND: Cell<Option<Cid>> = const { Cell::new(None) };
}

/// While it lives, the rows that a command deletes count as moved to another partition.
pub struct MovingRows(());

impl MovingRows {
    pub fn begin(command: Cid) -> Self {
        MOVING_COMMAND.set(Some(command));
        Self(())
    }

    pub(super) fn include(command: Cid) -> bool {
        MOVING_COMMAND.get() == Some(command)
    }
}

impl Drop for MovingRows {
    fn drop(&mut self) {
        MOVING_COMMAND.set(None);
    }
}

/// Deletes a row.
pub fn delete(
    table: Rel,
    row: RowNumber,
    change: Change,
    changing_partition: bool,
) -> (TM_Result::Type, TM_FailureData) {
    activity::note_change();
    if change.crosscheck.is_none() && !changing_partition && bulk::delete(table, row, change.cid) {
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

/// The first step of a deletion.
enum Claim {
    /// This tuple must be deleted.
    Handle(Handle),
    /// The row has got its tombstone.
    Marked,
    /// The row cannot be deleted.
    Refused((TM_Result::Type, TM_FailureData)),
}

/// Claims a row for deletion. An unlocked stripe row gets its tombstone at once. A move to another partition needs a
/// lock tuple, because only a deleted tuple can record it.
fn claim(store: &Store, row: RowNumber, change: Change, changing_partition: bool) -> Claim {
    let policy = change.policy();
    let mut resolved = if change.crosscheck.is_none() {
        row_state::resolve_optimistically(store, row)
    } else {
        row_state::resolve(store, row)
    };
    loop {
        match resolved {
            Resolved::Free if !changing_partition => {
                if is_hidden_from(store, row, change.crosscheck) {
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

/// Checks for serialization conflicts, and counts and logs a deletion.
fn deleted(table: Rel, row: RowNumber) {
    heap::check_serializable_write(table, Some(tid::to_tid(row)));
    table_stats::count_delete(table);
    change_log::deleted(table, row);
}

/// Finishes the deletion of the version behind `handle`.
fn retire(store: &Store, row: RowNumber, handle: Handle, cid: Cid) {
    match handle {
        Handle::Row { parts: ..=1, .. } => {}
        Handle::Row { .. } => row::delete_rest(store, row, cid),
        Handle::LockTuple(_) => {
            row_state::insert_tombstone(store, row, cid);
        }
    }
}

/// The outcome of an UPDATE.
pub struct Updated {
    pub result: TM_Result::Type,
    /// The conflicting transaction.
    pub failure: TM_FailureData,
    /// Row lock that the update took.
    pub lock_mode: LockTupleMode::Type,
}

/// Replaces a row by the one in `new`, whose TID it sets.
pub fn update(table: Rel, old: RowNumber, new: TableSlot, change: Change) -> Updated {
    let in_bulk = || bulk::update(table, old, new, change.cid);
    if let Some(next) = change.crosscheck.is_none().then(in_bulk).flatten() {
        updated(table, old, (next.row, new), Xid::INVALID, change.cid, next.keeps_key);
        unique_keys::note_update(table, old, next.row, next.keeps_key);
        let lock_mode =
            if next.keeps_key { LockTupleMode::LockTupleNoKeyExclusive } else { LockTupleMode::LockTupleExclusive };
        return Updated { result: TM_Result::TM_Ok, failure: TM_FailureData::default(), lock_mode };
    }
    pressure::admit(table, change.cid);
    let store = open(table);
    let (tuple, key_intact) = (new.to_tuple(table), by_number::key_intact(&store, old, new));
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
        let heap::Update { result, mut failure, lock_mode, xmax, .. } = store.update(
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
            updated(table, old, (number, new), xmax, change.cid, key_intact);
            unique_keys::adopt_all(table);
            unique_keys::note_update(table, old, number, key_intact);
        } else {
            translate(&store, old, &mut failure);
        }
        return Updated { result, failure, lock_mode };
    }
}

/// Checks for serialization conflicts, sets the new version's TID, and counts and logs the update.
fn updated(table: Rel, old: RowNumber, (number, new): (RowNumber, TableSlot), xmax: Xid, cid: Cid, keeps_keys: bool) {
    heap::check_serializable_write(table, Some(tid::to_tid(old)));
    new.set_row(number);
    new.set_table(table.oid());
    new.set_system(slot::SystemColumns { xmin: Xid::current(), xmax, cid });
    table_stats::count_update(table);
    change_log::updated(table, old, new, keeps_keys);
}

/// Waits for `holder` according to the policy; false if the row must be skipped.
pub fn wait_by_policy(store: &Store, holder: Xid, at: Tid, policy: LockWaitPolicy::Type) -> bool {
    if policy == LockWaitPolicy::LockWaitBlock {
        heap::wait_for(store.relation(), holder, at);
        return true;
    }
    if heap::has_ended(holder) {
        return true;
    }
    refuse_to_wait(store, policy);
    false
}

/// Raises the error of NOWAIT.
pub fn refuse_to_wait(store: &Store, policy: LockWaitPolicy::Type) {
    if policy == LockWaitPolicy::LockWaitError {
        ereport!(
            ERROR,
            PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
            format!("could not obtain lock on row in relation \"{}\"", store.table().name())
        );
    }
}
