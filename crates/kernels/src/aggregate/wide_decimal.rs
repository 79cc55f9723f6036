//! Reads numerics that exceed 64 bits, such as quotients, as scaled 128-bit integers.

use crate::wide::Wide;
use std::cmp::Ordering;

/// Starts a 24-byte varlena that only sums accept in place of a numeric, which never has this header. A scale byte and a 120-bit integer follow.
pub const SUMMAND_HEADER: i64 = 0xe000 << 32 | 24 << 2;
/// Leaves room for sums.
const MAX_DIGITS: u32 = 32;

/// The integer and its scale; `None` for NaN, infinity and values with too many digits.
#[inline(always)]
pub fn parse(numeric: &[u8]) -> Option<(i128, u8)> {
    parse_packed(numeric).or_else(|| parse_digits(numeric))
}

/// The same for a value at the start of `bytes`, if it has a [`SUMMAND_HEADER`].
#[inline(always)]
pub fn parse_packed(bytes: &[u8]) -> Option<(i128, u8)> {
    let (header, rest) = bytes.split_first_chunk()?;
    let bits = rest.first_chunk()?;
    if i64::from_le_bytes(*header) == SUMMAND_HEADER { Some((i128::from_le_bytes(*bits) >> 8, bits[0])) } else { None }
}

fn parse_digits(numeric: &[u8]) -> Option<(i128, u8)> {
    let Wide { value, scale } = Wide::parse(numeric)?;
    (value.unsigned_abs() < 10u128.pow(MAX_DIGITS) && scale as u32 <= MAX_DIGITS).then_some((value, scale as u8))
}

/// `value` times a power of ten, unless that overflows.
#[inline(always)]
pub fn shifted(value: i128, places: u8) -> Option<i128> {
    Wide { value, scale: 0 }.at_scale(places.into())
}

/// Compares two integers with their scales.
#[inline(always)]
pub fn compare_scaled(a: (i64, u8), b: (i64, u8)) -> Ordering {
    let aligned = |(value, scale): (i64, u8)| {
        shifted(value.into(), a.1.max(b.1) - scale).unwrap_or_else(|| i128::from(value.signum()) * i128::MAX)
    };
    if a.1 == b.1 { a.0.cmp(&b.0) } else { aligned(a).cmp(&aligned(b)) }
}

/// A quotient with the scale that `numeric` division chooses: at least 16 significant digits, estimated from the leading base-10,000 digits.
pub fn quotient(total: i128, scale: u8, count: u64) -> Option<(i128, u8)> {
    let Wide { value, scale } =
        Wide { value: total, scale: scale.into() }.divide(Wide { value: count.into(), scale: 0 })?;
    (scale as u32 <= MAX_DIGITS).then_some((value, scale as u8))
}
