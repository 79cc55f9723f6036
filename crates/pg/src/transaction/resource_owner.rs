//! Resource owners, for files and snapshots that have to outlive a statement.

use super::snapshot::Snap;
use crate::pg_sys;

/// Invariant: its subtransaction has not ended while the handle is in use.
#[derive(Clone, Copy)]
pub struct ResourceOwner(pg_sys::ResourceOwner);

impl ResourceOwner {
    /// That of the current subtransaction or transaction.
    pub fn subtransaction() -> Self {
        // SAFETY: only the main thread writes the pointer.
        let owner = unsafe { pg_sys::CurTransactionResourceOwner };
        assert!(!owner.is_null(), "no transaction is open");
        Self(owner)
    }

    /// Makes it the owner of what `body` acquires.
    pub fn run<R>(self, body: impl FnOnce() -> R) -> R {
        // SAFETY: the handle's owner is live. After an ERROR the abort resets the variable.
        let previous = unsafe { (&raw mut pg_sys::CurrentResourceOwner).replace(self.0) };
        let result = body();
        // SAFETY: `previous` belongs to the caller's statement, which is still running.
        unsafe { pg_sys::CurrentResourceOwner = previous };
        result
    }

    /// Keeps a snapshot until it is released, or the subtransaction aborts.
    pub fn hold(self, snapshot: Snap) -> HeldSnapshot {
        // SAFETY: both handles are live, and PostgreSQL copies a static snapshot.
        HeldSnapshot(unsafe { Snap::new(pg_sys::RegisterSnapshotOnOwner(snapshot.raw(), self.0)) }, self)
    }
}

/// Dropping it leaves the registration to the abort.
pub struct HeldSnapshot(Snap, ResourceOwner);

impl HeldSnapshot {
    pub fn snap(&self) -> Snap {
        self.0
    }

    pub fn release(self) {
        // SAFETY: this value stands for one registration with this owner, and is consumed.
        unsafe { pg_sys::UnregisterSnapshotFromOwner(self.0.raw(), self.1.0) }
    }
}
