//! Reads numerics that exceed 64 bits, such as quotients, as scaled 128-bit integers.

use orochi_encoding::NumericParts;

/// Leaves room for sums.
const MAX_DIGITS: u32 = 32;

/// The integer and its scale; `None` for NaN, infinity and values with too many digits.
pub fn parse(numeric: &[u8]) -> Option<(i128, u8)> {
    let NumericParts::Finite { negative: is_negative, scale, weight, digits } = NumericParts::of(numeric)? else {
        return None;
    };
    let scale = u32::from(scale);
    let digits = digits.as_chunks().0;
    let mantissa = digits
        .iter()
        .try_fold(0u128, |sum, digit| sum.checked_mul(10_000)?.checked_add(u16::from_le_bytes(*digit).into()))?;
    let exponent = 4 * (i32::from(weight) + 1 - digits.len() as i32) + scale as i32;
    let power = 10u128.checked_pow(exponent.unsigned_abs())?;
    // The last base-10,000 digit is padded with zeros beyond the scale.
    let magnitude = if exponent < 0 { mantissa / power } else { mantissa.checked_mul(power)? };
    let fits = magnitude < 10u128.pow(MAX_DIGITS) && scale <= MAX_DIGITS;
    fits.then(|| (if is_negative { -(magnitude as i128) } else { magnitude as i128 }, scale as u8))
}
