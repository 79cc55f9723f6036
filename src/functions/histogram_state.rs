//! An `int[]` transition state that is updated in place.
//!
//! Users can pass arbitrary arrays to the support functions, directly or through their own aggregates, so every array
//! is validated.

use crate::pg::catalog::BuiltinType;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame;
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::Datum;
use crate::pg::types::array::FlatArray;
use pgrx::IntoDatum;
use pgrx::array::RawArray;
use std::ptr::NonNull;

/// The elements of a one-dimensional integer array without NULLs.
///
/// # Safety
/// The datum must be an array that is not accessed elsewhere while the slice is used.
unsafe fn counts<'a>(datum: Datum) -> Result<(Datum, &'a mut [i32]), OrochiError> {
    // SAFETY: the datum is an array, whose elements are read only after its type, dimensions and lack of NULLs have been checked.
    unsafe {
        let array = NonNull::new(FlatArray::from_datum(datum).raw());
        let known = array.filter(|array| {
            let array = array.as_ref();
            array.ndim == 1 && array.dataoffset == 0 && array.elemtype == BuiltinType::Int4.oid()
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
pub unsafe fn update(frame: Frame, len: usize, change: impl FnOnce(&mut [i32])) -> Datum {
    // SAFETY: the first argument is an `int[]`. `aggregate_context` has checked that this is an aggregate call, which
    // may modify its state in place.
    unsafe {
        let (memory, state) = (frame.aggregate_context(), frame::argument(frame.raw(), 0));
        let datum = if state.isnull {
            memory.run(|| vec![0i32; len].into_datum()).unwrap_or(Datum::null())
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
pub unsafe fn argument(frame: Frame, number: usize) -> Option<Vec<i32>> {
    // SAFETY: the argument exists and is an `int[]`, whose elements are copied at once.
    unsafe {
        let argument = frame::argument(frame.raw(), number);
        (!argument.isnull).then(|| counts(argument.value).or_raise().1.to_vec())
    }
}
