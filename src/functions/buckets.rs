//! Boundaries of buckets with a fixed width in ticks or months. Independent of PostgreSQL except for the interval type.

use crate::hypertable::interval::{Interval, Unit};
use crate::pg::error::OrochiError;
use pgrx::datum::Interval as SqlInterval;

const DAY: i128 = 86_400_000_000;
/// Monday, 3 January 2000, in days from PostgreSQL's epoch.
const MONDAY: i64 = 2;

/// A bucketing scheme. Ticks are microseconds or days from 1 January 2000.
pub struct Buckets {
    unit: Unit,
    width: Interval,
    /// The start of one bucket.
    origin: i64,
    /// Added to the start of every bucket.
    later: i64,
}

fn invalid(what: &str, hint: &str) -> OrochiError {
    OrochiError::InvalidOption { what: what.into(), hint: hint.into() }
}

/// An interval's days and smaller units in ticks; `None` for a fraction or on overflow.
fn ticks(unit: Unit, interval: &SqlInterval) -> Option<i64> {
    let microseconds = i128::from(interval.days()) * DAY + i128::from(interval.micros());
    let tick = if unit == Unit::Day { DAY } else { 1 };
    i64::try_from(microseconds / tick).ok().filter(|_| microseconds % tick == 0)
}

impl Buckets {
    /// Without an origin, weeks start on Monday and months count from January 2000.
    pub fn new(
        unit: Unit,
        width: &SqlInterval,
        origin: Option<i64>,
        offset: Option<&SqlInterval>,
    ) -> Result<Self, OrochiError> {
        let hint = match unit {
            Unit::Day => "For type date, use a positive number of whole days, or of months and years.",
            _ => "Use a positive interval that does not mix months or years with days or smaller units.",
        };
        let width = match (width.months(), ticks(unit, width)) {
            (0, Some(length)) if length > 0 => Interval::Ticks(length),
            (months, Some(0)) if months > 0 => Interval::Months(months),
            _ => return Err(invalid("invalid bucket_width", hint)),
        };
        let usual = match width {
            Interval::Ticks(_) => unit.days().map_or(0, |(day, _)| day * MONDAY),
            Interval::Months(_) => 0,
        };
        if origin.is_some_and(|origin| origin.unsigned_abs() >= i64::MAX as u64) {
            return Err(invalid("invalid origin", "The origin must be finite."));
        }
        let mut buckets = Self { unit, width, origin: origin.unwrap_or(usual), later: 0 };
        if let Some(offset) = offset {
            let moved = Interval::month(unit, buckets.origin)
                .and_then(|month| buckets.begin_in(month + i64::from(offset.months())))
                .zip(ticks(unit, offset));
            let hint =
                if unit == Unit::Day { "For type date, use an offset of whole days." } else { "Use a smaller offset." };
            (buckets.origin, buckets.later) = moved.ok_or_else(|| invalid("invalid offset", hint))?;
        }
        Ok(buckets)
    }

    pub fn of_integers(width: i64, offset: i64) -> Result<Self, OrochiError> {
        let buckets = Self { unit: Unit::Number, width: Interval::Ticks(width), origin: offset, later: 0 };
        if width > 0 { Ok(buckets) } else { Err(invalid("invalid bucket_width", "The bucket width must be positive.")) }
    }

    /// An upper bound of a bucket's length in ticks.
    pub fn max_length(&self) -> i64 {
        match self.width {
            Interval::Ticks(length) => length,
            Interval::Months(months) => {
                (31 * i64::from(months)).saturating_mul(self.unit.days().map_or(1, |(day, _)| day))
            }
        }
    }

    /// The length in ticks; `None` for months.
    pub fn length(&self) -> Option<i64> {
        match self.width {
            Interval::Ticks(length) => Some(length),
            Interval::Months(_) => None,
        }
    }

    /// The start of the bucket that contains a tick.
    pub fn first(&self, tick: i64) -> Option<i64> {
        match self.width {
            Interval::Ticks(length) => {
                let origin = i128::from(self.origin) + i128::from(self.later);
                let length = i128::from(length);
                i64::try_from(origin + (i128::from(tick) - origin).div_euclid(length) * length).ok()
            }
            Interval::Months(months) => {
                let tick = tick.checked_sub(self.later)?;
                let (origin, month) = (Interval::month(self.unit, self.origin)?, Interval::month(self.unit, tick)?);
                let months = i64::from(months);
                let month = origin + (month - origin).div_euclid(months) * months;
                let found = match self.begin_in(month)? {
                    later if later > tick => self.begin_in(month - months)?,
                    found => found,
                };
                found.checked_add(self.later)
            }
        }
    }

    /// The origin's day and time in another month. The day is clamped, as when months are added to a timestamp.
    fn begin_in(&self, month: i64) -> Option<i64> {
        let begin = |month| Interval::begin_of_month(self.unit, month);
        let (day, _) = self.unit.days()?;
        let into = self.origin - begin(Interval::month(self.unit, self.origin)?)?;
        let first = begin(month)?;
        let last_day = begin(month + 1)? - first - day;
        first.checked_add(into.min(last_day + into % day))
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn first(months: i32, origin: i64, later: i64, day: i64) -> Option<i64> {
        Buckets { unit: Unit::Day, width: Interval::Months(months), origin, later }.first(day)
    }

    #[test]
    fn months_are_counted_from_the_origin() {
        // Days since 2000: 8797 is 1 February 2024, 8825 the 29th, and 8766 1 January.
        assert_eq!(first(1, 0, 0, 8825), Some(8797));
        assert_eq!(first(1, 0, 0, 8797), Some(8797));
        assert_eq!(first(12, 0, 0, 8825), Some(8766));
        assert_eq!(first(1, 14, 0, 8825), Some(8811));
        assert_eq!(first(1, 14, 0, 8810), Some(8780));
        assert_eq!(first(5, 31, 0, 0), Some(-122));
    }

    #[test]
    fn short_months_begin_on_their_last_day() {
        // From 31 January 2000 on; and a day before each month.
        for (origin, later) in [(30, 0), (0, -1)] {
            assert_eq!(
                [8824, 8825, 8855, 8856].map(|day| first(1, origin, later, day)),
                [8796, 8825, 8825, 8856].map(Some)
            );
        }
    }
}
