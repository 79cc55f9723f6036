//! Retries DDL whose locks on several tables or nodes can deadlock with readers.

use super::subtransaction;
use crate::server::{self, core_settings, process};
use pgrx::PgSqlErrorCode::{ERRCODE_LOCK_NOT_AVAILABLE, ERRCODE_T_R_DEADLOCK_DETECTED};
use std::ffi::CStr;
use std::time::Duration;

/// Shorter than deadlock detection takes, so that the DDL gives way before a reader fails.
const BRIEF_LOCK_TIMEOUT: &CStr = c"250ms";
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The sum of the two.
const ATTEMPT_MILLISECONDS: u128 = 300;
const MAX_BRIEF_ATTEMPTS: u128 = 12;

/// Runs `ddl` with brief lock waits, for no longer than `lock_timeout`. A last attempt then waits as usual.
pub fn yielding_to_readers<R>(mut ddl: impl FnMut() -> R) -> R {
    let attempts = match core_settings::lock_timeout().as_millis() {
        0 => MAX_BRIEF_ATTEMPTS,
        timeout => MAX_BRIEF_ATTEMPTS.min(timeout / ATTEMPT_MILLISECONDS),
    };
    for _ in 0..attempts {
        let brief = || server::with_setting(c"lock_timeout", Some(BRIEF_LOCK_TIMEOUT), &mut ddl);
        if let Ok(result) =
            subtransaction::catch_any(&[ERRCODE_LOCK_NOT_AVAILABLE, ERRCODE_T_R_DEADLOCK_DETECTED], brief)
        {
            return result;
        }
        process::wait(RETRY_DELAY);
    }
    ddl()
}
