//! Dates and times in notations that PostgreSQL's input functions read without loss.

use std::fmt;

pub const MILLIS: i64 = 1_000;
pub const MICROS: i64 = 1_000_000;
pub const NANOS: i64 = 1_000_000_000;

/// A date of the proleptic Gregorian calendar, in which year 0 is 1 BC.
pub(crate) struct Date {
    year: i64,
    month: i64,
    day: i64,
}

impl Date {
    pub fn from_unix_days(days: i64) -> Self {
        const DAYS_PER_400_YEARS: i64 = 146_097;
        const DAYS_PER_4_YEARS: i64 = 1461;
        // Counting quarter days from 1 March of year 0 puts each leap day at the end of its period.
        let quarters = 4 * (days + 719_468) + 3;
        let in_century = quarters.rem_euclid(DAYS_PER_400_YEARS) | 3;
        let year = 100 * quarters.div_euclid(DAYS_PER_400_YEARS) + in_century / DAYS_PER_4_YEARS;
        // From March on, every five months have 153 days.
        let fifths = 5 * (in_century % DAYS_PER_4_YEARS / 4) + 2;
        let months = fifths / 153 + 2;
        Self { year: year + months / 12, month: months % 12 + 1, day: fifths % 153 / 5 + 1 }
    }

    pub fn era(&self) -> &'static str {
        if self.year > 0 { "" } else { " BC" }
    }
}

impl fmt::Display for Date {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{:04}-{:02}-{:02}", self.year.max(1 - self.year), self.month, self.day)
    }
}

pub(super) struct Time {
    pub ticks: i64,
    pub per_second: i64,
    pub is_utc: bool,
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (seconds, fraction) = (self.ticks / self.per_second, self.ticks % self.per_second);
        write!(f, "{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)?;
        if fraction != 0 {
            write!(f, ".{fraction:0digits$}", digits = self.per_second.ilog10() as usize)?;
        }
        f.write_str(if self.is_utc { "Z" } else { "" })
    }
}
