//! Stack depth checks for functions that recurse over queries, plans and expressions.
//!
//! PostgreSQL's tree walkers check `max_stack_depth` themselves. A function that calls itself directly has to call [`check_depth`]:
//! a stack overflow ends every session of the server.

use crate::ffi::infallible;
use crate::pg_sys;

/// Whether the stack is deeper than `max_stack_depth`. For code that must not raise an error. Main thread only.
#[inline]
pub fn is_too_deep() -> bool {
    // SAFETY: compares the stack pointer with two variables of this process.
    unsafe { infallible::stack_is_too_deep() }
}

/// Raises 54001 if the stack is deeper than `max_stack_depth`.
#[inline]
pub fn check_depth() {
    if is_too_deep() {
        // SAFETY: takes no arguments, and pgrx's guard turns the ERROR into an unwind.
        unsafe { pg_sys::check_stack_depth() };
    }
}
