//! Chunk intervals and boundary alignment.

use super::span::Span;
use crate::pg::types::calendar::date;
use std::fmt;

const MICROSECONDS_OF_DAY: i64 = 86_400_000_000;
const MILLISECONDS_OF_DAY: i64 = 86_400_000;
/// Monday, 3 January 2000, in days from PostgreSQL's epoch: weeks begin as `time_bucket` and ISO 8601 have them.
const MONDAY: i64 = 2;
/// PostgreSQL's epoch, 1 January 2000, in days from that of Unix.
const EPOCH: i64 = crate::pg::types::POSTGRES_EPOCH_SECONDS / 86_400;

/// The unit of ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// Microseconds from 1 January 2000: timestamps.
    Microsecond,
    /// Days from 1 January 2000: dates.
    Day,
    /// Milliseconds from 1 January 1970: UUIDs of version 7.
    Millisecond,
    /// An integer with a user-defined meaning.
    Number,
}

impl Unit {
    /// Ticks of a day, and the tick at which 1 January 2000 begins. None for numbers.
    pub fn days(self) -> Option<(i64, i64)> {
        match self {
            Self::Microsecond => Some((MICROSECONDS_OF_DAY, 0)),
            Self::Day => Some((1, 0)),
            Self::Millisecond => Some((MILLISECONDS_OF_DAY, EPOCH * MILLISECONDS_OF_DAY)),
            Self::Number => None,
        }
    }

    /// The day of a tick, counted from 1 January 2000, and the ticks of that day before it.
    pub fn split(self, tick: i64) -> Option<(i64, i64)> {
        let (length, epoch) = self.days()?;
        let since = i128::from(tick) - i128::from(epoch);
        let (day, rest) = (since.div_euclid(length.into()), since.rem_euclid(length.into()));
        Some((i64::try_from(day).ok()?, i64::try_from(rest).ok()?))
    }
}

/// The length of chunks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Interval {
    /// So many ticks.
    Ticks(i64),
    /// So many months, from January 2000.
    Months(i32),
}

impl Interval {
    /// The chunk that a tick belongs to, were there no others.
    pub fn around(self, unit: Unit, tick: i64) -> Span {
        match (self, unit.days()) {
            (Self::Ticks(length), days) => {
                let length = i128::from(length.max(1));
                let origin = days.map_or(0, |(day, epoch)| i128::from(epoch) + i128::from(day * MONDAY));
                let first = origin + (i128::from(tick) - origin).div_euclid(length) * length;
                Span { first: clamp(first), last: clamp(first + length - 1) }
            }
            (Self::Months(count), Some((day, epoch))) => {
                let count = i64::from(count.max(1));
                let first = Self::month(unit, tick).unwrap_or(0).div_euclid(count) * count;
                let begin = |month| i128::from(epoch) + i128::from(first_day(month)) * i128::from(day);
                Span { first: clamp(begin(first)), last: clamp(begin(first + count) - 1) }
            }
            // Refused when the hypertable is created.
            (Self::Months(_), None) => Span { first: tick, last: tick },
        }
    }

    /// The month of a tick, counted from January 2000; `None` for numbers.
    pub fn month(unit: Unit, tick: i64) -> Option<i64> {
        let (year, month, _) = date(unit.split(tick)?.0);
        Some((year - 2000) * 12 + month - 1)
    }

    /// The first tick of a month; `None` for numbers and beyond all ticks.
    pub fn begin_of_month(unit: Unit, month: i64) -> Option<i64> {
        let (day, epoch) = unit.days()?;
        first_day(month).checked_mul(day)?.checked_add(epoch)
    }

    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_suffix(" months") {
            Some(count) => count.parse().ok().filter(|count| *count > 0).map(Self::Months),
            None => text.parse().ok().filter(|length| *length > 0).map(Self::Ticks),
        }
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ticks(length) => write!(f, "{length}"),
            Self::Months(count) => write!(f, "{count} months"),
        }
    }
}

fn clamp(tick: i128) -> i64 {
    tick.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

/// The first day of a month that is counted from January 2000.
fn first_day(month: i64) -> i64 {
    // Years start in March, which is month 2, so that the leap day comes last.
    let (year, month) = ((month - 2).div_euclid(12), (month - 2).rem_euclid(12));
    let (cycle, year) = (year.div_euclid(400), year.rem_euclid(400));
    60 + cycle * 146_097 + 365 * year + year / 4 - year / 100 + (153 * month + 2) / 5
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn days_have_dates() {
        for (day, expected) in [
            (0, (2000, 1, 1)),
            (59, (2000, 2, 29)),
            (60, (2000, 3, 1)),
            (366, (2001, 1, 1)),
            (-1, (1999, 12, 31)),
            (8766, (2024, 1, 1)),
            (8825, (2024, 2, 29)),
            (-36_465, (1900, 3, 1)),
            (-EPOCH, (1970, 1, 1)),
        ] {
            assert_eq!(date(day), expected);
        }
    }

    #[test]
    fn weeks_begin_on_monday_and_days_at_midnight() {
        let week = Interval::Ticks(7).around(Unit::Day, 8766);
        // 1 January 2024 was a Monday.
        assert_eq!(week, Span { first: 8766, last: 8772 });
        let day = Interval::Ticks(MICROSECONDS_OF_DAY).around(Unit::Microsecond, -1);
        assert_eq!(day, Span { first: -MICROSECONDS_OF_DAY, last: -1 });
        assert_eq!(Interval::Ticks(10).around(Unit::Number, -1), Span { first: -10, last: -1 });
    }

    #[test]
    fn months_are_those_of_the_calendar() {
        let february = Interval::Months(1).around(Unit::Day, 8825);
        assert_eq!((date(february.first), date(february.last)), ((2024, 2, 1), (2024, 2, 29)));
        let quarter = Interval::Months(3).around(Unit::Day, -1);
        assert_eq!((date(quarter.first), date(quarter.last)), ((1999, 10, 1), (1999, 12, 31)));
    }

    #[test]
    fn intervals_round_trip() {
        for interval in [Interval::Ticks(86_400_000_000), Interval::Months(3)] {
            assert_eq!(Interval::parse(&interval.to_string()), Some(interval));
        }
        for text in ["", "0", "-5", "0 months", "1 year", "x"] {
            assert_eq!(Interval::parse(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_chunk_has_its_tick_and_ends_where_the_next_begins(
            tick in any::<i64>(),
            small in -100_000_000i64..100_000_000,
            length in 1i64..1_000_000_000_000,
            months in 1i32..40,
        ) {
            for (interval, unit, tick) in [
                (Interval::Ticks(length), Unit::Microsecond, tick),
                (Interval::Ticks(length), Unit::Millisecond, small),
                (Interval::Ticks(length), Unit::Number, tick),
                (Interval::Months(months), Unit::Microsecond, tick),
                (Interval::Months(months), Unit::Day, small),
            ] {
                let chunk = interval.around(unit, tick);
                prop_assert!(chunk.has(tick));
                if let Some(next) = chunk.last.checked_add(1) {
                    prop_assert_eq!(interval.around(unit, next).first, next);
                }
            }
        }
    }
}
