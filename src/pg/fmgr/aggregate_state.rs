//! Rust values as aggregate transition states, allocated in the aggregate memory context and dropped with it.

use super::frame;
use crate::pg::pg_sys::{Datum, FunctionCallInfo};
use pgrx::PgMemoryContexts;

/// The state that a function of an aggregate was passed as an argument, if there is one.
///
/// # Safety
/// The call has such an argument, of type `internal`, whose values are made by [`keep`] with the same type.
pub unsafe fn get<'a, T>(info: FunctionCallInfo, number: usize) -> Option<&'a mut T> {
    // SAFETY: the caller's promise. Core hands a state to one function at a time.
    unsafe {
        let argument = frame::argument(info, number);
        if argument.isnull { None } else { argument.value.cast_mut_ptr::<T>().as_mut() }
    }
}

/// Gives a state to the memory of the groups, which drops it in the end.
///
/// # Safety
/// `info` must be the frame of a call.
pub unsafe fn keep<'a, T>(info: FunctionCallInfo, state: T) -> &'a mut T {
    // SAFETY: the caller's promise; the value stays where it is until the context is reset.
    unsafe { &mut *PgMemoryContexts::For(frame::aggregate_memory(info)).leak_and_drop_on_delete(state) }
}

/// What a function of an aggregate returns for a state.
pub fn datum<T>(state: &mut T) -> Datum {
    Datum::from(std::ptr::from_mut(state))
}
