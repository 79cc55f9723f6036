//! The characteristics of the current transaction.

use crate::pg_sys;
use std::ffi::CStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    ReadUncommitted,
    ReadCommitted,
    RepeatableRead,
    Serializable,
}

#[inline]
pub fn isolation() -> Isolation {
    // SAFETY: only the main thread uses the variable.
    match unsafe { pg_sys::XactIsoLevel } as u32 {
        pg_sys::XACT_READ_UNCOMMITTED => Isolation::ReadUncommitted,
        pg_sys::XACT_READ_COMMITTED => Isolation::ReadCommitted,
        pg_sys::XACT_REPEATABLE_READ => Isolation::RepeatableRead,
        _ => Isolation::Serializable,
    }
}

#[inline]
pub fn is_serializable() -> bool {
    isolation() == Isolation::Serializable
}

/// Whether all statements share one snapshot: `IsolationUsesXactSnapshot()`.
#[inline]
pub fn uses_transaction_snapshot() -> bool {
    isolation() >= Isolation::RepeatableRead
}

#[inline]
pub fn is_read_only() -> bool {
    // SAFETY: only the main thread uses the variable.
    unsafe { pg_sys::XactReadOnly }
}

// PRIVATE: [session] Sets `XactReadOnly` without its setting's record.
// Check: `check_transaction_read_only`; `CommitSubTransaction` and `AbortSubTransaction` restore it.
/// Lasts until the current subtransaction or transaction ends.
pub fn set_read_only() {
    // SAFETY: only the main thread uses the variable, and a transaction may become read-only at any time.
    unsafe { pg_sys::XactReadOnly = true };
}

pub fn is_deferrable() -> bool {
    // SAFETY: only the main thread uses the variable.
    unsafe { pg_sys::XactDeferrable }
}

/// Whether an explicit or implicit transaction block is open.
#[inline]
pub fn is_block() -> bool {
    // SAFETY: reads the current transaction state, which always exists.
    unsafe { pg_sys::IsTransactionBlock() }
}

/// Whether [`prevent_in_block`] would raise an error.
pub fn is_in_block(is_top_level: bool) -> bool {
    // SAFETY: reads the current transaction state, which always exists.
    unsafe { pg_sys::IsInTransactionBlock(is_top_level) }
}

/// Raises an error in a transaction block, a subtransaction or a function.
pub fn prevent_in_block(is_top_level: bool, command: &CStr) {
    // SAFETY: `command` is terminated, and is only used for the message.
    unsafe { pg_sys::PreventInTransactionBlock(is_top_level, command.as_ptr()) }
}

#[inline]
pub fn in_parallel_mode() -> bool {
    // SAFETY: reads the current transaction state, which always exists.
    unsafe { pg_sys::IsInParallelMode() }
}

/// `transaction_timestamp()`.
pub fn start_time() -> i64 {
    // SAFETY: reads a variable of this process.
    unsafe { pg_sys::GetCurrentTransactionStartTimestamp() }
}

pub fn has_exported_snapshots() -> bool {
    // SAFETY: reads a variable of this process.
    unsafe { pg_sys::XactHasExportedSnapshots() }
}

/// BEGIN: the implicit transaction of the extended protocol then outlasts the next Sync.
pub fn begin_block() {
    // SAFETY: the function checks the state of the transaction, and raises an error in an unsuitable one.
    unsafe { pg_sys::BeginTransactionBlock() }
}

/// Whether the transaction has an ID. Raises nothing.
#[inline]
pub fn has_written() -> bool {
    super::ids::Xid::top_if_assigned().is_some()
}
