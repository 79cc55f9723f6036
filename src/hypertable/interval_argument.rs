//! Parses and validates `chunk_time_interval` arguments.

use super::interval::{Interval, Unit};
use super::key::Kind;
use crate::pg::catalog::BuiltinType;
use crate::pg::error::OrochiError;
use crate::pg::fmgr::frame::TypedArgument;
use crate::pg::spi;
use pgrx::FromDatum;
use pgrx::datum::Interval as SqlInterval;

/// Microseconds of an hour.
pub const HOUR: i64 = 3_600_000_000;
/// Catches seconds or milliseconds that are passed as microseconds, for chunks of up to a year or a week.
const MIN_INTEGER_LENGTH: i128 = HOUR as i128 / 4;
/// Chunks shorter than a second are always a mistake.
const MIN_LENGTH: i128 = 1_000_000;

/// A length as it was written.
#[derive(Clone, Copy)]
pub enum Length {
    /// Months, and days and microseconds together.
    Time { months: i32, microseconds: i128 },
    /// Microseconds for times, or else a number.
    Number(i64),
}

fn invalid(what: &str, hint: &str) -> OrochiError {
    OrochiError::InvalidOption { what: what.into(), hint: hint.into() }
}

impl From<SqlInterval> for Length {
    fn from(interval: SqlInterval) -> Self {
        let days = i128::from(interval.days()) * 24 * i128::from(HOUR);
        Self::Time { months: interval.months(), microseconds: days + i128::from(interval.micros()) }
    }
}

impl Length {
    /// Parses an argument for a kind of time column; `None` for NULL.
    pub fn of(given: TypedArgument, kind: Kind) -> Result<Option<Self>, OrochiError> {
        let Some(value) = given.value else { return Ok(None) };
        let is_number = kind.unit() == Unit::Number;
        let found = match (given.text(), BuiltinType::of(given.r#type)) {
            (Some(text), _) if is_number => text.trim().parse().ok().map(Self::Number),
            (Some(text), _) => spi::execute_one::<SqlInterval>("SELECT $1::interval", &[text.into()]).map(Self::from),
            // SAFETY: this arm has matched the argument's type as interval, and the value is not null.
            (None, Some(BuiltinType::Interval)) => unsafe { SqlInterval::from_datum(value, false) }.map(Self::from),
            (None, Some(BuiltinType::Int8)) => Some(Self::Number(value.value() as i64)),
            (None, Some(BuiltinType::Int4)) => Some(Self::Number(i64::from(value.value() as i32))),
            (None, Some(BuiltinType::Int2)) => Some(Self::Number(i64::from(value.value() as i16))),
            _ => None,
        };
        found.map(Some).ok_or_else(|| match is_number {
            true => needs_number(),
            false => invalid("chunk_time_interval must be an interval", "Pass a value such as INTERVAL '1 day'."),
        })
    }

    /// The length in ticks of a kind of time column.
    pub fn interval(self, kind: Kind) -> Result<Interval, OrochiError> {
        let (months, microseconds, shortest) = match (kind.unit(), self) {
            (Unit::Number, Self::Number(number)) => (0, i128::from(number), 1),
            (Unit::Number, Self::Time { .. }) => return Err(needs_number()),
            (_, Self::Number(number)) => (0, i128::from(number), MIN_INTEGER_LENGTH),
            (_, Self::Time { months, microseconds }) => (months, microseconds, MIN_LENGTH),
        };
        if months != 0 {
            return match months > 0 && microseconds == 0 {
                true => Ok(Interval::Months(months)),
                false => Err(invalid(
                    "chunk_time_interval must be positive and cannot mix months with smaller units",
                    "Use either months and years, or days and smaller units.",
                )),
            };
        }
        if (1..shortest).contains(&microseconds) {
            return Err(OrochiError::InvalidOption {
                what: format!("chunk_time_interval of {} seconds is too short", microseconds as f64 / 1e6),
                hint: "An integer is interpreted as microseconds. Pass an interval, such as INTERVAL '1 day'.".into(),
            });
        }
        let tick = match kind.unit() {
            Unit::Microsecond | Unit::Number => 1,
            Unit::Millisecond => 1_000,
            Unit::Day => 24 * i128::from(HOUR),
        };
        let ticks = i64::try_from(microseconds / tick).ok().filter(|ticks| *ticks > 0 && microseconds % tick == 0);
        ticks.map(Interval::Ticks).ok_or_else(|| {
            let hint =
                "The interval must be positive. Use whole days for type date and whole milliseconds for type uuid.";
            invalid("invalid chunk_time_interval", hint)
        })
    }
}

/// An integer column has no known unit, so there is no default.
pub fn needs_number() -> OrochiError {
    let hint = "Specify the interval in the column's units, such as chunk_time_interval => 86400.";
    invalid("an integer time column requires an integer chunk_time_interval", hint)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn intervals_fit_the_column() {
        let interval = |kind, length: Length| length.interval(kind);
        let day = Length::Time { months: 0, microseconds: 24 * i128::from(HOUR) };
        assert_eq!(interval(Kind::TimestampTz, day).ok(), Some(Interval::Ticks(24 * HOUR)));
        assert_eq!(interval(Kind::Date, day).ok(), Some(Interval::Ticks(1)));
        assert_eq!(interval(Kind::Uuid, day).ok(), Some(Interval::Ticks(86_400_000)));
        assert_eq!(interval(Kind::Integer, Length::Number(10)).ok(), Some(Interval::Ticks(10)));
        assert_eq!(interval(Kind::TimestampTz, Length::Number(HOUR)).ok(), Some(Interval::Ticks(HOUR)));
        let month = Length::Time { months: 1, microseconds: 0 };
        assert_eq!(interval(Kind::Date, month).ok(), Some(Interval::Months(1)));
        let hour = Length::Time { months: 0, microseconds: i128::from(HOUR) };
        let mixed = Length::Time { months: 1, microseconds: 1 };
        for (kind, length) in [
            (Kind::Date, hour),
            (Kind::Integer, day),
            (Kind::Integer, month),
            (Kind::Integer, Length::Number(0)),
            (Kind::TimestampTz, mixed),
            (Kind::TimestampTz, Length::Number(-1)),
            (Kind::TimestampTz, Length::Number(31_536_000)),
            (Kind::Timestamp, Length::Number(7 * 86_400_000)),
            (Kind::Uuid, Length::Time { months: 0, microseconds: 86_400 }),
        ] {
            assert!(matches!(interval(kind, length), Err(OrochiError::InvalidOption { .. })), "{kind:?}");
        }
    }
}
