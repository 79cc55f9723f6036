//! Writes typed values as JSON, in notations that PostgreSQL's input functions read without loss.

use super::{MAX_MESSAGE_BYTES, Malformed};
use apache_avro::{BigDecimal, Decimal};
use serde::Serialize;
use std::fmt;
use std::io::{self, Write};

pub const MILLIS: i64 = 1_000;
pub const MICROS: i64 = 1_000_000;
pub const NANOS: i64 = 1_000_000_000;
/// The `null` of an embedded JSON value. The space distinguishes it from a NULL field.
pub const EMBEDDED_NULL: &str = " null";
const SECONDS_PER_DAY: i64 = 86_400;
/// Enough for the 1,000 digits that a `numeric` column can declare.
const MAX_DECIMAL_BYTES: usize = 512;
const MAX_DECIMAL_SCALE: u64 = 1000;

/// One JSON document. Commas are inserted as needed, and output stops at the message size limit.
#[derive(Default)]
pub struct JsonWriter {
    pub bytes: Vec<u8>,
    error: Option<Malformed>,
}

impl JsonWriter {
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.error = None;
    }

    /// Why the document is unusable, if it is.
    pub fn error(&self) -> Option<Malformed> {
        self.error.clone().or_else(|| (self.bytes.len() > MAX_MESSAGE_BYTES).then(Malformed::too_large))
    }

    /// Marks the document as unusable because of the current value.
    pub fn fail(&mut self, message: &str) {
        self.error.get_or_insert_with(|| Malformed::Invalid(message.into()));
        // Not JSON, so that replaying the dead letter cannot store a partial row.
        self.raw(format_args!("<invalid>"));
    }

    /// Starts a value. False if the document is too large already.
    fn begin(&mut self) -> bool {
        let fits = self.bytes.len() <= MAX_MESSAGE_BYTES;
        if fits && !matches!(self.bytes.last(), None | Some(b'{' | b'[' | b':')) {
            self.bytes.push(b',');
        }
        fits
    }

    pub fn open(&mut self, bracket: u8) {
        if self.begin() {
            self.bytes.push(bracket);
        }
    }

    pub fn close(&mut self, bracket: u8) {
        if self.bytes.len() <= MAX_MESSAGE_BYTES {
            self.bytes.push(bracket);
        }
    }

    pub fn key(&mut self, name: &str) {
        self.value(name);
        self.close(b':');
    }

    pub fn value(&mut self, value: impl Serialize) {
        if self.begin() {
            // Fails only at the size limit, which `error` reports.
            let _ = serde_json::to_writer(Capped(&mut self.bytes), &value);
        }
    }

    pub fn raw(&mut self, json: fmt::Arguments) {
        if self.begin() {
            let _ = self.bytes.write_fmt(json);
        }
    }

    pub fn float<F: Serialize + Into<f64> + Copy>(&mut self, value: F) {
        match value.into() {
            f64::INFINITY => self.value("Infinity"),
            f64::NEG_INFINITY => self.value("-Infinity"),
            wide if wide.is_nan() => self.value("NaN"),
            _ => self.value(value),
        }
    }

    /// In the hex format of `bytea`.
    pub fn binary(&mut self, bytes: &[u8]) {
        if self.begin() {
            let digits = |byte: &u8| [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
            self.bytes.extend_from_slice(br#""\\x"#);
            let room = MAX_MESSAGE_BYTES.saturating_sub(self.bytes.len());
            self.bytes.extend(bytes.iter().take(room.div_ceil(2)).flat_map(digits));
            self.bytes.push(b'"');
        }
    }

    /// `unscaled` is a big-endian two's complement integer.
    pub fn decimal(&mut self, unscaled: &[u8], scale: i64) {
        match Decimal::new(unscaled) {
            Ok(digits) if unscaled.len() <= MAX_DECIMAL_BYTES && scale.unsigned_abs() <= MAX_DECIMAL_SCALE => {
                self.raw(format_args!("{}", BigDecimal::new(digits.into(), scale).to_plain_string()));
            }
            _ => self.fail("decimal value is out of range"),
        }
    }

    /// Days since 1970. DuckDB stores infinity as the largest value.
    pub fn date(&mut self, days: i32) {
        if days.unsigned_abs() == i32::MAX.unsigned_abs() {
            return self.value(if days > 0 { "infinity" } else { "-infinity" });
        }
        let date = Date::from_unix_days(days.into());
        self.raw(format_args!("\"{date}{}\"", date.era()));
    }

    /// Ticks since midnight.
    pub fn time(&mut self, ticks: i64, per_second: i64, is_utc: bool) {
        if !(0..=SECONDS_PER_DAY * per_second).contains(&ticks) {
            return self.fail("time value is out of range");
        }
        self.raw(format_args!("\"{}\"", Time { ticks, per_second, is_utc }));
    }

    /// Ticks since 1970.
    pub fn timestamp(&mut self, ticks: i64, per_second: i64, is_utc: bool) {
        if ticks.unsigned_abs() == i64::MAX.unsigned_abs() {
            return self.value(if ticks > 0 { "infinity" } else { "-infinity" });
        }
        self.timestamp_from_day(0, ticks, per_second, is_utc);
    }

    /// Ticks since the start of a day, which counts from 1970.
    pub fn timestamp_from_day(&mut self, day: i64, ticks: i64, per_second: i64, is_utc: bool) {
        let per_day = per_second * SECONDS_PER_DAY;
        let date = Date::from_unix_days(day + ticks.div_euclid(per_day));
        let time = Time { ticks: ticks.rem_euclid(per_day), per_second, is_utc };
        self.raw(format_args!("\"{date}T{time}{}\"", date.era()));
    }

    /// A length of time, as an interval.
    pub fn duration(&mut self, ticks: i64, per_second: i64) {
        let sign = if ticks < 0 { "-" } else { "" };
        self.raw(format_args!("\"{sign}{}\"", Time { ticks: ticks.saturating_abs(), per_second, is_utc: false }));
    }

    /// Months, days and milliseconds as little-endian integers, as in both Parquet and Avro.
    pub fn interval(&mut self, bytes: &[u8]) {
        let ([months, days, millis], []) = bytes.as_chunks::<4>() else { return self.fail("invalid interval") };
        let [months, days, millis] = [*months, *days, *millis].map(u32::from_le_bytes);
        self.raw(format_args!("\"P{months}M{days}DT{}.{:03}S\"", millis / 1000, millis % 1000));
    }
}

/// Stops one byte after the message size limit. Escaping can make a string six times as long.
struct Capped<'a>(&'a mut Vec<u8>);

impl Write for Capped<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&bytes[..bytes.len().min((MAX_MESSAGE_BYTES + 1).saturating_sub(self.0.len()))])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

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

struct Time {
    ticks: i64,
    per_second: i64,
    is_utc: bool,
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
