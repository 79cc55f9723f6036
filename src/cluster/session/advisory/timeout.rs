//! `lock_timeout` for a wait that has several steps, in several processes.

use crate::pg::error::OrochiError;
use crate::pg::server::{self, core_settings};
use pgrx::PgSqlErrorCode;
use std::ffi::CString;
use std::time::Instant;

/// The setting in milliseconds; 0 is no limit.
pub fn current() -> u32 {
    core_settings::lock_timeout().as_millis() as u32
}

/// What is left of it for a wait that began earlier.
pub fn remaining(since: Instant) -> Result<u32, OrochiError> {
    match current() {
        0 => Ok(0),
        limit => Some(u128::from(limit).saturating_sub(since.elapsed().as_millis()) as u32)
            .filter(|left| *left > 0)
            .ok_or_else(error),
    }
}

pub fn with<R>(milliseconds: u32, body: impl FnOnce() -> R) -> R {
    if milliseconds == current() {
        return body();
    }
    server::with_setting(c"lock_timeout", CString::new(milliseconds.to_string()).ok().as_deref(), body)
}

pub fn error() -> OrochiError {
    OrochiError::OperationFailed {
        what: "canceling statement due to lock timeout".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE,
        detail: "The statement was waiting for an advisory lock.".into(),
        hint: None,
    }
}
