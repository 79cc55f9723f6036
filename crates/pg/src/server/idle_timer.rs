//! Gives control to an idle session, for which PostgreSQL has no hook.

use crate::ffi::headers;
use crate::pg_sys;
use std::ffi::c_int;
use std::sync::OnceLock;
use std::time::Duration;

// utils/timeout.h and storage/sinval.h. They raise no ERROR.
unsafe extern "C-unwind" {
    fn RegisterTimeout(id: c_int, handler: Option<unsafe extern "C-unwind" fn()>) -> c_int;
    fn enable_timeout_after(id: c_int, milliseconds: c_int);
    fn get_timeout_active(id: c_int) -> bool;
    fn HandleCatchupInterrupt();
}

static TIMEOUT_ID: OnceLock<c_int> = OnceLock::new();

// PRIVATE: [session] Raises a catchup interrupt from a timeout, to make this session run a transaction when it is idle.
// Check: `HandleCatchupInterrupt`, `ProcessCatchupInterrupt`.
/// Makes this session run an empty transaction, and so its transaction callbacks, if it is idle after the delay.
///
/// Does nothing if a timer is already running, or if the process has no client.
pub fn run_empty_transaction_after(delay: Duration) {
    // SAFETY: a client's backend has initialized its timeouts, and the handler is written for signal handlers.
    unsafe {
        if pg_sys::MyBackendType != pg_sys::BackendType::B_BACKEND {
            return;
        }
        let register = || RegisterTimeout(headers::TimeoutId::USER_TIMEOUT as c_int, Some(HandleCatchupInterrupt));
        let timeout = *TIMEOUT_ID.get_or_init(register);
        if !get_timeout_active(timeout) {
            enable_timeout_after(timeout, c_int::try_from(delay.as_millis() + 1).unwrap_or(c_int::MAX));
        }
    }
}
