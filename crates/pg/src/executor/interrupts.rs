//! Interrupt checks in loops that run within a single error guard.

use crate::ffi::unguarded;
use crate::pg_sys;

/// # Safety
/// No frame up to the enclosing guard may own anything, because a cancellation jumps over them.
#[inline(always)]
pub unsafe fn check_unguarded() {
    // SAFETY: the flag is an integer that signal handlers set, and the jump skips no destructor.
    unsafe {
        if (&raw const pg_sys::InterruptPending).read_volatile() != 0 {
            unguarded::ProcessInterrupts();
        }
    }
}
