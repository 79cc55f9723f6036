//! Timestamp differences, and arithmetic and comparisons with intervals.

use super::clock::{Clock, DAY, ZoneSource, midnight, ordinary, with_clock};
use super::{Arguments, Kernel, kernel};
use crate::execution::expression::datums::owned_bytes;
use crate::pg::pg_sys;
use crate::pg::types::calendar::{date, first_of_month};
use orochi_encoding::Physical;
use orochi_kernels::batch::{Comparison, Values, double};

/// Each field is limited to several thousand years, so that sums cannot overflow. That also excludes infinity.
#[derive(Clone, Copy)]
pub struct Interval {
    pub time: i64,
    pub days: i64,
    pub months: i64,
}

impl Interval {
    #[inline(always)]
    fn new(time: i64, days: i64, months: i64) -> Option<Self> {
        (time.unsigned_abs() >> 58 | days.unsigned_abs() >> 22 | months.unsigned_abs() >> 17 == 0).then_some(Self {
            time,
            days,
            months,
        })
    }

    #[inline(always)]
    pub fn read(image: &[u8]) -> Option<Self> {
        let (time, rest) = (i64::from_le_bytes(*image.first_chunk()?), i64::from_le_bytes(*image.last_chunk()?));
        Self::new(time, (rest as i32).into(), rest >> 32)
    }

    /// The value by which intervals are ordered.
    #[inline(always)]
    fn span(self) -> i64 {
        (self.months * 30 + self.days) * DAY + self.time
    }
}

fn map_intervals(arguments: &Arguments<'_>, mut compute: impl FnMut(usize) -> Option<Interval>) -> Option<Values> {
    let images = arguments
        .map(|row| compute(row).map(|Interval { time, days, months }| [time, months << 32 | i64::from(days as u32)]));
    let starts: Vec<u32> = (0..images.len() as u32).map(|row| row * 16).collect();
    owned_bytes(bytemuck::cast_slice(&images), &starts, Physical::Fixed { len: 16 }).ok().map(Values::Bytes)
}

pub fn of_function(function: u32) -> Option<Kernel> {
    match function {
        pg_sys::F_TIMESTAMP_MI | pg_sys::F_TIMESTAMPTZ_MI => kernel(|arguments| {
            let (left, right) = (arguments.words(0)?, arguments.words(1)?);
            map_intervals(arguments, |row| {
                let difference = ordinary(left.get(row))? - ordinary(right.get(row))?;
                Some(Interval { time: difference % DAY, days: difference / DAY, months: 0 })
            })
        }),
        pg_sys::F_AGE_TIMESTAMP_TIMESTAMP => with_clock(ZoneSource::None, age),
        pg_sys::F_AGE_TIMESTAMPTZ_TIMESTAMPTZ => with_clock(ZoneSource::Session, age),
        pg_sys::F_TIMESTAMP_PL_INTERVAL => shift(ZoneSource::None, 1, false),
        pg_sys::F_TIMESTAMP_MI_INTERVAL => shift(ZoneSource::None, -1, false),
        pg_sys::F_TIMESTAMPTZ_PL_INTERVAL => shift(ZoneSource::Session, 1, false),
        pg_sys::F_TIMESTAMPTZ_MI_INTERVAL => shift(ZoneSource::Session, -1, false),
        pg_sys::F_DATE_PL_INTERVAL => shift(ZoneSource::None, 1, true),
        pg_sys::F_DATE_MI_INTERVAL => shift(ZoneSource::None, -1, true),
        pg_sys::F_INTERVAL_MUL => multiply(0),
        pg_sys::F_MUL_D_INTERVAL => multiply(1),
        _ => None,
    }
}

pub fn compare(comparison: Comparison) -> Option<Kernel> {
    kernel(move |arguments| {
        let (left, right) = (arguments.strings(0)?, arguments.strings(1)?);
        let span = |image| Interval::read(image).map(Interval::span);
        arguments.map_truth(|row| Some(comparison.holds(span(left.get(row))?.cmp(&span(right.get(row))?))))
    })
}

#[inline(always)]
pub fn days_in_month(year: i64, month: i64) -> i64 {
    first_of_month(year, month + 1) - first_of_month(year, month)
}

fn shift(zone: ZoneSource, sign: i64, is_date: bool) -> Option<Kernel> {
    with_clock(zone, move |arguments, clock| {
        let (starts, intervals) = (arguments.words(0)?, arguments.strings(1)?);
        arguments.map_words(|row| {
            let Interval { time, days, months } = Interval::read(intervals.get(row))?;
            let mut moment = if is_date { midnight(starts.get(row))? } else { ordinary(starts.get(row))? };
            if months != 0 {
                let local = clock.local(moment)?;
                let (year, month, day) = date(local.div_euclid(DAY));
                let month = month + sign * months;
                let day = first_of_month(year, month) + day.min(days_in_month(year, month)) - 1;
                moment = clock.utc(day * DAY + local.rem_euclid(DAY))?;
            }
            if days != 0 {
                let local = clock.local(moment)?;
                moment = clock.utc(local + sign * days * DAY)?;
            }
            ordinary(moment + sign * time)
        })
    })
}

/// By whole numbers, which leave no fractions to carry between fields. `interval` is the index of that argument.
fn multiply(interval: usize) -> Option<Kernel> {
    kernel(move |arguments| {
        let (intervals, factors) = (arguments.strings(interval)?, arguments.words(1 - interval)?);
        map_intervals(arguments, |row| {
            let (Interval { time, days, months }, float) =
                (Interval::read(intervals.get(row))?, double(factors.get(row)));
            let factor = Some(float as i64).filter(|factor| *factor as f64 == float)?;
            Interval::new((time as f64 * float) as i64, days.checked_mul(factor)?, months.checked_mul(factor)?)
        })
    })
}

/// Subtracts local times field by field, and borrows days from the earlier time's month.
fn age(arguments: &Arguments<'_>, clock: &mut Clock) -> Option<Values> {
    let (left, right) = (arguments.words(0)?, arguments.words(1)?);
    map_intervals(arguments, |row| {
        let (left, right) = (left.get(row), right.get(row));
        let (early, late) = (clock.local(left.min(right))?, clock.local(left.max(right))?);
        let (from, to) = (date(early.div_euclid(DAY)), date(late.div_euclid(DAY)));
        let time = late.rem_euclid(DAY) - early.rem_euclid(DAY);
        let days = to.2 - from.2 - i64::from(time < 0);
        let months = (to.0 - from.0) * 12 + to.1 - from.1 - i64::from(days < 0);
        let days = if days < 0 { days + days_in_month(from.0, from.1) } else { days };
        let sign = if left < right { -1 } else { 1 };
        Interval::new(sign * time.rem_euclid(DAY), sign * days, sign * months)
    })
}
