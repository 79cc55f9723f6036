//! Guards that keep a snapshot active or registered. After an error, transaction abort releases it.

use super::ids::{Cid, Xid};
use super::snapshot::Snap;
use crate::{pg_sys, unwinding};

/// An entry of the active snapshot stack, popped on drop. Guards must be dropped in reverse order, and before the transaction ends.
#[must_use]
pub struct ActiveSnapshot(());

impl ActiveSnapshot {
    #[inline]
    pub fn push(snapshot: Snap) -> Self {
        // SAFETY: the handle's snapshot is valid, and PostgreSQL copies a static one.
        unsafe { pg_sys::PushActiveSnapshot(snapshot.raw()) };
        Self(())
    }

    /// Pushes the snapshot that a new statement would get.
    pub fn transaction() -> Self {
        // SAFETY: the snapshot is pushed before another call can overwrite it.
        Self::push(unsafe { Snap::new(pg_sys::GetTransactionSnapshot()) })
    }

    /// Pushes a snapshot of this moment, at any isolation level.
    pub fn latest() -> Self {
        // SAFETY: the snapshot is pushed before another call can overwrite it.
        Self::push(unsafe { Snap::new(pg_sys::GetLatestSnapshot()) })
    }

    /// The top of the stack, valid until it is popped.
    #[inline]
    pub fn snap(&self) -> Snap {
        // SAFETY: the stack holds at least this guard's entry.
        unsafe { Snap::new(pg_sys::GetActiveSnapshot()) }
    }
}

impl Drop for ActiveSnapshot {
    #[inline]
    fn drop(&mut self) {
        if !unwinding() {
            // SAFETY: the stack holds at least this guard's entry.
            unsafe { pg_sys::PopActiveSnapshot() }
        }
    }
}

/// A snapshot that is registered with the current resource owner, which must be current again on drop.
pub struct RegisteredSnapshot(Snap);

impl RegisteredSnapshot {
    pub fn new(snapshot: Snap) -> Self {
        // SAFETY: the handle's snapshot is valid, and the result stays so until it is unregistered.
        Self(unsafe { Snap::new(pg_sys::RegisterSnapshot(snapshot.raw())) })
    }

    /// The snapshot that a new statement would get.
    pub fn transaction() -> Self {
        // SAFETY: the snapshot is registered before another call can overwrite it.
        Self::new(unsafe { Snap::new(pg_sys::GetTransactionSnapshot()) })
    }

    /// A snapshot of this moment, at any isolation level.
    pub fn latest() -> Self {
        // SAFETY: the snapshot is registered before another call can overwrite it.
        Self::new(unsafe { Snap::new(pg_sys::GetLatestSnapshot()) })
    }

    #[inline]
    pub fn snap(&self) -> Snap {
        self.0
    }
}

impl Drop for RegisteredSnapshot {
    fn drop(&mut self) {
        if !unwinding() {
            // SAFETY: `new` registered it, and only this guard unregisters it.
            unsafe { pg_sys::UnregisterSnapshot(self.0.raw()) }
        }
    }
}

impl Snap {
    /// The first command of this transaction whose changes it does not see.
    #[inline]
    pub fn command(self) -> Cid {
        // SAFETY: the handle's snapshot is valid.
        Cid(unsafe { (*self.raw()).curcid })
    }

    /// Whether an MVCC snapshot treats the transaction as still running.
    #[inline]
    pub fn is_concurrent(self, xid: Xid) -> bool {
        // SAFETY: the handle's snapshot is valid, and its arrays have the lengths that it states.
        unsafe { pg_sys::XidInMVCCSnapshot(xid.raw(), self.raw()) }
    }
}

/// Releases the catalog snapshot, so that it does not hold back this process's xmin.
pub fn invalidate_catalog_snapshot() {
    // SAFETY: catalog scans register their own copy, and the next one takes a new snapshot.
    unsafe { pg_sys::InvalidateCatalogSnapshot() }
}
