//! Numbers that count time since the Unix epoch or since midnight, as input for PostgreSQL's date and time types.

use crate::record::Date;
use serde::{Deserialize, Serialize};

const SECOND: i128 = 1_000_000;
pub(crate) const DAY: i128 = 86_400 * SECOND;
/// The years 1 to 9999, in microseconds. A time outside them means that the unit is wrong.
pub const PLAUSIBLE: std::ops::Range<i128> = -719_162 * DAY..2_932_897 * DAY;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unit {
    Days,
    Seconds,
    Milliseconds,
    Microseconds,
    Nanoseconds,
}

impl Unit {
    pub fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "days" => Some(Self::Days),
            "s" | "seconds" => Some(Self::Seconds),
            "ms" | "milliseconds" => Some(Self::Milliseconds),
            "us" | "microseconds" => Some(Self::Microseconds),
            "ns" | "nanoseconds" => Some(Self::Nanoseconds),
            _ => None,
        }
    }
}

/// An exact decimal number.
#[derive(Clone, Copy)]
pub struct Number {
    digits: i128,
    exponent: i32,
    /// Whether its fraction had more significant digits.
    is_truncated: bool,
}

impl Number {
    #[inline]
    pub fn parse(text: &str) -> Option<Self> {
        // Most values are ISO dates.
        if matches!(text.as_bytes(), [_, _, _, b'0'..=b'9', b'-', ..]) {
            return None;
        }
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let (fraction, rest) = fraction.split_at(fraction.len().min(18));
        let is_truncated = rest.bytes().any(|byte| byte != b'0');
        let digits = [whole, fraction].concat().parse().ok()?;
        Some(Self { digits, exponent: i32::from(exponent.parse::<i16>().ok()?) - fraction.len() as i32, is_truncated })
    }

    /// The number of microseconds, as digits and a power of ten.
    fn scaled(self, unit: Unit) -> Option<(i128, i32)> {
        let (factor, shift) = match unit {
            Unit::Days => (86_400, 6),
            Unit::Seconds => (1, 6),
            Unit::Milliseconds => (1, 3),
            Unit::Microseconds => (1, 0),
            Unit::Nanoseconds => (1, -3),
        };
        Some((self.digits.checked_mul(factor)?, self.exponent + shift))
    }

    /// Whether [`Self::microseconds`] would round.
    pub fn has_finer_digits(self, unit: Unit) -> bool {
        let Some((digits, exponent @ ..0)) = self.scaled(unit) else { return self.is_truncated };
        self.is_truncated || 10_i128.checked_pow(exponent.unsigned_abs()).map_or(digits, |power| digits % power) != 0
    }

    /// Rounds down. `None` beyond 64 bits.
    pub fn microseconds(self, unit: Unit) -> Option<i128> {
        let (digits, exponent) = self.scaled(unit)?;
        let power = 10_i128.checked_pow(exponent.unsigned_abs())?;
        let result = if exponent < 0 { digits.div_euclid(power) } else { digits.checked_mul(power)? };
        i64::try_from(result).is_ok().then_some(result)
    }
}

/// A time in UTC, which `timestamp` and `date` accept too.
pub fn timestamp(microseconds: i128) -> String {
    let (date, era) = civil_date(microseconds);
    format!("{date} {}+00{era}", time(microseconds.rem_euclid(DAY)))
}

pub fn date(microseconds: i128) -> String {
    let (date, era) = civil_date(microseconds);
    date + era
}

/// A time of day or an interval.
pub fn time(microseconds: i128) -> String {
    let sign = if microseconds < 0 { "-" } else { "" };
    let (seconds, fraction) = ((microseconds.abs() / SECOND) as u64, (microseconds.abs() % SECOND) as u32);
    format!("{sign}{:02}:{:02}:{:02}.{fraction:06}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// The proleptic Gregorian date and its era suffix.
fn civil_date(microseconds: i128) -> (String, &'static str) {
    let date = Date::from_unix_days(microseconds.div_euclid(DAY) as i64);
    (date.to_string(), date.era())
}
