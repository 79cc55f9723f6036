//! Writes scalar datums. A type that Parquet cannot hold exactly is written in its text form.

use super::{NumericAs, TypeOptions, Unwritable};
use crate::pg::copy::typed::precision_and_scale;
use crate::pg::executor::values::{plain, pointed_bytes};
use crate::pg::fmgr::function::call;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::types::encoding::{database_is_utf8, database_to_utf8};
use crate::pg::types::exact_text::ExactText;
use orochi_encoding::{Decimal, NumericParts, varlena_content};
use orochi_formats::parquet_writer::{EPOCH_DAYS, EPOCH_MICROS, Levels, Scalar, Writer};
use std::ffi::CStr;

/// The widest decimal that all readers support.
const MAX_PRECISION: u8 = 38;

#[repr(u8)]
pub enum Encoder {
    /// Sign-extends a datum that has so many unused bits.
    Word {
        shift: u32,
    },
    Oid,
    /// With `allows_infinity`, infinity becomes the largest value, as in DuckDB.
    Date {
        allows_infinity: bool,
    },
    Timestamp {
        allows_infinity: bool,
    },
    Decimal {
        scale: u8,
    },
    WideDecimal {
        scale: u8,
    },
    NumericAsDouble,
    Uuid,
    Bytes,
    /// `character(n)`, without its padding.
    Padded,
    Text {
        output: Box<pg_sys::FmgrInfo>,
        is_padded: bool,
    },
}

pub fn function(oid: Oid) -> pg_sys::FmgrInfo {
    let mut info = pg_sys::FmgrInfo::default();
    // SAFETY: a catalog lookup that fills in the structure.
    unsafe { pg_sys::fmgr_info(oid, &mut info) };
    info
}

impl Encoder {
    pub fn new(kind: Oid, typmod: i32, is_nested: bool, options: TypeOptions) -> (Self, Scalar) {
        let TypeOptions { allows_infinity, numeric_as } = options;
        let (word, is_padded) = (|bits: u32| Self::Word { shift: 64 - bits }, kind == pg_sys::BPCHAROID && typmod >= 0);
        match kind {
            pg_sys::BOOLOID => (word(8), Scalar::Boolean),
            pg_sys::INT2OID => (word(16), Scalar::Int16),
            pg_sys::INT4OID => (word(32), Scalar::Int32),
            pg_sys::INT8OID => (word(64), Scalar::Int64),
            pg_sys::OIDOID => (Self::Oid, Scalar::Int64),
            pg_sys::FLOAT4OID => (word(32), Scalar::Float),
            pg_sys::FLOAT8OID => (word(64), Scalar::Double),
            pg_sys::TIMEOID => (word(64), Scalar::Time),
            pg_sys::DATEOID => (Self::Date { allows_infinity }, Scalar::Date),
            pg_sys::TIMESTAMPOID | pg_sys::TIMESTAMPTZOID => {
                (Self::Timestamp { allows_infinity }, Scalar::Timestamp { is_utc: kind == pg_sys::TIMESTAMPTZOID })
            }
            pg_sys::NUMERICOID if let Some(decimal) = Self::decimal(typmod) => decimal,
            pg_sys::NUMERICOID if let Some(NumericAs::Decimal { scale }) = numeric_as => {
                (Self::WideDecimal { scale }, Scalar::WideDecimal { precision: MAX_PRECISION, scale })
            }
            pg_sys::NUMERICOID if matches!(numeric_as, Some(NumericAs::Double)) => {
                (Self::NumericAsDouble, Scalar::Double)
            }
            pg_sys::UUIDOID => (Self::Uuid, Scalar::Uuid),
            pg_sys::BYTEAOID => (Self::Bytes, Scalar::Binary),
            pg_sys::TEXTOID | pg_sys::VARCHAROID | pg_sys::BPCHAROID if database_is_utf8() => {
                (if is_padded { Self::Padded } else { Self::Bytes }, Scalar::String)
            }
            _ => {
                let mut output = pg_sys::InvalidOid;
                // SAFETY: a system cache lookup, which writes to locals and raises an error for an unknown type.
                unsafe { pg_sys::getTypeOutputInfo(kind, &mut output, &mut false) };
                // Within a list or struct, the reader could not tell JSON's null from NULL.
                let is_json = matches!(kind, pg_sys::JSONOID | pg_sys::JSONBOID) && !is_nested;
                (
                    Self::Text { output: Box::new(function(output)), is_padded },
                    if is_json { Scalar::Json } else { Scalar::String },
                )
            }
        }
    }

    fn decimal(typmod: i32) -> Option<(Self, Scalar)> {
        let (precision, scale) = precision_and_scale(typmod)?;
        let scale = u8::try_from(scale).ok()?;
        match u8::try_from(precision).ok()?.max(scale) {
            precision @ ..=18 => Some((Self::Decimal { scale }, Scalar::Decimal { precision, scale })),
            precision @ 19..=MAX_PRECISION => {
                Some((Self::WideDecimal { scale }, Scalar::WideDecimal { precision, scale }))
            }
            _ => None,
        }
    }

    /// # Safety
    /// The value must have the encoder's type.
    #[inline(always)]
    pub unsafe fn write(
        &mut self,
        value: Datum,
        leaf: usize,
        levels: Levels,
        out: &mut Writer,
    ) -> Result<(), Unwritable> {
        let raw = value.value() as i64;
        let mut bytes = |bytes: &[u8]| out.bytes(leaf, levels, bytes).map_err(|_| Unwritable::OutOfMemory);
        // SAFETY: each variant is chosen only for types with the representation that it reads.
        let word = unsafe {
            match *self {
                Self::Word { shift } => raw << shift >> shift,
                Self::Oid => i64::from(raw as u32),
                Self::Date { allows_infinity } => {
                    since_1970(i64::from(raw as i32), EPOCH_DAYS, i32::MAX.into(), allows_infinity)?
                }
                Self::Timestamp { allows_infinity } => since_1970(raw, EPOCH_MICROS, i64::MAX, allows_infinity)?,
                Self::Decimal { scale } => match Decimal::parse_small(varlena(value)) {
                    Some(decimal) if decimal.scale == scale => decimal.value,
                    _ => i64::try_from(unscaled(varlena(value), scale)?).map_err(|_| Unwritable::OutOfRange)?,
                },
                Self::WideDecimal { scale } => return bytes(&unscaled(varlena(value), scale)?.to_be_bytes()),
                Self::NumericAsDouble => call(pg_sys::F_FLOAT8_NUMERIC, [value]).value() as i64,
                Self::Uuid => return bytes(pointed_bytes(value, 16)),
                Self::Bytes => return bytes(varlena_content(varlena(value)).unwrap_or_default()),
                Self::Padded => return bytes(unpadded(varlena_content(varlena(value)).unwrap_or_default())),
                Self::Text { ref mut output, is_padded } => {
                    let _exact = ExactText::begin();
                    let text = CStr::from_ptr(pg_sys::OutputFunctionCall(&raw mut **output, value)).to_bytes();
                    return bytes(&database_to_utf8(if is_padded { unpadded(text) } else { text }));
                }
            }
        };
        out.word(leaf, levels, word);
        Ok(())
    }
}

/// The detoasted value with its header.
///
/// # Safety
/// The value must be a varlena that outlives the result.
#[inline(always)]
unsafe fn varlena<'a>(value: Datum) -> &'a [u8] {
    // SAFETY: a varlena has at least one header byte, which tells its kind.
    unsafe {
        let is_toasted = pgrx::varatt_is_1b_e(value.cast_mut_ptr()) || pgrx::varatt_is_4b_c(value.cast_mut_ptr());
        pointed_bytes(if is_toasted { plain(value, -1) } else { value }, -1)
    }
}

/// Compares words, because a loop over bytes mispredicts for each value.
#[inline]
fn unpadded(mut text: &[u8]) -> &[u8] {
    while let Some(last) = text.last_chunk() {
        let spaces = (u64::from_le_bytes(*last) ^ u64::from_le_bytes([b' '; 8])).leading_zeros() as usize / 8;
        text = &text[..text.len() - spaces];
        if spaces < 8 {
            return text;
        }
    }
    &text[..text.iter().rposition(|byte| *byte != b' ').map_or(0, |last| last + 1)]
}

#[inline]
fn since_1970(value: i64, epoch: i64, infinity: i64, allows_infinity: bool) -> Result<i64, Unwritable> {
    match value.unsigned_abs() >= infinity.unsigned_abs() {
        true => allows_infinity.then_some(value.signum() * infinity).ok_or(Unwritable::Infinite),
        false => (value < infinity - epoch).then(|| value + epoch).ok_or(Unwritable::OutOfRange),
    }
}

/// A numeric times ten to the power of `scale`, if that is an integer.
fn unscaled(numeric: &[u8], scale: u8) -> Result<i128, Unwritable> {
    if let Some(decimal) = Decimal::parse(numeric).filter(|decimal| decimal.scale == scale) {
        return Ok(decimal.value.into());
    }
    let Some(NumericParts::Finite { negative, weight, digits, .. }) = NumericParts::of(numeric) else {
        return Err(Unwritable::NotANumber);
    };
    let sum = digits.as_chunks().0.iter().zip(0..).try_fold(0_i128, |sum, (digit, index)| {
        let (digit, exponent) =
            (i128::from(u16::from_ne_bytes(*digit)), 4 * (i32::from(weight) - index) + i32::from(scale));
        let power = 10_i128.checked_pow(exponent.unsigned_abs())?;
        sum.checked_add(if exponent >= 0 {
            digit.checked_mul(power)?
        } else {
            (digit % power == 0).then_some(digit / power)?
        })
    });
    let sum = sum.filter(|sum| *sum < 10_i128.pow(MAX_PRECISION.into())).ok_or(Unwritable::TooManyDigits)?;
    Ok(if negative { -sum } else { sum })
}
