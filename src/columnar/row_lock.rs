//! Row locking and following update chains (docs/internals/storage.md, "Writing").

use super::dml::{moved, refuse_to_wait, take, translate, wait_by_policy};
use super::read::lookup;
use super::row_state::{self, Deleter, Deletion, Handle, Holders, Resolved};
use super::store::bulk_tombstone::Successor;
use super::store::key::{Item, RowNumber};
use super::store::{Store, tid};
use super::write::write_buffer;
use crate::pg::access::heap::{self, LockTupleMode, LockWaitPolicy, TM_FailureData, TM_Result};
use crate::pg::access::tid::Tid;
use crate::pg::transaction::ids::{Cid, Xid};
use crate::pg::transaction::snapshot::{DirtySnapshot, Snap};
use crate::pg::{Rel, check_for_interrupts};
use crate::workers::mover_xids;
use pgrx::prelude::*;
use std::ops::ControlFlow::{self, Break, Continue};

/// How a row is to be locked.
#[derive(Clone, Copy)]
pub struct LockRequest {
    pub cid: Cid,
    /// Strength.
    pub mode: LockTupleMode::Type,
    /// What to do on a conflict.
    pub policy: LockWaitPolicy::Type,
    /// Lock versions in progress as well.
    pub lock_updates: bool,
    /// Follow the update chain to the last version.
    pub find_last: bool,
}

type Outcome = (TM_Result::Type, TM_FailureData);

/// Locks a row version, or its last successor; returns the number of the version that was locked.
pub fn lock(table: Rel, wanted: RowNumber, request: LockRequest) -> (TM_Result::Type, TM_FailureData, RowNumber) {
    write_buffer::flush_for_row(table, wanted);
    let store = Store::open_for_write(table);
    let mut walk = ChainLocker { store: &store, request, row: wanted, found: wanted, traversed: false };
    loop {
        check_for_interrupts();
        if let Break((result, failure)) = walk.step() {
            let ctid = if result == TM_Result::TM_Ok { tid::to_tid(walk.found).raw() } else { failure.ctid };
            return (result, TM_FailureData { traversed: walk.traversed, ctid, ..failure }, walk.found);
        }
    }
}

/// The state of a lock request along an update chain.
struct ChainLocker<'a> {
    store: &'a Store<'a>,
    request: LockRequest,
    /// The version that is to be locked next.
    row: RowNumber,
    /// The version to return. FOR KEY SHARE also locks later, possibly uncommitted versions with the same key.
    found: RowNumber,
    /// Whether that differs from the requested version.
    traversed: bool,
}

impl ChainLocker<'_> {
    fn shares_key(&self) -> bool {
        self.request.mode == LockTupleMode::LockTupleKeyShare
    }

    fn step(&mut self) -> ControlFlow<Outcome> {
        let (store, row, is_later) = (self.store, self.row, self.row != self.found);
        let handle = match row_state::resolve(store, row) {
            Resolved::Ended(Deletion { by: Deleter::Us(_), .. }) if is_later => {
                return Break((TM_Result::TM_Ok, TM_FailureData::default()));
            }
            Resolved::Ended(deletion @ Deletion { successor: Some(next), .. }) if self.passes(deletion, next) => {
                return self.pass(deletion, next);
            }
            Resolved::Gone if is_later => row_state::lock_tuple_beside(store, row, None),
            resolved => match take(store, row, resolved, self.request.cid, Some(self.request.policy)).transpose() {
                Ok(handle) => handle,
                Err(outcome) => return Break(outcome),
            },
        };
        handle.map_or(Continue(()), |handle| self.lock_handle(handle))
    }

    /// Whether the lock follows a bulk tombstone to the new version.
    fn passes(&self, deletion: Deletion, next: Successor) -> bool {
        let is_shared = self.shares_key() && next.keeps_key;
        match deletion.by {
            Deleter::Other => is_shared,
            Deleter::Committed => is_shared || self.request.find_last,
            Deleter::Us(command) => self.traversed && command < self.request.cid,
        }
    }

    fn pass(&mut self, deletion: Deletion, next: Successor) -> ControlFlow<Outcome> {
        // The update may be rolled back.
        if deletion.by == Deleter::Other {
            let Some(handle) = row_state::lock_tuple_beside(self.store, self.row, Some(deletion)) else {
                return Continue(());
            };
            match self.try_lock(handle) {
                (TM_Result::TM_Ok, _) => {}
                blocked @ (TM_Result::TM_WouldBlock, _) => return Break(blocked),
                _ => return Continue(()),
            }
        } else if self.traversed || !(self.shares_key() && next.keeps_key) {
            return self.advance_to(next.row);
        }
        self.row = next.row;
        if self.request.lock_updates { Continue(()) } else { Break((TM_Result::TM_Ok, TM_FailureData::default())) }
    }

    fn advance_to(&mut self, next: RowNumber) -> ControlFlow<Outcome> {
        (self.row, self.found, self.traversed) = (next, next, true);
        Continue(())
    }

    fn try_lock(&self, handle: Handle) -> Outcome {
        let LockRequest { cid, mode, policy, lock_updates, .. } = self.request;
        wait_for_mover(self.store, handle, policy);
        // PostgreSQL's NOWAIT error would name the storage relation.
        let non_raising_policy =
            if policy == LockWaitPolicy::LockWaitError { LockWaitPolicy::LockWaitSkip } else { policy };
        let outcome = heap::lock(self.store.relation(), handle.at(), cid, mode, non_raising_policy, lock_updates);
        if outcome.0 == TM_Result::TM_WouldBlock {
            refuse_to_wait(self.store, policy);
        }
        outcome
    }

    fn lock_handle(&mut self, handle: Handle) -> ControlFlow<Outcome> {
        let (mut result, mut failure) = self.try_lock(handle);
        match result {
            TM_Result::TM_Ok => return Break((result, failure)),
            TM_Result::TM_Deleted if moved(self.store, self.row, handle) => return Continue(()),
            // `heap_lock_tuple` followed the chain, and mistook a moved version for a deleted one. It has locked the
            // versions in between, and would stop at any of them on a retry.
            TM_Result::TM_Deleted if self.shares_key() => {
                let after = |handle| successor(self.store, handle).filter(|next| next.keeps_key);
                let later = |next: &Successor| after(row_state::in_row_store(self.store, next.row)?.0);
                if let Some(next) = std::iter::successors(after(handle), later).last() {
                    self.row = next.row;
                    return Continue(());
                }
            }
            TM_Result::TM_Updated if self.request.find_last => match follow(self.store, &mut failure, self.request) {
                Step::Next(next) => return self.advance_to(next),
                Step::Stop(stopped) => (result, self.traversed) = (stopped, true),
            },
            _ => {}
        }
        translate(self.store, self.row, &mut failure);
        Break((result, failure))
    }
}

/// NOWAIT and SKIP LOCKED still wait for the mover, whose locks last milliseconds and would not exist on a heap.
fn wait_for_mover(store: &Store, handle: Handle, policy: LockWaitPolicy::Type) {
    if policy == LockWaitPolicy::LockWaitBlock {
        return;
    }
    let Some(stored) = store.fetch(handle.at(), Snap::any()) else { return };
    let xid = stored.pinned.view().update_xid();
    drop(stored);
    if xid.is_valid() && mover_xids::is_mover(xid.raw()) {
        heap::wait_for(store.relation(), xid, handle.at());
    }
}

enum Step {
    /// Lock this version.
    Next(RowNumber),
    /// Stop with this result.
    Stop(TM_Result::Type),
}

/// Follows the update chain of the storage relation from a version that was found updated.
fn follow(store: &Store, failure: &mut TM_FailureData, request: LockRequest) -> Step {
    let mut at = Tid::from(failure.ctid);
    let mut prior = Xid::from(failure.xmax);
    loop {
        check_for_interrupts();
        if at == Tid::MOVED_PARTITIONS {
            ereport!(
                ERROR,
                PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
                "tuple to be locked was already moved to another partition due to concurrent update"
            );
        }
        let mut dirty = DirtySnapshot::new();
        let Some(stored) = store.fetch(at, dirty.snap()) else { return Step::Stop(TM_Result::TM_Deleted) };
        let Item::Row { row, .. } = stored.item else { return Step::Stop(TM_Result::TM_Deleted) };
        if stored.pinned.view().raw_xmin() != prior {
            return Step::Stop(TM_Result::TM_Deleted);
        }
        if stored.visible() {
            if let Some(holder) = dirty.deleter() {
                drop(stored);
                if !wait_by_policy(store, holder, at, request.policy) {
                    return Step::Stop(TM_Result::TM_WouldBlock);
                }
                continue;
            }
            return visible_successor(&stored, row, prior, failure, request);
        }
        if lookup::in_stripe_now(store, row) {
            return Step::Next(row);
        }
        let tuple = stored.pinned.view();
        if tuple.next_version() == at {
            return Step::Stop(TM_Result::TM_Deleted);
        }
        prior = tuple.update_xid();
        at = tuple.next_version();
    }
}

/// The successor can be locked, unless the current command inserted it.
fn visible_successor(
    stored: &super::store::Stored,
    row: RowNumber,
    prior: Xid,
    failure: &mut TM_FailureData,
    request: LockRequest,
) -> Step {
    if let Some(cmin) = stored.pinned.own_command().filter(|cmin| *cmin >= request.cid) {
        failure.xmax = prior.raw();
        failure.cmax = cmin.0;
        return Step::Stop(TM_Result::TM_SelfModified);
    }
    Step::Next(row)
}

/// The last version of a row that the snapshot sees, starting from one that it may see (WHERE CURRENT OF, currtid).
pub fn latest_version(table: Rel, start: RowNumber, snapshot: Snap) -> RowNumber {
    let Some(store) = Store::open(table) else { return start };
    let (mut row, mut latest) = (start, start);
    loop {
        if lookup::sees(&store, row, snapshot) {
            latest = row;
        }
        let in_row_store = row_state::in_row_store(&store, row).filter(|_| !lookup::in_stripe_now(&store, row));
        let now = Holders::of(&store, row);
        let by_handle = || successor(&store, in_row_store.or(now.lock_tuple)?.0);
        match now.deletion.and_then(|deletion| deletion.successor).or_else(by_handle) {
            Some(next) if next.row != row => row = next.row,
            _ => return latest,
        }
    }
}

/// The version that replaced the one behind `handle`.
fn successor(store: &Store, handle: Handle) -> Option<Successor> {
    let stored = store.fetch(handle.at(), Snap::any())?;
    let (replaced, next) = (stored.pinned.view().update_xid(), stored.pinned.view().next_version());
    if !replaced.is_valid() || next == handle.at() || next == Tid::MOVED_PARTITIONS {
        return None;
    }
    let keeps_key = stored.pinned.view().keeps_key();
    drop(stored);
    let next = store.fetch(next, Snap::any())?;
    match next.item {
        Item::Row { row, .. } if next.pinned.view().raw_xmin() == replaced => Some(Successor { row, keeps_key }),
        _ => None,
    }
}
