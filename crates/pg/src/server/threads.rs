//! Process exit for multithreaded background workers.

use std::ffi::c_int;

use crate::pg_sys;

// PRIVATE: [session] Ends a threaded process from an exit callback, so that earlier `on_proc_exit` callbacks and
// library destructors do not run.
// Check: `proc_exit_prepare`; the callers of `on_proc_exit`.
/// Makes this process exit right after it has detached from shared memory, so that the destructors of libraries do not
/// race with its threads. Call it once, before the first thread starts.
pub fn skip_destructors_at_exit() {
    // SAFETY: the callback raises nothing.
    unsafe { pg_sys::on_proc_exit(Some(end), pg_sys::Datum::from(0)) };
}

#[pgrx::pg_guard]
extern "C-unwind" fn end(code: c_int, _argument: pg_sys::Datum) {
    // SAFETY: PostgreSQL has done all that it does at exit.
    unsafe { libc::_exit(code) }
}
