//! `extract` and `date_part` of dates, timestamps and intervals.

use super::clock::{Clock, DAY, HOUR, MINUTE, SECOND, ZoneSource, midnight, ordinary, with_clock};
use super::intervals::Interval;
use super::timestamps::map_days;
use super::{Arguments, Kernel, kernel};
use crate::pg::pg_sys;
use crate::pg::types::POSTGRES_EPOCH_SECONDS;
use crate::pg::types::calendar::{date, first_of_month};
use orochi_encoding::Decimal;
use orochi_kernels::batch::{Decimals, Values, double_word, each};

#[derive(Clone, Copy, PartialEq)]
pub enum Field {
    Epoch,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    DayOfWeek,
    IsoDayOfWeek,
    DayOfYear,
    Week,
    Month,
    Quarter,
    Year,
    IsoYear,
    Decade,
}

impl Field {
    pub fn parse(name: &[u8]) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_slice() {
            b"epoch" => Self::Epoch,
            b"millisecond" | b"milliseconds" => Self::Millisecond,
            b"second" | b"seconds" => Self::Second,
            b"minute" | b"minutes" => Self::Minute,
            b"hour" | b"hours" => Self::Hour,
            b"day" | b"days" => Self::Day,
            b"dow" => Self::DayOfWeek,
            b"isodow" => Self::IsoDayOfWeek,
            b"doy" => Self::DayOfYear,
            b"week" | b"weeks" => Self::Week,
            b"month" | b"months" => Self::Month,
            b"quarter" => Self::Quarter,
            b"year" | b"years" => Self::Year,
            b"isoyear" => Self::IsoYear,
            b"decade" => Self::Decade,
            _ => return None,
        })
    }

    #[inline(always)]
    fn of_date(self, day: i64) -> Option<i64> {
        let since_monday = || (day + 5).rem_euclid(7);
        let since_new_year = |day| day - first_of_month(date(day).0, 1);
        // An ISO week belongs to the year of its Thursday.
        let thursday = || day - since_monday() + 3;
        Some(match self {
            Self::Epoch => day * (DAY / SECOND) + POSTGRES_EPOCH_SECONDS,
            Self::Day => date(day).2,
            Self::DayOfWeek => (day + 6).rem_euclid(7),
            Self::IsoDayOfWeek => since_monday() + 1,
            Self::DayOfYear => since_new_year(day) + 1,
            Self::Week => since_new_year(thursday()) / 7 + 1,
            Self::Month => date(day).1,
            Self::Quarter => (date(day).1 + 2) / 3,
            Self::Year => date(day).0,
            Self::IsoYear => date(thursday()).0,
            Self::Decade => date(day).0 / 10,
            Self::Millisecond | Self::Second | Self::Minute | Self::Hour => return None,
        })
    }

    /// Converts the field's integers to the result type. Those of fractional fields are microseconds.
    fn results(self, integers: Vec<i64>, returns_float: bool) -> Values {
        let seconds = |micros: i64| ((micros / SECOND) as f64, (micros % SECOND) as f64);
        let floats = match (self, returns_float) {
            (Self::Epoch | Self::Second, false) => return Values::Decimals(Decimals::new(integers, 6)),
            (Self::Millisecond, false) => return Values::Decimals(Decimals::new(integers, 3)),
            (_, false) => return Values::Decimals(Decimals::new(integers, 0)),
            (Self::Epoch, true) => each(&integers, |micros| double_word(micros as f64 / 1e6)),
            (Self::Second, true) => {
                integers.into_iter().map(seconds).map(|(whole, rest)| double_word(whole + rest / 1e6)).collect()
            }
            (Self::Millisecond, true) => {
                integers.into_iter().map(seconds).map(|(whole, rest)| double_word(whole * 1e3 + rest / 1e3)).collect()
            }
            (_, true) => each(&integers, |integer| double_word(integer as f64)),
        };
        Values::Words(floats.into())
    }
}

pub fn of_function(function: u32) -> Option<Kernel> {
    let timestamp =
        |zone, returns_float| with_clock(zone, move |arguments, clock| of_timestamps(arguments, clock, returns_float));
    match function {
        pg_sys::F_EXTRACT_TEXT_DATE => kernel(|arguments| {
            let (field, days) = (Field::parse(arguments.constant(0)?)?, arguments.words(1)?);
            let integers = arguments.map(|row| midnight(days.get(row)).and_then(|_| field.of_date(days.get(row))));
            Some(Values::Decimals(Decimals::new(integers, 0)))
        }),
        pg_sys::F_EXTRACT_TEXT_TIMESTAMP => timestamp(ZoneSource::None, false),
        pg_sys::F_EXTRACT_TEXT_TIMESTAMPTZ => timestamp(ZoneSource::Session, false),
        pg_sys::F_DATE_PART_TEXT_TIMESTAMP => timestamp(ZoneSource::None, true),
        pg_sys::F_DATE_PART_TEXT_TIMESTAMPTZ => timestamp(ZoneSource::Session, true),
        pg_sys::F_EXTRACT_TEXT_INTERVAL => kernel(|arguments| of_intervals(arguments, false)),
        pg_sys::F_DATE_PART_TEXT_INTERVAL => kernel(|arguments| of_intervals(arguments, true)),
        _ => None,
    }
}

#[inline(always)]
fn fitting_decimal(micros: i64) -> Option<i64> {
    Decimal { value: micros, scale: 6 }.is_small().then_some(micros)
}

fn of_timestamps(arguments: &Arguments<'_>, clock: &mut Clock, returns_float: bool) -> Option<Values> {
    let (field, times) = (Field::parse(arguments.constant(0)?)?, arguments.words(1)?);
    let integers = match field {
        Field::Epoch => {
            arguments.map(|row| fitting_decimal(ordinary(times.get(row))? + POSTGRES_EPOCH_SECONDS * SECOND))
        }
        Field::Millisecond | Field::Second => {
            arguments.map(|row| Some(clock.local(times.get(row))?.rem_euclid(MINUTE)))
        }
        Field::Minute => arguments.map(|row| Some(clock.local(times.get(row))?.rem_euclid(HOUR) / MINUTE)),
        Field::Hour => arguments.map(|row| Some(clock.local(times.get(row))?.rem_euclid(DAY) / HOUR)),
        _ => map_days(arguments, clock, field, &|day, _| field.of_date(day))?,
    };
    Some(field.results(integers, returns_float))
}

fn of_intervals(arguments: &Arguments<'_>, returns_float: bool) -> Option<Values> {
    let (field, intervals) = (Field::parse(arguments.constant(0)?)?, arguments.strings(1)?);
    if field == Field::Epoch && returns_float {
        return arguments.map_words(|row| {
            let Interval { time, days, months } = Interval::read(intervals.get(row))?;
            (months == 0).then(|| double_word(time as f64 / 1e6 + 86_400.0 * days as f64))
        });
    }
    let integers = arguments.map(|row| {
        let Interval { time, days, months } = Interval::read(intervals.get(row))?;
        Some(match field {
            Field::Epoch if months == 0 => fitting_decimal(days * DAY + time)?,
            Field::Millisecond | Field::Second => time % MINUTE,
            Field::Minute => time % HOUR / MINUTE,
            Field::Hour => time / HOUR,
            Field::Day => days,
            Field::Month => months % 12,
            Field::Year => months / 12,
            _ => return None,
        })
    });
    Some(field.results(integers, returns_float))
}
