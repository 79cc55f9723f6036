//! Converts Parquet values to datums without going through text.
//!
//! A cast declines every value that needs rounding or is invalid. Those take the same path as in a pipeline, through the
//! [`Converter`], which also supplies the error messages.

use super::datums::{Cell, Heap, Target};
use super::parquet_values::{Logical, UNIX_EPOCH_JULIAN_DAY};
use super::record::{Item, MICROS, NANOS, RecordWriter};
use super::typed::{Casts, Converter, Node, SqlType};
use orochi_encoding::Decimal;
use parquet::basic::Type;
use parquet::data_type::{ByteArray, FixedLenByteArray, Int96};
use std::ops::RangeInclusive;
use std::rc::Rc;

/// From 1970, where Parquet counts from, to 2000, where PostgreSQL does.
pub const EPOCH_DAYS: i64 = 10_957;
pub const EPOCH_MICROS: i64 = EPOCH_DAYS * DAY_MICROS;
const DAY_MICROS: i64 = 86_400 * MICROS;
/// The years 1 to 9999, in days since 1970.
const COMMON_DAYS: RangeInclusive<i64> = -719_162..=2_932_896;
const MAX_DIGITS: u32 = 18;

/// A decoded value.
pub trait Physical {
    /// A number, or the bits of a float.
    fn integer(&self) -> Option<i64>;

    #[inline]
    fn bytes(&self) -> Option<&[u8]> {
        None
    }

    /// Equal only for equal values, while both exist. Entries of a dictionary are identified by their address.
    #[inline]
    fn identity(&self) -> Option<u64> {
        match self.bytes() {
            Some(bytes) => Some((bytes.as_ptr().addr() as u64) << 8 | u64::from(u8::try_from(bytes.len()).ok()?)),
            None => self.integer().map(i64::cast_unsigned),
        }
    }
}

macro_rules! physical {
    ($($type:ty: |$value:ident| $integer:expr $(, $bytes:expr)?;)+) => {$(
        impl Physical for $type {
            #[inline]
            fn integer(&self) -> Option<i64> {
                let $value = self;
                $integer
            }
            $(
                #[inline]
                fn bytes(&self) -> Option<&[u8]> {
                    let $value = self;
                    Some($bytes)
                }
            )?
        }
    )+};
}

physical! {
    bool: |value| Some((*value).into());
    i32: |value| Some((*value).into());
    i64: |value| Some(*value);
    f32: |value| Some(value.to_bits().cast_signed().into());
    f64: |value| Some(value.to_bits().cast_signed());
    Int96: |value| unix_nanos(value);
    ByteArray: |value| big_endian(value.data()), value.data();
    FixedLenByteArray: |value| big_endian(value.data()), value.data();
}

fn unix_nanos(value: &Int96) -> Option<i64> {
    let [low, high, day] = [0, 1, 2].map(|word| i64::from(value.data()[word]));
    (day - UNIX_EPOCH_JULIAN_DAY).checked_mul(86_400 * NANOS)?.checked_add(high << 32 | low)
}

#[inline]
fn big_endian(bytes: &[u8]) -> Option<i64> {
    let (first, rest) = bytes.split_first()?;
    rest.iter().try_fold(i64::from(first.cast_signed()), |sum, byte| Some(sum.checked_mul(256)? | i64::from(*byte)))
}

pub enum Cast {
    /// Subtracts `offset` from a number within the range.
    Word {
        range: RangeInclusive<i64>,
        offset: i64,
    },
    WidenFloat,
    /// Accepts a double that is an integer of a smaller magnitude.
    WholeDouble {
        limit: f64,
    },
    /// Decodes a timestamp as its natural type, which PostgreSQL casts.
    Timestamp {
        per_second: i64,
        step: i64,
        has_zone: bool,
        to: SqlType,
        casts: Rc<dyn Casts>,
    },
    /// Accepts microseconds within the range that are multiples of `step`.
    Ticks {
        per_second: i64,
        range: RangeInclusive<i64>,
        step: i64,
        offset: i64,
    },
    Numeric {
        factor: i64,
        scale: u8,
        limit: u64,
    },
    String {
        length: usize,
        is_padded: bool,
    },
    Bytea,
    Uuid,
    /// Preserves whitespace, and the difference between `null` and NULL.
    Json,
    Decline,
}

impl Cast {
    pub fn new(physical: Type, logical: Logical, target: Target, converter: &Converter) -> Self {
        use Type::{BOOLEAN, BYTE_ARRAY, DOUBLE, FIXED_LEN_BYTE_ARRAY, FLOAT, INT32, INT64};
        match (physical, logical, target) {
            (BOOLEAN, _, Target::Boolean) | (FLOAT, _, Target::Float4) | (DOUBLE, _, Target::Float8) => {
                Self::Word { range: i64::MIN..=i64::MAX, offset: 0 }
            }
            (FLOAT, _, Target::Float8) => Self::WidenFloat,
            (DOUBLE, _, Target::Integer { bits }) => Self::WholeDouble { limit: (1_u64 << (bits - 1)) as f64 },
            (INT32 | INT64, Logical::None, Target::Integer { bits })
            | (_, Logical::Decimal { scale: 0 }, Target::Integer { bits }) => {
                Self::Word { range: i64::MIN >> (64 - bits)..=i64::MAX >> (64 - bits), offset: 0 }
            }
            (_, Logical::Unsigned, Target::Integer { bits }) => {
                Self::Word { range: 0..=i64::MAX >> (64 - bits), offset: 0 }
            }
            (INT32 | INT64, Logical::None, Target::Numeric(declared)) => Self::numeric(0, declared),
            (_, Logical::Decimal { scale }, Target::Numeric(declared)) => Self::numeric(scale, declared),
            (_, Logical::Date, Target::Date) => Self::Word { range: COMMON_DAYS, offset: EPOCH_DAYS },
            (_, Logical::Time { per_second, .. }, Target::Time { digits }) => Self::ticks(per_second, digits, 0..=1, 0),
            (_, Logical::Timestamp { per_second, is_utc }, _) if let Some(casts) = &converter.casts => {
                Self::timestamp(per_second, is_utc, target, casts)
            }
            (BYTE_ARRAY, Logical::None | Logical::String | Logical::Json, Target::String { length, is_padded }) => {
                Self::String { length, is_padded }
            }
            (BYTE_ARRAY | FIXED_LEN_BYTE_ARRAY, Logical::None, Target::Bytea) => Self::Bytea,
            (FIXED_LEN_BYTE_ARRAY, Logical::None | Logical::Uuid, Target::Uuid) => Self::Uuid,
            (_, Logical::Json, Target::Json) => Self::Json,
            _ => Self::Decline,
        }
    }

    fn numeric(from: i64, declared: Option<(u32, i32)>) -> Self {
        let (precision, scale) = declared.map_or((MAX_DIGITS, from), |(precision, scale)| (precision, scale.into()));
        if from < 0 || !(from..=MAX_DIGITS.into()).contains(&scale) {
            return Self::Decline;
        }
        Self::Numeric {
            factor: 10_i64.pow((scale - from) as u32),
            scale: scale as u8,
            limit: 10_u64.pow(precision.min(MAX_DIGITS)),
        }
    }

    fn timestamp(per_second: i64, is_utc: bool, target: Target, casts: &Rc<dyn Casts>) -> Self {
        let (to, digits) = match target {
            Target::Timestamp { digits, has_zone } if has_zone == is_utc || casts.is_utc() => {
                return Self::ticks(per_second, digits, COMMON_DAYS, EPOCH_MICROS);
            }
            Target::Timestamp { digits, has_zone: true } => (SqlType::TimestampTz, digits),
            Target::Timestamp { digits, has_zone: false } => (SqlType::Timestamp, digits),
            Target::Time { digits } => (SqlType::Time, digits),
            Target::Date => (SqlType::Date, MICROS.ilog10()),
            _ => return Self::Decline,
        };
        Self::Timestamp { per_second, step: MICROS / 10_i64.pow(digits), has_zone: is_utc, to, casts: Rc::clone(casts) }
    }

    fn ticks(per_second: i64, digits: u32, days: RangeInclusive<i64>, offset: i64) -> Self {
        let (range, step) = (days.start() * DAY_MICROS..=days.end() * DAY_MICROS, MICROS / 10_i64.pow(digits));
        if per_second == MICROS && step == 1 {
            Self::Word { range, offset }
        } else {
            Self::Ticks { per_second, range, step, offset }
        }
    }

    #[inline(always)]
    pub fn apply(&self, value: &impl Physical, heap: &mut Heap) -> Option<Cell> {
        match *self {
            Self::Word { ref range, offset } => {
                value.integer().filter(|number| range.contains(number)).map(|number| Cell::word(number - offset))
            }
            Self::WidenFloat => f64::from(f32::from_bits(value.integer()? as u32)).integer().map(Cell::word),
            Self::Ticks { per_second, ref range, step, offset } => {
                let micros = exact_micros(value.integer()?, per_second, step)?;
                range.contains(&micros).then(|| Cell::word(micros - offset))
            }
            Self::Timestamp { per_second, step, has_zone, to, ref casts } => {
                let micros = exact_micros(value.integer()?, per_second, step)
                    .filter(|micros| COMMON_DAYS.contains(&(micros / DAY_MICROS)))?;
                casts.timestamp(micros - EPOCH_MICROS, has_zone, to).map(Cell::word)
            }
            Self::WholeDouble { limit } => {
                let number = f64::from_bits(value.integer()?.cast_unsigned());
                (number.abs() < limit && number.fract() == 0.0).then(|| Cell::word(number as i64))
            }
            Self::Numeric { factor, scale, limit } => {
                let decimal = Decimal { value: value.integer()?.checked_mul(factor)?, scale };
                (decimal.value.unsigned_abs() < limit && decimal.is_small()).then(|| {
                    let mut numeric = [0; Decimal::MAX_LEN];
                    let length = decimal.render(&mut numeric);
                    heap.varlena(&numeric[size_of::<u32>()..length], 0)
                })
            }
            Self::String { length, is_padded } => {
                let bytes = value.bytes()?;
                let characters = if is_plain_ascii(bytes) { bytes.len() } else { valid_text(bytes)?.chars().count() };
                let spare = length.checked_sub(characters)?;
                Some(heap.varlena(bytes, if is_padded { spare } else { 0 }))
            }
            Self::Bytea => Some(heap.varlena(value.bytes()?, 0)),
            Self::Uuid => value.bytes().filter(|bytes| bytes.len() == 16).map(|bytes| heap.unaligned(bytes)),
            Self::Json => Some(heap.text(valid_text(value.bytes()?)?)),
            Self::Decline => None,
        }
    }
}

/// `None` unless the result is a multiple of `step`.
#[inline]
fn exact_micros(ticks: i64, per_second: i64, step: i64) -> Option<i64> {
    let micros = match per_second {
        NANOS => (ticks % 1000 == 0).then_some(ticks / 1000),
        _ => ticks.checked_mul(MICROS / per_second),
    };
    micros.filter(|micros| micros % step == 0)
}

/// Whether all bytes are between 1 and 127.
#[inline]
fn is_plain_ascii(bytes: &[u8]) -> bool {
    const ONES: u64 = u64::MAX / 255;
    let Some(last) = bytes.last_chunk() else { return bytes.iter().all(|byte| byte.cast_signed() > 0) };
    let flags = |word: &[u8; 8]| u64::from_le_bytes(*word) | u64::from_le_bytes(*word).wrapping_sub(ONES);
    bytes.as_chunks().0.iter().fold(flags(last), |all, word| all | flags(word)) & ONES << 7 == 0
}

fn valid_text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

/// The conversion of nested values, and of those that a cast declines.
pub struct Fallback {
    pub record: RecordWriter,
    pub converter: Converter,
}

impl Fallback {
    /// Consumes the value in `record`.
    pub fn convert(&mut self, heap: &mut Heap) -> Cell {
        let convert = || self.converter.convert_node(Node::of(Item::new(&self.record.bytes))?);
        let cell = match self.record.error().map_or_else(convert, Err) {
            Ok(text) => text.map_or(Cell::NULL, |text| heap.text(&text)),
            Err(error) => heap.invalid(&error),
        };
        self.record.clear();
        self.record.bytes.shrink_to(64 << 10);
        cell
    }
}
