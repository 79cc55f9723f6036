//! Logical replication (docs/internals/replication.md).
//!
//! [`publication`] and [`subscription`] read their catalogs.

pub mod publication;
pub mod subscription;

use super::pg_sys::{self, RepOriginId};

/// `DoNotReplicateId`, which no replication origin can have.
pub const HIDDEN_ORIGIN: RepOriginId = RepOriginId::MAX;

/// Whether `wal_level` is `logical`. Raises nothing.
#[inline]
pub fn is_enabled() -> bool {
    // SAFETY: the setting is fixed at server start.
    unsafe { pg_sys::wal_level >= pg_sys::WalLevel::WAL_LEVEL_LOGICAL as i32 }
}

/// Whether the client has connected with `replication=database`. Raises nothing.
pub fn is_replication_connection() -> bool {
    // SAFETY: the flag is fixed at login.
    unsafe { pg_sys::am_db_walsender }
}

/// Whether this is within [`unpublished`].
#[inline]
pub fn is_suspended() -> bool {
    // SAFETY: only the main thread uses the variable.
    unsafe { pg_sys::replorigin_session_origin == HIDDEN_ORIGIN }
}

// PRIVATE: [wal] Sets `replorigin_session_origin` to `DoNotReplicateId`, to tag records that must not be decoded.
// Check: `XLogRecordAssemble`, `RecordTransactionCommit`.
/// Runs `body`, whose row changes are not decoded. It must not end the transaction.
pub fn unpublished<R>(body: impl FnOnce() -> R) -> R {
    struct Restore(RepOriginId);
    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: only the main thread uses the variable.
            unsafe { pg_sys::replorigin_session_origin = self.0 };
        }
    }
    // SAFETY: PostgreSQL copies this origin into WAL records, and tracks no progress for it.
    let _restore = Restore(unsafe { (&raw mut pg_sys::replorigin_session_origin).replace(HIDDEN_ORIGIN) });
    body()
}

/// Whether another extension applies replicated changes in this process, which it may do below the planner. Raises nothing.
#[inline]
pub fn is_foreign_apply_worker() -> bool {
    // SAFETY: reads variables of this process.
    unsafe {
        !pg_sys::MyBgworkerEntry.is_null()
            && ![0, HIDDEN_ORIGIN].contains(&{ pg_sys::replorigin_session_origin })
            && !super::ffi::unguarded::IsLogicalWorker()
    }
}
