//! SQLSTATEs, details and hints for the errors of [`orochi_summaries`].

use crate::approx::invalid_value;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use orochi_sketches::bytes::Malformed;
use orochi_summaries::Error;
use pgrx::PgSqlErrorCode::*;
use std::ffi::CStr;

fn timestamp(time: i64) -> String {
    // SAFETY: the function accepts any value, and returns a terminated static buffer, which is copied at once.
    unsafe { CStr::from_ptr(pg_sys::timestamptz_to_str(time)) }.to_string_lossy().into_owned()
}

/// Lets `?` accept both kinds of error. A conversion into [`OrochiError`] itself would break type inference elsewhere.
pub struct CallError(pub OrochiError);

impl From<OrochiError> for CallError {
    fn from(error: OrochiError) -> Self {
        Self(error)
    }
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        Self(describe(error))
    }
}

pub fn describe(error: Error) -> OrochiError {
    let what = error.to_string();
    let (sqlstate, detail, hint) = match error {
        Error::Malformed(cause) => return invalid_value("summary", Malformed(cause)),
        Error::UnknownOption { valid, .. } => {
            return OrochiError::InvalidOption { what, hint: format!("Valid values: {valid}.") };
        }
        Error::Mismatch(option) => {
            return OrochiError::InvalidOption { what, hint: format!("Use a constant {option}, or group by it.") };
        }
        Error::Unbounded => {
            return OrochiError::InvalidOption { what, hint: "Pass bounds to counter_agg() or with_bounds().".into() };
        }
        Error::InfiniteTime => (
            ERRCODE_DATETIME_FIELD_OVERFLOW,
            "A time is infinity or -infinity.".into(),
            "Filter the rows with isfinite().",
        ),
        Error::Overlap { end, start } => (
            ERRCODE_DATA_EXCEPTION,
            format!("One summary ends at {}, and the next starts at {}.", timestamp(end), timestamp(start)),
            "Group by the columns that identify a series, or aggregate the raw rows.",
        ),
        Error::OutOfBounds { time } => (
            ERRCODE_INVALID_PARAMETER_VALUE,
            format!("The point is at {}.", timestamp(time)),
            "Use the range of the summary's time bucket as its bounds.",
        ),
        Error::Misplaced { time, .. } => (
            ERRCODE_INVALID_PARAMETER_VALUE,
            format!("It has a point at {}.", timestamp(time)),
            "Pass the bucket's start and width, and its neighbors in the same series. \
                 Days and months are added in the session's time zone: for UTC days, use '24 hours'.",
        ),
    };
    OrochiError::OperationFailed { what, sqlstate, detail, hint: Some(hint) }
}
