//! Entry points and typed arguments. All functions share one error guard, which compiles much faster than a `#[pg_extern]` for each.

use super::errors::CallError;
use crate::pg::fmgr::frame::Frame;
use crate::pg::pg_sys::{self, Datum, FunctionCallInfo};
use crate::pg::types::varlena;
use orochi_summaries::point::{Bounds, Point};
use orochi_summaries::{Result, Summary};
use std::borrow::Cow;

/// `None` is NULL.
pub type Returned = std::result::Result<Option<Datum>, CallError>;

/// A running call of a function that this folder's SQL files declare. Each function reads its arguments as the types declared there,
/// which only a superuser can change. The getters return `None` for a NULL or absent argument.
pub struct Call(FunctionCallInfo);

/// Exports each `fn(&Call) -> Returned` as the C function `orochi_NAME`.
macro_rules! export {
    ($($name:ident),*) => {$(
        const _: () = {
            use $crate::pg::pg_sys::{Datum, FunctionCallInfo, Pg_finfo_record};

            #[unsafe(export_name = concat!("pg_finfo_orochi_", stringify!($name)))]
            extern "C" fn convention() -> &'static Pg_finfo_record {
                &Pg_finfo_record { api_version: 1 }
            }

            #[unsafe(export_name = concat!("orochi_", stringify!($name)))]
            unsafe extern "C-unwind" fn entry(info: FunctionCallInfo) -> Datum {
                // SAFETY: only the function manager calls this symbol.
                unsafe { $crate::summaries::call::run(info, $name) }
            }
        };
    )*};
}
pub(super) use export;

/// # Safety
/// PostgreSQL must be the direct caller of the entry point that passes its frame.
pub unsafe fn run(info: FunctionCallInfo, body: fn(&Call) -> Returned) -> Datum {
    // SAFETY: no Rust frame between PostgreSQL and the guard has anything to drop, and the callee sets the null flag.
    unsafe {
        let result = pgrx::pgrx_extern_c_guard(|| body(&Call(info)).unwrap_or_else(|error| error.0.raise()));
        (*info).isnull = result.is_none();
        result.unwrap_or(Datum::from(0))
    }
}

impl Call {
    pub fn raw(&self) -> FunctionCallInfo {
        self.0
    }

    pub fn datum(&self, number: usize) -> Option<Datum> {
        // SAFETY: `run` lends the frame for the duration of the call.
        unsafe { Frame::new(self.0) }.value(number)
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
        let (mut lower, mut upper, mut is_empty) =
            (pg_sys::RangeBound::default(), pg_sys::RangeBound::default(), false);
        // SAFETY: the argument is declared as tstzrange, whose bounds are passed by value.
        unsafe {
            let range = pg_sys::pg_detoast_datum(self.datum(number)?.cast_mut_ptr());
            let entry = pg_sys::lookup_type_cache(pg_sys::TSTZRANGEOID, pg_sys::TYPECACHE_RANGE_INFO as i32);
            pg_sys::range_deserialize(entry, range.cast(), &mut lower, &mut upper, &mut is_empty);
        }
        if is_empty {
            return Some(Bounds { start: i64::MAX, end: i64::MIN });
        }
        let time = |bound: pg_sys::RangeBound| {
            (!bound.infinite)
                .then(|| (bound.val.value() as i64).saturating_add((bound.lower != bound.inclusive).into()))
        };
        Some(Bounds { start: time(lower).unwrap_or(i64::MIN), end: time(upper).unwrap_or(i64::MAX) })
    }
}
