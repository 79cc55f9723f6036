//! Who holds heavyweight locks and who waits for them, as in `pg_locks`, but without a snapshot.

use crate::fmgr::call;
use crate::pg_sys::{self, LOCKTAG, LockInstanceData, Oid};
use crate::{LockMode, compat};
use pgrx::FromDatum;

/// A copy of the lock table. The members of a lock group appear as their leader, and prepared transactions as process 0.
pub struct LockStatus(Vec<LockInstanceData>);

/// A transaction that waits for a lock.
#[derive(Clone, Copy)]
pub struct Waiter {
    pub process: i32,
    transaction: pg_sys::VirtualTransactionId,
}

impl LockStatus {
    pub fn read() -> Self {
        // SAFETY: the result has an allocated array of `nelements` entries, which are copied before both are freed.
        unsafe {
            let data = pg_sys::GetLockStatusData();
            let entries = std::slice::from_raw_parts((*data).locks, (*data).nelements as usize).to_vec();
            pg_sys::pfree((*data).locks.cast());
            pg_sys::pfree(data.cast());
            Self(entries)
        }
    }

    /// The processes whose locks on a relation conflict with `mode`, this one included.
    pub fn conflicting_holders(&self, relation: Oid, mode: LockMode) -> Vec<i32> {
        let key = |tag: &LOCKTAG| (tag.locktag_type, tag.locktag_field1, tag.locktag_field2);
        let wanted = key(&compat::locks::relation_tag(relation));
        // SAFETY: both are valid modes, which index a constant table.
        let conflicts = |held: &pg_sys::LOCKMODE| unsafe { pg_sys::DoLockModesConflict(*held, mode.raw()) };
        let modes = LockMode::AccessShare.raw()..=LockMode::AccessExclusive.raw();
        let mask = modes.filter(conflicts).fold(0, |mask, held| mask | (1 << held));
        let holders = self.0.iter().filter(|entry| key(&entry.locktag) == wanted && entry.holdMask & mask != 0);
        holders.map(|entry| entry.leaderPid).collect()
    }

    pub fn waiters(&self) -> impl Iterator<Item = Waiter> {
        let waiting = self.0.iter().filter(|entry| entry.waitLockMode != LockMode::NoLock.raw());
        waiting.map(|entry| Waiter { process: entry.leaderPid, transaction: compat::locks::transaction_of(entry) })
    }
}

impl Waiter {
    /// Tells apart the transactions of a process.
    pub fn transaction_number(self) -> u32 {
        self.transaction.localTransactionId
    }

    /// The processes that hold the lock now, or are ahead in its queue, in a conflicting mode.
    pub fn blockers(self) -> Vec<i32> {
        // SAFETY: `pg_blocking_pids` takes an integer, and returns an integer array without nulls.
        let blockers = unsafe {
            let array = call::function(pg_sys::F_PG_BLOCKING_PIDS.into(), &[self.process.into()]);
            array.and_then(|array| Vec::from_datum(array, false))
        };
        blockers.unwrap_or_default()
    }

    /// Waits for the transaction to end, as for any lock.
    pub fn wait_for_end(self) {
        // SAFETY: takes a valid id by value, and returns at once if that transaction has ended.
        unsafe { pg_sys::VirtualXactLock(self.transaction, true) };
    }
}
