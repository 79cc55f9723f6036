//! Vectorized `date_bin`.

use orochi_kernels::batch::{Column, Operand, bounds, multiples_below};
use std::rc::Rc;

use crate::pg::pg_sys::{self, Oid};

/// Microseconds of a day, as `interval` counts it.
const DAY: i64 = 86_400_000_000;
/// Timestamps below it are finite, and far from what a bigint holds.
const MAX_MAGNITUDE: i64 = 1 << 62;
/// How far apart the first result and the last argument may be.
const SPAN: u64 = 1 << 51;

/// Whether a function is date_bin.
pub fn is_date_bin(function: Oid) -> bool {
    let functions =
        [pg_sys::F_DATE_BIN_INTERVAL_TIMESTAMP_TIMESTAMP, pg_sys::F_DATE_BIN_INTERVAL_TIMESTAMPTZ_TIMESTAMPTZ];
    functions.contains(&function.to_u32())
}

/// `date_bin` for all rows. `None` leaves it to PostgreSQL: for errors, infinities, and timestamps before the origin, on which releases
/// differ.
pub fn date_bin(values: &[Rc<Column>]) -> Option<Vec<i64>> {
    let [stride, moment, origin] = values else { return None };
    let (stride, Operand::Each(moments), Operand::Same(origin)) =
        (stride.bytes().filter(|_| stride.same)?, moment.words()?, origin.words()?)
    else {
        return None;
    };
    let length = length(stride.value(stride.entry(0)))?;
    let (low, high) = bounds(moments);
    let usual = origin <= low && low <= high && high < MAX_MAGNITUDE && origin > -MAX_MAGNITUDE;
    let first = usual.then(|| low - (low - origin) % length)?;
    (high.abs_diff(first) < SPAN).then(|| multiples_below(moments, first, length))
}

/// Microseconds of an interval that has no months; `None` if it is not positive.
pub fn length(interval: &[u8]) -> Option<i64> {
    let (time, rest) = interval.split_first_chunk()?;
    let (days, rest) = rest.split_first_chunk()?;
    let (days, months) = (i32::from_ne_bytes(*days), i32::from_ne_bytes(*rest.first_chunk()?));
    let length = i64::from(days).checked_mul(DAY)?.checked_add(i64::from_ne_bytes(*time))?;
    (months == 0 && length > 0).then_some(length)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn intervals_have_a_length_without_months() {
        let interval = |time: i64, days: i32, months: i32| {
            [time.to_ne_bytes().as_slice(), &days.to_ne_bytes(), &months.to_ne_bytes()].concat()
        };
        assert_eq!(length(&interval(5, 1, 0)), Some(DAY + 5));
        assert_eq!(length(&interval(0, 0, 1)), None);
        assert_eq!(length(&interval(-DAY, 1, 0)), None);
        assert_eq!(length(&[0; 15]), None);
    }
}
