//! Writes typed records.

use super::notation::{Date, Time};
use super::{Annotation, Item, Items, LONG_LENGTH, MIXED, Tag};
use crate::{MAX_MESSAGE_BYTES, Malformed};
use apache_avro::{BigDecimal, Decimal, Uuid};
use serde::Serialize;
use std::fmt;
use std::io::Write;

const SECONDS_PER_DAY: i64 = 86_400;
/// Enough for the 1,000 digits that a `numeric` column can declare.
const MAX_DECIMAL_BYTES: usize = 512;
const MAX_DECIMAL_SCALE: u64 = 1000;
/// The tag and the length of a value that has other values as its content.
const LONG_HEADER_BYTES: usize = 6;

/// One record. Output stops at the message size limit.
#[derive(Default)]
pub struct RecordWriter {
    pub bytes: Vec<u8>,
    error: Option<Malformed>,
}

/// The start of a value that has not been closed.
#[must_use]
pub struct Open(Option<usize>);

impl RecordWriter {
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.error = None;
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.bytes.len() > MAX_MESSAGE_BYTES
    }

    /// Why the record is unusable, if it is.
    pub fn error(&self) -> Option<Malformed> {
        self.error.clone().or_else(|| self.is_full().then(Malformed::too_large))
    }

    /// Marks the record as unusable because of the current value.
    pub fn fail(&mut self, message: &str) {
        self.error.get_or_insert_with(|| Malformed::Invalid(message.into()));
        self.scalar(Tag::Invalid, &[]);
    }

    pub fn open(&mut self, tag: Tag) -> Open {
        if self.is_full() {
            return Open(None);
        }
        self.bytes.extend_from_slice(&[tag as u8, LONG_LENGTH, 0, 0, 0, 0]);
        Open(Some(self.bytes.len() - LONG_HEADER_BYTES))
    }

    /// One value must follow.
    pub fn open_annotated(&mut self, annotation: Annotation) -> Open {
        let open = self.open(Tag::Annotated);
        if open.0.is_some() {
            let (code, parameter) = annotation.encode();
            self.bytes.push(code);
            self.bytes.extend_from_slice(&parameter.to_le_bytes());
        }
        open
    }

    pub fn close(&mut self, Open(start): Open) {
        let Some(start) = start else { return };
        let length = (self.bytes.len() - start - LONG_HEADER_BYTES) as u32;
        self.bytes[start + 2..start + LONG_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
    }

    /// Closes an object with its members ordered by name. The last of a name wins.
    pub fn close_sorted(&mut self, open: Open) {
        if let Some(start) = open.0.filter(|_| self.error.is_none() && !self.is_full()) {
            let start = start + LONG_HEADER_BYTES;
            let names = Items(&self.bytes[start..]).step_by(2).map(|name| name.content);
            if !names.is_sorted_by(|a, b| a < b) {
                let unsorted = self.bytes.split_off(start);
                let mut members = Vec::new();
                let mut items = Items(&unsorted);
                while let (rest, Some(name), Some(_)) = (items.0, items.next(), items.next()) {
                    members.push((name.content, &rest[..rest.len() - items.0.len()]));
                }
                members.reverse();
                members.sort_by_key(|(name, _)| *name);
                members.dedup_by_key(|(name, _)| *name);
                members.iter().for_each(|(_, member)| self.bytes.extend_from_slice(member));
            }
        }
        self.close(open);
    }

    /// Marks the value at an offset as a branch of a union of several types.
    pub fn mark_mixed(&mut self, start: usize) {
        if let Some(tag) = self.bytes.get_mut(start) {
            *tag |= MIXED;
        }
    }

    #[inline]
    pub fn scalar(&mut self, tag: Tag, content: &[u8]) {
        if self.is_full() {
            return;
        }
        let content = &content[..content.len().min(MAX_MESSAGE_BYTES + 1 - self.bytes.len())];
        if content.len() < usize::from(LONG_LENGTH) {
            self.bytes.extend_from_slice(&[tag as u8, content.len() as u8]);
        } else {
            self.bytes.extend_from_slice(&[tag as u8, LONG_LENGTH]);
            self.bytes.extend_from_slice(&(content.len() as u32).to_le_bytes());
        }
        self.bytes.extend_from_slice(content);
    }

    /// For a content that is shorter than [`LONG_LENGTH`].
    #[inline]
    fn short(&mut self, tag: Tag, write: impl FnOnce(&mut Vec<u8>)) {
        if !self.is_full() {
            self.bytes.extend_from_slice(&[tag as u8, 0]);
            let start = self.bytes.len();
            write(&mut self.bytes);
            self.bytes[start - 1] = (self.bytes.len() - start) as u8;
        }
    }

    fn formatted(&mut self, tag: Tag, literal: fmt::Arguments) {
        // Writing to memory cannot fail.
        self.short(tag, |bytes| _ = bytes.write_fmt(literal));
    }

    pub fn null(&mut self) {
        self.scalar(Tag::Null, &[]);
    }

    pub fn boolean(&mut self, value: bool) {
        self.scalar(Tag::Boolean, if value { b"true" } else { b"false" });
    }

    /// The shortest digits that give the same number.
    #[inline]
    fn number(&mut self, tag: Tag, value: impl Serialize) {
        self.short(tag, |bytes| _ = serde_json::to_writer(bytes, &value));
    }

    #[inline]
    pub fn integer(&mut self, value: impl Serialize + Into<i128>) {
        self.number(Tag::Integer, value);
    }

    /// `tag` is `Real` or `Float`.
    pub fn float<F: Serialize + Into<f64> + Copy>(&mut self, tag: Tag, value: F) {
        match value.into() {
            f64::INFINITY => self.scalar(tag, b"Infinity"),
            f64::NEG_INFINITY => self.scalar(tag, b"-Infinity"),
            wide if wide.is_nan() => self.scalar(tag, b"NaN"),
            _ => self.number(tag, value),
        }
    }

    /// Also the name of a member.
    #[inline]
    pub fn string(&mut self, text: &str) {
        self.scalar(Tag::String, text.as_bytes());
    }

    /// Writes the value in `key`, which may have any type, as the name of a member.
    pub fn name_from(&mut self, key: &Self) {
        let item = Item::new(&key.bytes);
        match key.error().map_or_else(|| item.to_json(), Err) {
            Ok(json) => self.string(serde_json::from_str::<String>(&json).as_deref().unwrap_or(&json)),
            Err(error) => self.fail(&error.to_string()),
        }
    }

    pub fn uuid(&mut self, uuid: Uuid) {
        self.formatted(Tag::Uuid, format_args!("{uuid}"));
    }

    /// `unscaled` is a big-endian two's complement integer.
    pub fn decimal(&mut self, unscaled: &[u8], scale: i64) {
        match Decimal::new(unscaled) {
            Ok(digits) if unscaled.len() <= MAX_DECIMAL_BYTES && scale.unsigned_abs() <= MAX_DECIMAL_SCALE => {
                self.scalar(Tag::Decimal, BigDecimal::new(digits.into(), scale).to_plain_string().as_bytes());
            }
            _ => self.fail("decimal value is out of range"),
        }
    }

    /// Days since 1970. DuckDB stores infinity as the largest value.
    pub fn date(&mut self, days: i32) {
        if days.unsigned_abs() == i32::MAX.unsigned_abs() {
            return self.scalar(Tag::Date, if days > 0 { b"infinity" } else { b"-infinity" });
        }
        let date = Date::from_unix_days(days.into());
        self.formatted(Tag::Date, format_args!("{date}{}", date.era()));
    }

    /// Ticks since midnight.
    pub fn time(&mut self, ticks: i64, per_second: i64, is_utc: bool) {
        if !(0..=SECONDS_PER_DAY * per_second).contains(&ticks) {
            return self.fail("time value is out of range");
        }
        let tag = if is_utc { Tag::TimeTz } else { Tag::Time };
        self.formatted(tag, format_args!("{}", Time { ticks, per_second, is_utc }));
    }

    /// Ticks since 1970.
    pub fn timestamp(&mut self, ticks: i64, per_second: i64, is_utc: bool) {
        if ticks.unsigned_abs() == i64::MAX.unsigned_abs() {
            let tag = if is_utc { Tag::TimestampTz } else { Tag::Timestamp };
            return self.scalar(tag, if ticks > 0 { b"infinity" } else { b"-infinity" });
        }
        self.timestamp_from_day(0, ticks, per_second, is_utc);
    }

    /// Ticks since the start of a day, which counts from 1970.
    pub fn timestamp_from_day(&mut self, day: i64, ticks: i64, per_second: i64, is_utc: bool) {
        let per_day = per_second * SECONDS_PER_DAY;
        let date = Date::from_unix_days(day + ticks.div_euclid(per_day));
        let time = Time { ticks: ticks.rem_euclid(per_day), per_second, is_utc };
        let tag = if is_utc { Tag::TimestampTz } else { Tag::Timestamp };
        self.formatted(tag, format_args!("{date}T{time}{}", date.era()));
    }

    /// A timestamp as a string, which no cast shifts into the session's zone.
    pub fn timestamp_string(&mut self, ticks: i64, per_second: i64, is_utc: bool) {
        let start = self.bytes.len();
        self.timestamp(ticks, per_second, is_utc);
        if let Some(tag) = self.bytes.get_mut(start) {
            *tag = Tag::String as u8;
        }
    }

    /// A length of time, as an interval. A second has at most 10^9 ticks.
    pub fn duration(&mut self, ticks: i64, per_second: i64) {
        let open = self.open_annotated(Annotation::Duration { per_second: per_second as i32 });
        let sign = if ticks < 0 { "-" } else { "" };
        let time = Time { ticks: ticks.saturating_abs(), per_second, is_utc: false };
        self.formatted(Tag::Interval, format_args!("{sign}{time}"));
        self.close(open);
    }

    /// Months, days and milliseconds as little-endian integers, as in both Parquet and Avro.
    pub fn interval(&mut self, bytes: &[u8]) {
        let ([months, days, millis], []) = bytes.as_chunks::<4>() else { return self.fail("invalid interval") };
        let [months, days, millis] = [*months, *days, *millis].map(u32::from_le_bytes);
        self.formatted(Tag::Interval, format_args!("P{months}M{days}DT{}.{:03}S", millis / 1000, millis % 1000));
    }
}
