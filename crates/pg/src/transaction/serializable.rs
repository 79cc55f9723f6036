//! The registration of a serializable transaction with PostgreSQL's conflict detection.

use super::query_snapshot::with_current;
use super::state;
use crate::ffi::externs::guarded;
use crate::pg_sys;

guarded! {
    /// Ends the registration (storage/predicate.h).
    fn ReleasePredicateLocks(is_commit: bool, is_read_only_safe: bool);
    /// Takes a snapshot and registers the transaction (storage/predicate.h).
    fn GetSerializableTransactionSnapshot(snapshot: pg_sys::Snapshot) -> pg_sys::Snapshot;
}

// PRIVATE: [session] Registers a serializable transaction again.
// Check: `ReleasePredicateLocks`, `GetSerializableTransactionSnapshot`.
/// Registers a transaction that has read nothing again, as one that may write. Its snapshot must then be advanced at least to the present.
pub fn register_as_writer() {
    assert!(state::is_serializable() && !state::in_parallel_mode());
    // SAFETY: the first call leaves the transaction unregistered, as the second requires. That one refills a static snapshot, just as
    // `GetSnapshotData` would. If it fails, the abort resets the access mode.
    with_current(|scratch| unsafe {
        ReleasePredicateLocks(false, false);
        let is_read_only = (&raw mut pg_sys::XactReadOnly).replace(false);
        GetSerializableTransactionSnapshot(scratch);
        pg_sys::XactReadOnly = is_read_only;
    });
}
