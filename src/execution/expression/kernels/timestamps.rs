//! Truncation, casts, time zone conversion and formatting of dates and timestamps.

use super::clock::{Clock, DAY, HOUR, MINUTE, SECOND, ZoneSource, midnight, ordinary, with_clock};
use super::extract::Field;
use super::math::checked;
use super::{Arguments, Kernel, kernel};
use crate::execution::expression::bins;
use crate::pg::catalog::BuiltinType;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::types::POSTGRES_EPOCH_SECONDS;
use crate::pg::types::calendar::{date, first_of_month};
use orochi_kernels::batch::{Comparison, Operand, Values, bounds, double, multiples_below};

/// January 3, 2000.
const MONDAY: i64 = 2 * DAY;

pub fn of_function(function: u32) -> Option<Kernel> {
    use ZoneSource::{Argument, Session};
    let to_local =
        |zone, index| with_clock(zone, move |arguments, clock| arguments.map_argument(index, |time| clock.local(time)));
    let to_utc =
        |zone, index| with_clock(zone, move |arguments, clock| arguments.map_argument(index, |time| clock.utc(time)));
    let to_date = |zone| {
        with_clock(zone, |arguments, clock| arguments.map_argument(0, |time| Some(clock.local(time)?.div_euclid(DAY))))
    };
    let to_time = |zone| {
        with_clock(zone, |arguments, clock| arguments.map_argument(0, |time| Some(clock.local(time)?.rem_euclid(DAY))))
    };
    match function {
        pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMP => with_clock(ZoneSource::None, truncate),
        pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ => with_clock(Session, truncate),
        pg_sys::F_DATE_TRUNC_TEXT_TIMESTAMPTZ_TEXT => with_clock(Argument(2), truncate),
        pg_sys::F_TIMESTAMP_TIMESTAMPTZ => to_local(Session, 0),
        pg_sys::F_TIMEZONE_TEXT_TIMESTAMPTZ => to_local(Argument(0), 1),
        pg_sys::F_TIMESTAMPTZ_TIMESTAMP => to_utc(Session, 0),
        pg_sys::F_TIMEZONE_TEXT_TIMESTAMP => to_utc(Argument(0), 1),
        pg_sys::F_DATE_TIMESTAMP => to_date(ZoneSource::None),
        pg_sys::F_DATE_TIMESTAMPTZ => to_date(Session),
        pg_sys::F_TIME_TIMESTAMP => to_time(ZoneSource::None),
        pg_sys::F_TIME_TIMESTAMPTZ => to_time(Session),
        pg_sys::F_TIMESTAMP_DATE => checked(midnight),
        pg_sys::F_TIMESTAMPTZ_DATE => {
            with_clock(Session, |arguments, clock| arguments.map_argument(0, |date| clock.utc(midnight(date)?)))
        }
        pg_sys::F_TO_TIMESTAMP_FLOAT8 => checked(|word| {
            let exact = (double(word) - POSTGRES_EPOCH_SECONDS as f64) * SECOND as f64;
            let rounded = if exact as i64 as f64 == exact { exact } else { exact.round_ties_even() };
            ordinary(rounded as i64).filter(|_| !exact.is_nan())
        }),
        pg_sys::F_DATE_PLI | pg_sys::F_DATE_MII | pg_sys::F_DATE_MI => kernel(move |arguments| {
            let (left, right) = (arguments.words(0)?, arguments.words(1)?);
            let sign = if function == pg_sys::F_DATE_PLI { 1 } else { -1 };
            arguments.map_words(|row| {
                let result = left.get(row) + sign * right.get(row);
                midnight(left.get(row)).and(midnight(result)).and(Some(result))
            })
        }),
        pg_sys::F_TO_CHAR_TIMESTAMP_TEXT => with_clock(ZoneSource::None, format),
        pg_sys::F_TO_CHAR_TIMESTAMPTZ_TEXT => with_clock(Session, format),
        _ if bins::is_date_bin(function.into()) => kernel(date_bin),
        _ => None,
    }
}

/// Compares a `timestamptz` with a date or timestamp.
pub fn compare(comparison: Comparison, left: Oid, right: Oid) -> Option<Kernel> {
    let (comparison, local, is_date) = match (BuiltinType::of(left)?, BuiltinType::of(right)?) {
        (BuiltinType::Date | BuiltinType::Timestamp, BuiltinType::TimestampTz) => {
            (comparison, 0, BuiltinType::Date.is(left))
        }
        (BuiltinType::TimestampTz, BuiltinType::Date | BuiltinType::Timestamp) => {
            (comparison.reversed(), 1, BuiltinType::Date.is(right))
        }
        _ => return None,
    };
    with_clock(ZoneSource::Session, move |arguments, clock| {
        let mut convert = |time| clock.utc(if is_date { midnight(time)? } else { time });
        let converted;
        let times = match arguments.words(local)? {
            Operand::Same(time) => Operand::Same(convert(time)?),
            Operand::Each(times) => {
                converted = arguments.map(|row| convert(times[row]));
                Operand::Each(&converted)
            }
        };
        Some(Values::Truth(orochi_kernels::batch::compare_words(
            comparison,
            times,
            arguments.words(1 - local)?,
            arguments.len,
        )))
    })
}

fn date_bin(arguments: &Arguments<'_>) -> Option<Values> {
    if let Some(results) = bins::date_bin(arguments.columns) {
        return Some(Values::Words(results.into()));
    }
    let (length, origin) = (bins::length(arguments.constant(0)?)?, ordinary(arguments.constant_word(2)?)?);
    arguments.map_argument(1, |time| {
        let excess = (ordinary(time)? - origin).rem_euclid(length);
        // Minor releases of PostgreSQL disagree about exact multiples before the origin.
        ordinary(time.checked_sub(excess)?).filter(|_| time >= origin || excess > 0)
    })
}

fn truncate(arguments: &Arguments<'_>, clock: &mut Clock) -> Option<Values> {
    let field = Field::parse(arguments.constant(0)?)?;
    let months = match field {
        Field::Millisecond => return truncate_fixed::<1000>(arguments, clock),
        Field::Second => return truncate_fixed::<SECOND>(arguments, clock),
        Field::Minute => return truncate_fixed::<MINUTE>(arguments, clock),
        Field::Hour => return truncate_fixed::<HOUR>(arguments, clock),
        Field::Day => return truncate_fixed::<DAY>(arguments, clock),
        Field::Week => return truncate_fixed::<{ 7 * DAY }>(arguments, clock),
        Field::Month => 1,
        Field::Quarter => 3,
        Field::Year => 12,
        Field::Decade => 120,
        _ => return None,
    };
    map_days(arguments, clock, field, &|day, clock| {
        let (year, month, _) = date(day);
        clock.utc(first_of_month(0, (year * 12 + month - 1) / months * months + 1) * DAY)
    })
    .map(|results| Values::Words(results.into()))
}

/// Applies a function to the local day of the second argument. The clock caches the results by day and `field`.
pub fn map_days(
    arguments: &Arguments<'_>,
    clock: &mut Clock,
    field: Field,
    compute: &dyn Fn(i64, &mut Clock) -> Option<i64>,
) -> Option<Vec<i64>> {
    const MIN_SLOTS: usize = 64;
    const MAX_SLOTS: usize = 4096;
    let (times, mut slots, mut misses) = (arguments.words(1)?, std::mem::take(&mut clock.day_results), 0);
    slots.resize(slots.len().max(MIN_SLOTS), (i64::MIN, 0));
    let mask = slots.len() - 1;
    let results = arguments.map(|row| {
        let day = clock.local(times.get(row))?.div_euclid(DAY);
        let (key, slot) = (day << 8 | field as i64, &mut slots[day as usize & mask]);
        if slot.0 != key {
            *slot = (key, compute(day, clock)?);
            misses += 1;
        }
        Some(slot.1)
    });
    if misses > MIN_SLOTS {
        slots.resize(MAX_SLOTS, (i64::MIN, 0));
    }
    clock.day_results = slots;
    Some(results)
}

fn truncate_fixed<const LENGTH: i64>(arguments: &Arguments<'_>, clock: &mut Clock) -> Option<Values> {
    if let Some(results) = truncate_between_transitions(arguments.words(1)?, LENGTH, clock) {
        return Some(Values::Words(results.into()));
    }
    arguments.map_argument(1, |time| {
        let local = clock.local(time)?;
        let excess = (local - MONDAY).rem_euclid(LENGTH);
        // Units below a day keep the argument's UTC offset.
        if LENGTH < DAY { Some(time - excess) } else { clock.utc(local - excess) }
    })
}

/// The SIMD path, for a batch that is not near a transition.
fn truncate_between_transitions(times: Operand<'_>, length: i64, clock: &mut Clock) -> Option<Vec<i64>> {
    let Operand::Each(times) = times else { return None };
    let (low, high) = bounds(times);
    let first = low - (clock.local(low)? - MONDAY).rem_euclid(length);
    let is_uniform = clock.next_transition(first - 2 * DAY)?.at > ordinary(high)? + 2 * DAY;
    (is_uniform && high - first < 1 << 51).then(|| multiples_below(times, first, length))
}

/// `to_char` with numeric fields down to minutes or seconds. Coarser formats have few results, which are cached instead.
fn format(arguments: &Arguments<'_>, clock: &mut Clock) -> Option<Values> {
    const PATTERNS: [&[u8]; 6] = [b"YYYY", b"MM", b"DD", b"HH24", b"MI", b"SS"];
    let (times, mut rest) = (arguments.words(0)?, arguments.constant(1).filter(|format| format.len() <= 64)?);
    let (mut text, mut fields) = (Vec::new(), Vec::new());
    while !rest.is_empty() {
        let field = PATTERNS.iter().position(|pattern| rest.starts_with(pattern))?;
        fields.push((field, text.len()..text.len() + if field == 0 { 4 } else { 2 }));
        text.resize(fields.last()?.1.end, 0);
        rest = match &rest[PATTERNS[field].len()..] {
            [separator @ (b'-' | b':' | b' ' | b'/'), rest @ ..]
            | [b'"', separator @ (b'T' | b'Z'), b'"', rest @ ..] => {
                text.push(*separator);
                rest
            }
            [] => &[],
            _ => return None,
        };
    }
    fields.iter().find(|(field, _)| *field >= 4)?;
    arguments.map_strings(|row, output| {
        let local = ordinary(clock.local(times.get(row))?)?;
        let ((year, month, day), seconds) = (date(local.div_euclid(DAY)), local.rem_euclid(DAY) / SECOND);
        let values = [year, month, day, seconds / 3600, seconds / 60 % 60, seconds % 60];
        for (field, digits) in &fields {
            let mut value = values[*field] as u32;
            for digit in text[digits.clone()].iter_mut().rev() {
                (*digit, value) = (b'0' + (value % 10) as u8, value / 10);
            }
        }
        output.push(&text)
    })
}
