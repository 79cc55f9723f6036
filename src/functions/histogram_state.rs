//! An `int[]` transition state that is updated in place.
//!
//! Users can pass arbitrary arrays to the support functions, directly or through their own aggregates, so every array
//! is validated.

use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo};
use pgrx::IntoDatum;
use pgrx::array::RawArray;
use std::ptr::NonNull;

/// The counts in an array: it has one dimension, and no NULL, which would take no room among them.
///
/// # Safety
/// The datum must be an array that is not NULL, and nobody else may use it meanwhile.
unsafe fn counts<'a>(datum: Datum) -> Result<(Datum, &'a mut [i32]), OrochiError> {
    // SAFETY: the caller's promise; the length is that of the only dimension, and each element has four bytes.
    unsafe {
        let array = NonNull::new(pg_sys::pg_detoast_datum(datum.cast_mut_ptr()).cast::<pg_sys::ArrayType>());
        let known = array.filter(|array| {
            let array = array.as_ref();
            array.ndim == 1 && array.dataoffset == 0 && array.elemtype == pg_sys::INT4OID
        });
        let Some(array) = known else {
            let hint = "The state must be a one-dimensional integer array without nulls.".into();
            return Err(OrochiError::InvalidOption { what: "invalid histogram state".into(), hint });
        };
        Ok((Datum::from(array.as_ptr()), RawArray::from_ptr(array).data::<i32>().as_mut()))
    }
}

/// Runs `change` on the counts that a transition function was passed as its first argument, or on `len` new ones, all 0; returns them.
///
/// # Safety
/// Must be called with the frame of a function whose first argument is an `int[]`.
pub unsafe fn update(info: FunctionCallInfo, len: usize, change: impl FnOnce(&mut [i32])) -> Datum {
    // SAFETY: the caller's promise. Core keeps the state in the memory of the groups, and lets transition functions change it there.
    unsafe {
        let (memory, state) = (frame::aggregate_memory(info), frame::argument(info, 0));
        let datum = if state.isnull {
            let old = pg_sys::MemoryContextSwitchTo(memory);
            let made = vec![0i32; len].into_datum();
            pg_sys::MemoryContextSwitchTo(old);
            made.unwrap_or(Datum::null())
        } else {
            state.value
        };
        let (datum, counts) = counts(datum).or_raise();
        change(counts);
        datum
    }
}

/// The counts that a function was passed as an argument.
///
/// # Safety
/// The argument must be an `int[]`.
pub unsafe fn argument(info: FunctionCallInfo, number: usize) -> Option<Vec<i32>> {
    // SAFETY: the caller's promise.
    unsafe {
        let argument = frame::argument(info, number);
        (!argument.isnull).then(|| counts(argument.value).or_raise().1.to_vec())
    }
}
