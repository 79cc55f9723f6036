//! Entry points and typed arguments. All functions share one error guard, which compiles much faster than a `#[pg_extern]` for each.

use super::errors::CallError;
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::Datum;
use crate::pg::types::containers::{RangeBound, RangeParts};
use crate::pg::types::varlena;
use orochi_summaries::point::{Bounds, Point};
use orochi_summaries::{Result, Summary};
use std::borrow::Cow;

/// `None` is NULL.
pub type Returned = std::result::Result<Option<Datum>, CallError>;

/// A running call of a function that this folder's SQL files declare. Each function reads its arguments as the types declared there,
/// which only a superuser can change. The getters return `None` for a NULL or absent argument.
pub struct Call(Frame);

/// Exports each `fn(&Call) -> Returned` as the C function `orochi_NAME`.
macro_rules! export {
    ($($name:ident),*) => {$(
        $crate::pg::fmgr::export::export_function!(concat!("orochi_", stringify!($name)), |frame| {
            // SAFETY: the function manager calls the exported symbol directly.
            unsafe { $crate::summaries::call::run(frame, $name) }
        });
    )*};
}
pub(super) use export;

/// # Safety
/// PostgreSQL must be the direct caller of the entry point that passes its frame.
pub unsafe fn run(frame: Frame, body: fn(&Call) -> Returned) -> Datum {
    // SAFETY: no Rust frame between PostgreSQL and the guard has anything to drop, and the callee sets the null flag.
    unsafe {
        let result = pgrx::pgrx_extern_c_guard(|| body(&Call(frame)).unwrap_or_else(|error| error.0.raise()));
        (*frame.raw()).isnull = result.is_none();
        result.unwrap_or(Datum::from(0))
    }
}

impl Call {
    pub fn frame(&self) -> Frame {
        self.0
    }

    pub fn datum(&self, number: usize) -> Option<Datum> {
        self.0.value(number)
    }

    pub fn float(&self, number: usize) -> Option<f64> {
        self.datum(number).map(|datum| f64::from_bits(datum.value() as u64))
    }

    pub fn time(&self, number: usize) -> Option<i64> {
        self.datum(number).map(|datum| datum.value() as i64)
    }

    pub fn point(&self, time: usize, value: usize) -> Result<Option<Point>> {
        self.time(time).zip(self.float(value)).map(|(time, value)| Point::new(time, value)).transpose()
    }

    pub fn bytes(&self, number: usize) -> Option<&[u8]> {
        // SAFETY: the argument is declared as a varlena type, and a detoasted copy outlives the call.
        self.datum(number).map(|datum| unsafe { varlena::bytes(datum) })
    }

    /// For ASCII keywords.
    pub fn text(&self, number: usize) -> Option<Cow<'_, str>> {
        self.bytes(number).map(String::from_utf8_lossy)
    }

    pub fn summary(&self, number: usize) -> Result<Option<Summary>> {
        self.bytes(number).map(Summary::decode).transpose()
    }

    pub fn bounds(&self, number: usize) -> Option<Bounds> {
        // SAFETY: the argument is declared as tstzrange.
        let Some([lower, upper]) = unsafe { RangeParts::of(self.datum(number)?) }.bounds else {
            return Some(Bounds { start: i64::MAX, end: i64::MIN });
        };
        let time =
            |bound: RangeBound, is_after: bool| Some((bound.value?.value() as i64).saturating_add(is_after.into()));
        Some(Bounds {
            start: time(lower, !lower.is_inclusive).unwrap_or(i64::MIN),
            end: time(upper, upper.is_inclusive).unwrap_or(i64::MAX),
        })
    }
}
