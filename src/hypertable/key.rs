//! Converts between time column values and ticks.

use super::cuid;
use super::interval::Unit;
use super::span::Span;
use crate::pg::catalog::BuiltinType;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::types::calendar;
use pgrx::{FromDatum, IntoDatum};

/// Types that a time column may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    TimestampTz,
    Timestamp,
    Date,
    SmallInt,
    Integer,
    BigInt,
    /// Version 7: it begins with the time (RFC 9562).
    Uuid,
    /// A string that begins with the time ([`cuid`]).
    Cuid,
}

/// Julian day of 1 January 2000, and the days and microseconds from then to which PostgreSQL's dates and timestamps reach (datatype/timestamp.h).
const EPOCH_JULIAN: i64 = 2_451_545;
const DATES: Span = Span { first: -EPOCH_JULIAN, last: 2_147_483_494 - EPOCH_JULIAN - 1 };
const TIMESTAMPS: Span = Span { first: -211_813_488_000_000_000, last: 9_223_371_331_200_000_000 - 1 };

/// Milliseconds from 1970, where UUIDs begin to count, to 2000.
const UNIX_EPOCH: i64 = 1000 * crate::pg::types::POSTGRES_EPOCH_SECONDS;

/// Milliseconds that fit in a UUID.
const UUID_TIMES: Span = Span { first: 0, last: (1 << 48) - 1 };

impl Kind {
    /// The kind of a type.
    pub fn of(r#type: Oid) -> Option<Self> {
        match BuiltinType::of(r#type)? {
            BuiltinType::TimestampTz => Some(Self::TimestampTz),
            BuiltinType::Timestamp => Some(Self::Timestamp),
            BuiltinType::Date => Some(Self::Date),
            BuiltinType::Int2 => Some(Self::SmallInt),
            BuiltinType::Int4 => Some(Self::Integer),
            BuiltinType::Int8 => Some(Self::BigInt),
            BuiltinType::Uuid => Some(Self::Uuid),
            _ => None,
        }
    }

    /// The kind of a hypertable's time column, in which strings are CUIDs.
    pub fn of_column(r#type: Oid) -> Option<Self> {
        Self::of(r#type)
            .or([BuiltinType::Text.oid(), BuiltinType::Varchar.oid()].contains(&r#type).then_some(Self::Cuid))
    }

    /// The unit of its ticks.
    pub fn unit(self) -> Unit {
        match self {
            Self::TimestampTz | Self::Timestamp => Unit::Microsecond,
            Self::Date => Unit::Day,
            Self::Uuid => Unit::Millisecond,
            Self::SmallInt | Self::Integer | Self::BigInt | Self::Cuid => Unit::Number,
        }
    }

    /// The ticks that a chunk can have: infinite times are outside.
    pub fn limits(self) -> Span {
        match self {
            Self::TimestampTz | Self::Timestamp => TIMESTAMPS,
            Self::Date => DATES,
            Self::SmallInt => Span { first: i16::MIN.into(), last: i16::MAX.into() },
            Self::Integer => Span { first: i32::MIN.into(), last: i32::MAX.into() },
            Self::BigInt => Span::ALL,
            Self::Uuid => UUID_TIMES,
            Self::Cuid => cuid::SECONDS,
        }
    }

    /// The tick of a value.
    ///
    /// # Safety
    /// `value` must be of the type, and not null.
    #[inline]
    pub unsafe fn tick(self, value: Datum) -> i64 {
        match self {
            Self::TimestampTz | Self::Timestamp | Self::BigInt => value.value() as i64,
            Self::Date | Self::Integer => i64::from(value.value() as i32),
            Self::SmallInt => i64::from(value.value() as i16),
            // SAFETY: a value of this kind points to the 16 bytes of a UUID.
            Self::Uuid => unsafe { (u64::from_be_bytes(*value.cast_mut_ptr::<[u8; 8]>()) >> 16) as i64 },
            // SAFETY: a value of this kind is a string.
            Self::Cuid => unsafe { cuid_second(value) }.unwrap_or_default(),
        }
    }

    /// Whether a value has a time: a UUID of another version is a random number.
    ///
    /// # Safety
    /// As for [`Self::tick`].
    pub unsafe fn has_time(self, value: Datum) -> bool {
        match self {
            // SAFETY: a UUID has 16 bytes.
            Self::Uuid => unsafe { (*value.cast_mut_ptr::<[u8; 16]>())[6] >> 4 == 7 },
            // SAFETY: a value of this kind is a string.
            Self::Cuid => unsafe { cuid_second(value) }.is_some(),
            _ => true,
        }
    }

    /// The kind of the buckets of a continuous aggregate on such a column.
    pub fn bucket_kind(self) -> Self {
        if self == Self::Uuid { Self::TimestampTz } else { self }
    }

    /// The first tick of [`Self::bucket_kind`] within a tick. Unbounded ends stay unbounded.
    #[inline]
    pub fn bucket_tick(self, tick: i64) -> i64 {
        if self == Self::Uuid { tick.saturating_sub(UNIX_EPOCH).saturating_mul(1_000) } else { tick }
    }

    /// A span in ticks of [`Self::bucket_kind`].
    pub fn bucket_span(self, span: Span) -> Span {
        let rest = self.bucket_tick(1) - self.bucket_tick(0) - 1;
        Span { first: self.bucket_tick(span.first), last: self.bucket_tick(span.last).saturating_add(rest) }
    }

    /// The first value of a tick; `None` for CUIDs, which cannot be bucketed.
    pub fn datum(self, tick: i64) -> Option<Datum> {
        match self {
            Self::Uuid => pgrx::Uuid::from_bytes(((tick as u128) << 80).to_be_bytes()).into_datum(),
            Self::Cuid => None,
            _ => Some(tick.into()),
        }
    }

    /// The tick that has the time of one of another kind, which is the same or, for UUIDs, that of `timestamptz`.
    pub fn from(self, other: Self, tick: i64) -> i64 {
        match (self, other) {
            (Self::Uuid, Self::TimestampTz) => tick.div_euclid(1_000).saturating_add(UNIX_EPOCH),
            _ => tick,
        }
    }

    /// The function that sends its values in binary.
    pub fn send_function(self) -> &'static str {
        match self {
            Self::TimestampTz => "timestamptz_send",
            Self::Timestamp => "timestamp_send",
            Self::Date => "date_send",
            Self::SmallInt => "int2send",
            Self::Integer => "int4send",
            Self::BigInt => "int8send",
            Self::Uuid => "uuid_send",
            Self::Cuid => "textsend",
        }
    }

    /// The tick of a value that was sent in binary.
    pub fn received(self, bytes: &[u8]) -> i64 {
        let sign = if bytes.first().is_some_and(|byte| *byte >= 0x80) { -1 } else { 0 };
        match self {
            Self::Uuid => bytes.iter().take(6).fold(0, |tick, byte| tick << 8 | i64::from(*byte)),
            Self::Cuid => cuid::second(bytes).unwrap_or_default(),
            _ => bytes.iter().take(8).fold(sign, |tick, byte| tick << 8 | i64::from(*byte)),
        }
    }

    /// A partition bound as SQL: the first value of a tick.
    pub fn literal(self, tick: i64) -> String {
        match self {
            Self::SmallInt | Self::Integer | Self::BigInt => format!("'{tick}'"),
            Self::Cuid => format!("'{}'", cuid::boundary(tick)),
            Self::Uuid => {
                let digits = format!("{tick:012x}");
                format!("'{}-{}-0000-0000-000000000000'", &digits[..8], &digits[8..])
            }
            Self::Date => {
                let (date, era) = date(tick);
                format!("'{date}{era}'")
            }
            Self::Timestamp | Self::TimestampTz => {
                let (day, rest) = self.unit().split(tick).unwrap_or_default();
                let (date, era) = date(day);
                let (seconds, fraction) = (rest / 1_000_000, rest % 1_000_000);
                let (hours, minutes, seconds) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
                let zone = if self == Self::TimestampTz { "+00" } else { "" };
                format!("'{date} {hours:02}:{minutes:02}:{seconds:02}.{fraction:06}{zone}{era}'")
            }
        }
    }

    /// The end of the name of a chunk that begins with a tick: the date, and the time unless it is midnight.
    pub fn suffix(self, tick: i64) -> String {
        let Some((day, rest)) = self.unit().split(tick) else { return tick.to_string().replace('-', "m") };
        let (year, month, day) = calendar::date(day);
        let seconds = rest * 86_400 / self.unit().days().map_or(1, |(length, _)| length);
        let time = match (seconds / 3_600, seconds / 60 % 60, seconds % 60) {
            (0, 0, 0) => String::new(),
            (hours, minutes, 0) => format!("_{hours:02}{minutes:02}"),
            (hours, minutes, seconds) => format!("_{hours:02}{minutes:02}{seconds:02}"),
        };
        format!("{}{:04}{month:02}{day:02}{time}", if year < 0 { "m" } else { "" }, year.abs())
    }
}

/// # Safety
/// `value` must be a string, and not null.
#[inline(never)]
unsafe fn cuid_second(value: Datum) -> Option<i64> {
    if cfg!(test) {
        unreachable!("the unit test binary is not linked with a server, and cannot detoast");
    }
    // SAFETY: a string has the layout of `bytea`.
    cuid::second(unsafe { <&[u8]>::from_datum(value, false) }?)
}

/// A date as ISO 8601 has it, with the era at the end where PostgreSQL wants it: there is no year 0.
fn date(day: i64) -> (String, &'static str) {
    let (year, month, day) = calendar::date(day);
    let (year, era) = if year > 0 { (year, "") } else { (1 - year, " BC") };
    (format!("{year:04}-{month:02}-{day:02}"), era)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn literals_are_what_postgresql_reads() {
        assert_eq!(Kind::Date.literal(8766), "'2024-01-01'");
        assert_eq!(Kind::Date.literal(-EPOCH_JULIAN), "'4714-11-24 BC'");
        assert_eq!(Kind::TimestampTz.literal(1), "'2000-01-01 00:00:00.000001+00'");
        assert_eq!(Kind::Timestamp.literal(-1), "'1999-12-31 23:59:59.999999'");
        assert_eq!(Kind::Integer.literal(-5), "'-5'");
        assert_eq!(Kind::Uuid.literal(0x0190_abcd_ef01), "'0190abcd-ef01-0000-0000-000000000000'");
    }

    #[test]
    fn sent_values_have_their_ticks() {
        assert_eq!(Kind::BigInt.received(&(-5i64).to_be_bytes()), -5);
        assert_eq!(Kind::Date.received(&(-5i32).to_be_bytes()), -5);
        assert_eq!(Kind::SmallInt.received(&300i16.to_be_bytes()), 300);
        assert_eq!(Kind::Uuid.from(Kind::TimestampTz, -1), 946_684_799_999);
        assert_eq!(Kind::Uuid.received(b"\xff\x90\xab\xcd\xef\x01\x70\x00"), 0xff90_abcd_ef01);
    }

    #[test]
    fn names_end_with_the_date() {
        assert_eq!(Kind::Date.suffix(8766), "20240101");
        assert_eq!(Kind::TimestampTz.suffix(8766 * 86_400_000_000 + 6 * 3_600_000_000), "20240101_0600");
        assert_eq!(Kind::BigInt.suffix(-10), "m10");
    }

    #[test]
    fn uuids_have_a_time() {
        let mut uuid = *b"\x01\x90\xab\xcd\xef\x01\x70\x00\x80\x00\x00\x00\x00\x00\x00\x00";
        let value = Datum::from(uuid.as_mut_ptr());
        // SAFETY: the datum points to the 16 bytes of `uuid`.
        unsafe {
            assert_eq!(Kind::Uuid.tick(value), 0x0190_abcd_ef01);
            assert!(Kind::Uuid.has_time(value));
        }
        uuid[6] = 0x40;
        // SAFETY: the datum points to the 16 bytes of `uuid`.
        unsafe { assert!(!Kind::Uuid.has_time(Datum::from(uuid.as_mut_ptr()))) };
    }
}
