//! Heavyweight locks, beyond those that opening a relation takes.

use crate::pg_sys::{self, LOCKMODE, LOCKTAG, Oid};
use crate::server::database;
use crate::{LockMode, OpenRel, compat};

/// A lockable object of the current database.
#[derive(Clone, Copy)]
pub struct Lock(LOCKTAG);

impl Lock {
    pub fn relation(relation: Oid) -> Self {
        Self(compat::locks::relation_tag(relation))
    }

    /// SQL can take only those of class 1 and 2.
    pub fn advisory(class: u16) -> Self {
        Self(LOCKTAG {
            locktag_field1: database::current().to_u32(),
            locktag_field4: class,
            locktag_type: pg_sys::LockTagType::LOCKTAG_ADVISORY as u8,
            locktag_lockmethodid: pg_sys::USER_LOCKMETHOD as u8,
            ..Default::default()
        })
    }

    /// An entry of a system catalog.
    pub fn object(catalog: Oid, object: Oid) -> Self {
        Self(LOCKTAG {
            locktag_field1: database::current().to_u32(),
            locktag_field2: catalog.to_u32(),
            locktag_field3: object.to_u32(),
            locktag_type: pg_sys::LockTagType::LOCKTAG_OBJECT as u8,
            locktag_lockmethodid: pg_sys::DEFAULT_LOCKMETHOD as u8,
            ..Default::default()
        })
    }

    /// One of many advisory locks of a class. The key is `objid` in `pg_locks`.
    pub fn with_key(self, key: Oid) -> Self {
        Self(LOCKTAG { locktag_field3: key.to_u32(), ..self.0 })
    }

    /// Sets both keys, which are `classid` and `objid` in `pg_locks`.
    pub fn with_keys(self, first: u32, second: u32) -> Self {
        Self(LOCKTAG { locktag_field2: first, locktag_field3: second, ..self.0 })
    }

    /// The same object in another database.
    pub fn in_database(self, database: Oid) -> Self {
        Self(LOCKTAG { locktag_field1: database.to_u32(), ..self.0 })
    }

    /// The other transactions that hold it in ROW EXCLUSIVE mode or a stronger one.
    pub fn writers(self) -> Vec<compat::locks::Holder> {
        compat::locks::writers(&self.0)
    }

    /// Returns false instead of waiting for a conflicting lock.
    pub fn try_acquire_for_session(self, mode: LockMode) -> bool {
        // SAFETY: the tag is complete, and PostgreSQL checks the mode.
        let result = unsafe { pg_sys::LockAcquire(&self.0, mode.raw(), true, true) };
        result != pg_sys::LockAcquireResult::LOCKACQUIRE_NOT_AVAIL
    }

    /// False, with a WARNING, unless it is held at that level.
    pub fn try_release(self, mode: LockMode, is_session_lock: bool) -> bool {
        // SAFETY: the tag is complete, and releasing a lock that is not held is only a warning.
        unsafe { pg_sys::LockRelease(&self.0, mode.raw(), is_session_lock) }
    }

    /// Until the session ends or runs DISCARD ALL. An abort releases it too, unless it is advisory.
    pub fn acquire_for_session(self, mode: LockMode) {
        // SAFETY: the tag is complete, and PostgreSQL checks the mode.
        unsafe { pg_sys::LockAcquire(&self.0, mode.raw(), true, false) };
    }

    /// Until the transaction ends.
    pub fn acquire(self, mode: LockMode) {
        // SAFETY: the tag is complete, and PostgreSQL checks the mode.
        unsafe { pg_sys::LockAcquire(&self.0, mode.raw(), false, false) };
    }

    /// The same without waiting; false if another transaction has a conflicting lock.
    pub fn try_acquire(self, mode: LockMode) -> bool {
        // SAFETY: the tag is complete, and PostgreSQL checks the mode.
        unsafe {
            pg_sys::LockAcquire(&self.0, mode.raw(), false, true) != pg_sys::LockAcquireResult::LOCKACQUIRE_NOT_AVAIL
        }
    }

    /// Makes a session lock end with the current transaction.
    pub fn release_with_transaction(self, mode: LockMode) {
        self.acquire(mode);
        // SAFETY: releasing a lock that is not held is only a warning.
        unsafe { pg_sys::LockRelease(&self.0, mode.raw(), true) };
    }

    pub fn release(self, mode: LockMode) {
        // SAFETY: releasing a lock that is not held is only a warning.
        unsafe { pg_sys::LockRelease(&self.0, mode.raw(), false) };
    }

    /// Whether another transaction holds it in any mode, prepared ones included.
    pub fn is_held_by_others(self) -> bool {
        let mut count = 0;
        // SAFETY: outside the startup process, the caller owns the returned array.
        unsafe {
            pg_sys::pfree(pg_sys::GetLockConflicts(&self.0, pg_sys::AccessExclusiveLock as LOCKMODE, &mut count).cast())
        };
        count > 0
    }

    /// Waits for the transactions that hold it now, without blocking new ones.
    pub fn wait_for_holders(self) {
        self.wait_for_conflicts(LockMode::AccessExclusive);
    }

    /// The same for those whose lock conflicts with `mode`.
    pub fn wait_for_conflicts(self, mode: LockMode) {
        // SAFETY: takes a complete tag by value.
        unsafe { pg_sys::WaitForLockers(self.0, mode.raw(), false) };
    }
}

/// Locks a relation until the transaction ends, and processes the invalidations that the wait has let through.
pub fn lock_relation(relation: Oid, mode: LockMode) {
    // SAFETY: any OID can be locked, and PostgreSQL checks the mode.
    unsafe { pg_sys::LockRelationOid(relation, mode.raw()) }
}

/// Like [`lock_relation`], but returns false instead of waiting.
pub fn try_lock_relation(relation: Oid, mode: LockMode) -> bool {
    // SAFETY: any OID can be locked, and PostgreSQL checks the mode.
    unsafe { pg_sys::ConditionalLockRelationOid(relation, mode.raw()) }
}

/// Makes the current subtransaction the owner of the locks that `body` takes or releases, instead of the running statement.
/// So a later statement can release them.
pub fn owned_by_subtransaction<R>(body: impl FnOnce() -> R) -> R {
    // SAFETY: a transaction has a resource owner. After an error, the abort resets the current one.
    let before =
        unsafe { std::ptr::replace(&raw mut pg_sys::CurrentResourceOwner, pg_sys::CurTransactionResourceOwner) };
    let result = body();
    // SAFETY: the running statement's owner still exists.
    unsafe { pg_sys::CurrentResourceOwner = before };
    result
}

/// `pg_advisory_unlock_all()`.
pub fn release_session_advisory_locks() {
    // SAFETY: the lock method exists, and no relation relies on its locks.
    unsafe { pg_sys::LockReleaseSession(pg_sys::USER_LOCKMETHOD as _) };
}

// PRIVATE: [session] Reads the owners in a local lock entry, to release a lock and take it again for each of them.
// Check: `GrantLockLocal`, `LockRelease`.
/// Runs `wait` without this transaction's locks on some tables, and then takes them again for the same resource owners.
///
/// Does nothing and returns false if a table is open, or has a lock that queries do not take.
pub fn without_table_locks(tables: &[Oid], wait: impl FnOnce()) -> bool {
    let mut held = Vec::new();
    for table in tables {
        let open = OpenRel::table(*table, LockMode::NoLock);
        let (relation, lock) = (open.rel().raw(), Lock::relation(*table));
        // SAFETY: the relation is open. A local lock entry has `numLockOwners` owners, and lives while the lock is held.
        unsafe {
            if (*relation).rd_refcnt > 1 || open.rel().is_locked_by_me(LockMode::ShareUpdateExclusive) {
                return false;
            }
            let modes = [LockMode::AccessShare, LockMode::RowShare, LockMode::RowExclusive].into_iter();
            for mode in modes.filter(|mode| pg_sys::CheckRelationLockedByMe(relation, mode.raw(), false)) {
                let entry = compat::acquire_local_lock(&lock.0, mode.raw());
                lock.release(mode);
                for owner in std::slice::from_raw_parts((*entry).lockOwners, (*entry).numLockOwners as usize) {
                    if owner.owner.is_null() {
                        return false;
                    }
                    held.extend((0..owner.nLocks).map(|_| (*table, mode.raw(), owner.owner)));
                }
            }
        }
    }
    // SAFETY: the owners belong to this transaction or its running portals. An abort resets the current owner.
    let for_each_lock = |change: unsafe fn(Oid, LOCKMODE)| unsafe {
        let current = pg_sys::CurrentResourceOwner;
        for (table, mode, owner) in &held {
            pg_sys::CurrentResourceOwner = *owner;
            change(*table, *mode);
        }
        pg_sys::CurrentResourceOwner = current;
    };
    for_each_lock(pg_sys::UnlockRelationOid);
    wait();
    for_each_lock(pg_sys::LockRelationOid);
    true
}
