//! A user's advisory lock, and its entry in this server's lock table.

use crate::pg::LockMode;
use crate::pg::storage::locks;
use serde::{Deserialize, Serialize};

/// The first keys of the two-key locks that Orochi itself takes through SQL: the DDL lock with its relatives, and the write locks of reference tables.
const RESERVED_CLASSES: [i32; 2] = [1_869_770_344, 0x4F52_4F43];
/// The keys with which pgBackRest and WAL-G exclude a second backup of the same server. WAL-G's is `hashtext('pg_backup')`.
const BACKUP_KEYS: [i64; 2] = [12_340_078_987_004_321, -1_010_065_801];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Key {
    Single(i64),
    Pair(i32, i32),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Duration {
    Session,
    Transaction,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lock {
    pub key: Key,
    pub is_shared: bool,
}

impl Lock {
    /// Such locks always stay on their node.
    pub fn is_reserved(self) -> bool {
        match self.key {
            Key::Single(key) => BACKUP_KEYS.contains(&key),
            Key::Pair(class, _) => RESERVED_CLASSES.contains(&class),
        }
    }

    // PRIVATE: [layout] Builds the lock tags of the advisory lock functions.
    // Check: `SET_LOCKTAG_INT64`, `SET_LOCKTAG_INT32`.
    /// As in utils/adt/lockfuncs.c.
    fn tag(self) -> locks::Lock {
        match self.key {
            Key::Single(key) => locks::Lock::advisory(1).with_keys((key >> 32) as u32, key as u32),
            Key::Pair(first, second) => locks::Lock::advisory(2).with_keys(first as u32, second as u32),
        }
    }

    fn mode(self) -> LockMode {
        if self.is_shared { LockMode::Share } else { LockMode::Exclusive }
    }

    /// False if it is unavailable and `waits` is false.
    pub fn acquire_here(self, duration: Duration, waits: bool) -> bool {
        let (lock, mode) = (self.tag(), self.mode());
        match (duration, waits) {
            (Duration::Session, true) => lock.acquire_for_session(mode),
            (Duration::Transaction, true) => lock.acquire(mode),
            (Duration::Session, false) => return lock.try_acquire_for_session(mode),
            (Duration::Transaction, false) => return lock.try_acquire(mode),
        }
        true
    }

    /// False, with PostgreSQL's WARNING, if it is not held.
    pub fn release_here(self, duration: Duration) -> bool {
        self.tag().try_release(self.mode(), duration == Duration::Session)
    }
}

/// Releases all session-level locks in this server's lock table.
pub fn release_all_here() {
    locks::release_session_advisory_locks();
}
