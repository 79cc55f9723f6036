//! Mergeable summaries of time series: time-weighted averages, counters, moments and candlesticks. Also LTTB downsampling.
//!
//! [`state`] builds a [`Summary`] from rows in any order. The fields of the summaries are stored in declaration order (docs/format.md).

pub mod candlestick;
pub mod counter;
pub mod point;
pub mod state;
pub mod statistics;
mod summary;
#[cfg(test)]
mod tests;
pub mod time_weight;
pub mod timevector;

pub use summary::{Summary, validate};

const FORMAT_VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Malformed(&'static str),
    #[error("unrecognized {option} \"{given}\"")]
    UnknownOption { option: &'static str, given: String, valid: &'static str },
    #[error("{0} must be the same for all inputs")]
    Mismatch(&'static str),
    #[error("the times of a time series must be finite")]
    InfiniteTime,
    #[error("cannot roll up summaries that overlap in time")]
    Overlap { end: i64, start: i64 },
    #[error("counter summary has a point outside its bounds")]
    OutOfBounds { time: i64 },
    #[error("cannot extrapolate a counter summary without finite bounds")]
    Unbounded,
    #[error("cannot interpolate: {what}")]
    Misplaced { what: &'static str, time: i64 },
}

impl Error {
    fn unknown(option: &'static str, given: &str, valid: &'static str) -> Self {
        Self::UnknownOption { option, given: given.chars().take(64).collect(), valid }
    }

    fn unknown_accessor(name: &str) -> Self {
        Self::unknown("accessor", name, "the names of the summary's accessor functions")
    }
}

pub type Result<T> = std::result::Result<T, Error>;

/// `None` for a division by zero.
fn divide(dividend: f64, divisor: f64) -> Option<f64> {
    (divisor != 0.0).then(|| dividend / divisor)
}
