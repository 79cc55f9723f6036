//! The state of WAL replay on a standby.

use super::replication::Lsn;
use crate::pg_sys::{self, RecoveryPauseState, TimeLineID};
use std::ptr::null_mut;

pub fn segment_size() -> u64 {
    // SAFETY: set from the control file before any child process starts.
    unsafe { pg_sys::wal_segment_size }.unsigned_abs().into()
}

/// The end of the last replayed record.
pub fn replayed() -> (TimeLineID, Lsn) {
    let mut timeline = 0;
    // SAFETY: reads shared memory under its spinlock, into a local variable.
    let lsn = unsafe { pg_sys::GetXLogReplayRecPtr(&raw mut timeline) };
    (timeline, lsn)
}

/// The end of flushed WAL; `None` during recovery.
pub fn flushed() -> Option<(TimeLineID, Lsn)> {
    let mut timeline = 0;
    // SAFETY: recovery has ended, as the function requires, and it writes to a local variable.
    let lsn = (!super::in_recovery()).then(|| unsafe { pg_sys::GetFlushRecPtr(&raw mut timeline) })?;
    Some((timeline, lsn))
}

/// The WAL that the receiver flushed last, which is empty until it has streamed from this timeline. `None` until
/// replay has exhausted the local WAL and requested streaming.
pub fn last_received() -> Option<(TimeLineID, std::ops::Range<Lsn>)> {
    let (mut start, mut timeline) = (0, 0);
    // SAFETY: reads shared memory under its spinlock, into local variables.
    let end = unsafe { pg_sys::GetWalRcvFlushRecPtr(&raw mut start, &raw mut timeline) };
    (end != 0).then_some((timeline, start..end))
}

pub fn has_target() -> bool {
    // SAFETY: a variable of this process, which is fixed while the server runs.
    unsafe { pg_sys::recoveryTarget != pg_sys::RecoveryTargetType::RECOVERY_TARGET_UNSET }
}

pub fn has_apply_delay() -> bool {
    // SAFETY: only the main thread writes the setting.
    unsafe { pg_sys::recovery_min_apply_delay > 0 }
}

pub fn is_paused() -> bool {
    // SAFETY: reads shared memory under its spinlock.
    unsafe { pg_sys::GetRecoveryPauseState() == RecoveryPauseState::RECOVERY_PAUSED }
}

// PRIVATE: [wal] Takes a recovery pause in the middle of a record for one that a setting has caused.
// Check: `RecoveryRequiresIntParameter`, the callers of `recoveryPausesHere`.
/// Whether a setting is lower than the primary's, so that resuming would shut the server down. No other pause occurs
/// in the middle of a record.
pub fn is_paused_for_settings() -> bool {
    is_paused() && is_applying() && is_paused()
}

/// Whether replay is in the middle of a record.
pub fn is_applying() -> bool {
    // SAFETY: reads shared memory under its spinlock; the timeline is optional.
    let current = unsafe { pg_sys::GetCurrentReplayRecPtr(null_mut()) };
    current != replayed().1
}

pub fn is_promotion_triggered() -> bool {
    // SAFETY: reads shared memory under its spinlock.
    unsafe { pg_sys::PromoteIsTriggered() }
}

pub fn resume() {
    // SAFETY: as `pg_wal_replay_resume()`, which any process with a PGPROC may call.
    unsafe { pg_sys::SetRecoveryPause(false) }
}

/// Ends the startup process's wait for `wal_retrieve_retry_interval`.
pub fn wake() {
    // SAFETY: sets a shared latch, which need not have an owner.
    unsafe { pg_sys::WakeupRecovery() }
}
