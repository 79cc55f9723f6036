//! Rust values as aggregate transition states, allocated in the aggregate memory context and dropped with it.

use super::frame;
use crate::pg::pg_sys::{Datum, FunctionCallInfo};
use pgrx::PgMemoryContexts;

/// The transition state passed to an aggregate's support function, unless it is NULL.
///
/// # Safety
/// The argument must exist, have type `internal`, and come from [`keep`] with the same `T`.
pub unsafe fn get<'a, T>(info: FunctionCallInfo, number: usize) -> Option<&'a mut T> {
    // SAFETY: a non-null datum points to a `T` in the aggregate context. PostgreSQL passes a state to one function at a time.
    unsafe {
        let argument = frame::argument(info, number);
        if argument.isnull { None } else { argument.value.cast_mut_ptr::<T>().as_mut() }
    }
}

/// Moves a state into the aggregate context, which drops it on reset.
///
/// # Safety
/// `info` must be the frame of a call.
pub unsafe fn keep<'a, T>(info: FunctionCallInfo, state: T) -> &'a mut T {
    // SAFETY: `info` is the running call's frame, and the value does not move until the context is reset.
    unsafe { &mut *PgMemoryContexts::For(frame::aggregate_memory(info)).leak_and_drop_on_delete(state) }
}

/// A state as the result of a support function.
pub fn datum<T>(state: &mut T) -> Datum {
    Datum::from(std::ptr::from_mut(state))
}
