//! The latest failed read of each relation, in shared memory. A health check retries the read, and clears the entry when it succeeds.

use crate::pg::pg_sys::Oid;
use crate::pg::server::database;
use crate::pg::server::lwlock::LwLock;
use crate::pg::server::shmem::{self, Area};
use std::cell::UnsafeCell;
use std::ffi::CStr;

/// Entries for each kind of relation, on the whole server. A new one evicts the oldest.
const CAPACITY: usize = 128;
const MESSAGE_BYTES: usize = 400;

static LOCK: LwLock = LwLock::new(c"orochi_read_failures");

/// `T` says what to retry, and must not contain pointers.
#[derive(Clone, Copy)]
pub struct ReadFailure<T> {
    database: Oid,
    pub relation: Oid,
    pub target: T,
    message: [u8; MESSAGE_BYTES],
}

impl<T> ReadFailure<T> {
    pub fn message(&self) -> String {
        CStr::from_bytes_until_nul(&self.message).unwrap_or_default().to_string_lossy().into_owned()
    }

    fn is_of(&self, relation: Oid) -> bool {
        self.relation == relation && self.database == database::current()
    }
}

/// Oldest first, with gaps.
struct Entries<T>(UnsafeCell<[Option<ReadFailure<T>>; CAPACITY]>);

// SAFETY: the entries are accessed only under `LOCK`.
unsafe impl<T: Copy> Sync for Entries<T> {}

impl<T: Copy> Default for Entries<T> {
    fn default() -> Self {
        Self(UnsafeCell::new([None; CAPACITY]))
    }
}

/// The failures of one kind of relation. Without a preloaded library there are none.
pub struct ReadFailures<T: Copy + 'static>(Area<Entries<T>>);

/// Once, in `_PG_init`.
pub(super) fn register_lock() {
    shmem::register(&LOCK);
}

impl<T: Copy> ReadFailures<T> {
    pub const fn new(name: &'static CStr) -> Self {
        Self(Area::new(name))
    }

    /// Once, in `_PG_init`.
    pub fn register(&'static self) {
        shmem::register(&self.0);
    }

    fn locked<R: Default>(&self, body: impl FnOnce(&mut [Option<ReadFailure<T>>; CAPACITY]) -> R) -> R {
        let _lock = LOCK.exclusive();
        // SAFETY: the exclusive lock makes this the only reference in any process.
        self.0.get().map(|entries| body(unsafe { &mut *entries.0.get() })).unwrap_or_default()
    }

    /// Replaces the relation's entry, and makes it the newest.
    pub fn record(&self, relation: Oid, target: T, text: &str) {
        let (mut message, len) = ([0; MESSAGE_BYTES], text.floor_char_boundary(MESSAGE_BYTES - 1));
        message[..len].copy_from_slice(&text.as_bytes()[..len]);
        self.locked(|entries| {
            let own = entries.iter().position(|entry| entry.as_ref().is_some_and(|entry| entry.is_of(relation)));
            let replaced = own.or_else(|| entries.iter().rposition(Option::is_none)).unwrap_or(0);
            entries[replaced] = Some(ReadFailure { database: database::current(), relation, target, message });
            entries[replaced..].rotate_left(1);
        });
    }

    pub fn clear(&self, relation: Oid) {
        self.clear_if(relation, |_| true);
    }

    pub fn clear_if(&self, relation: Oid, is_repaired: impl Fn(&T) -> bool) {
        self.locked(|entries| {
            for entry in entries {
                entry.take_if(|entry| entry.is_of(relation) && is_repaired(&entry.target));
            }
        });
    }

    /// Those of this database, oldest first.
    pub fn list(&self) -> Vec<ReadFailure<T>> {
        self.locked(|entries| {
            entries.iter().flatten().filter(|entry| entry.database == database::current()).copied().collect()
        })
    }
}
