//! A user's advisory lock, and its entry in this server's lock table.

use crate::pg::LockMode;
use crate::pg::pg_sys::{self, LOCKMODE, LOCKTAG};
use crate::pg::server::database;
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

    /// As in utils/adt/lockfuncs.c.
    fn tag(self) -> LOCKTAG {
        let (locktag_field2, locktag_field3, locktag_field4) = match self.key {
            Key::Single(key) => ((key >> 32) as u32, key as u32, 1),
            Key::Pair(first, second) => (first as u32, second as u32, 2),
        };
        LOCKTAG {
            locktag_field1: database::current().to_u32(),
            locktag_field2,
            locktag_field3,
            locktag_field4,
            locktag_type: pg_sys::LockTagType::LOCKTAG_ADVISORY as u8,
            locktag_lockmethodid: pg_sys::USER_LOCKMETHOD as u8,
        }
    }

    fn mode(self) -> LOCKMODE {
        (if self.is_shared { LockMode::Share } else { LockMode::Exclusive }) as LOCKMODE
    }

    /// False if it is unavailable and `waits` is false.
    pub fn acquire_here(self, duration: Duration, waits: bool) -> bool {
        // SAFETY: the tag is complete, and the mode is one of the two that advisory locks use.
        let result = unsafe { pg_sys::LockAcquire(&self.tag(), self.mode(), duration == Duration::Session, !waits) };
        result != pg_sys::LockAcquireResult::LOCKACQUIRE_NOT_AVAIL
    }

    /// False, with PostgreSQL's WARNING, if it is not held.
    pub fn release_here(self, duration: Duration) -> bool {
        // SAFETY: the tag is complete, and the mode is one of the two that advisory locks use.
        unsafe { pg_sys::LockRelease(&self.tag(), self.mode(), duration == Duration::Session) }
    }
}

/// Releases all session-level locks in this server's lock table.
pub fn release_all_here() {
    // SAFETY: the lock method exists, and this is all that `pg_advisory_unlock_all` does.
    unsafe { pg_sys::LockReleaseSession(pg_sys::USER_LOCKMETHOD as _) };
}
