//! Arbitrary-precision variance, for numerics whose squares or sums the `numeric` type might round or overflow.

use super::wire::{Reader, put};
use num_bigint::{BigInt, Sign};
use orochi_encoding::NumericParts;

/// `NUMERIC_MAX_DISPLAY_SCALE`: quotients and roots have no more decimal places.
const MAX_RESULT_SCALE: i64 = 1000;
/// `NUMERIC_MIN_SIG_DIGITS`.
const MIN_SIGNIFICANT_DIGITS: i64 = 16;

/// Whether a numeric needs this module. Within these bounds, a root and its guard digits fit [`MAX_RESULT_SCALE`].
pub fn is_extreme(numeric: &[u8]) -> bool {
    matches!(NumericParts::of(numeric), Some(NumericParts::Finite { scale, weight, .. }) if scale > 150 || weight > 50)
}

/// A count, a sum with `scale` decimal places, and a sum of squares with twice as many.
#[derive(Debug, Default, Clone)]
pub struct BigMoments {
    pub count: u64,
    scale: u32,
    sum: BigInt,
    squares: BigInt,
}

impl BigMoments {
    /// `None` for NaN and infinity.
    pub fn of_value(numeric: &[u8]) -> Option<Self> {
        let (sum, scale) = parse(numeric)?;
        Some(Self { count: 1, scale, squares: &sum * &sum, sum })
    }

    /// `None` for NaN and infinity.
    pub fn of_sums(count: u64, sum: &[u8], squares: &[u8]) -> Option<Self> {
        let ((sum, scale), (squares, squares_scale)) = (parse(sum)?, parse(squares)?);
        Some(Self { count, scale, sum, squares: shift(&squares, 2 * i64::from(scale) - i64::from(squares_scale)) })
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + (self.sum.bits() + self.squares.bits()) as usize / 8
    }

    pub fn add(&mut self, other: &Self) {
        let scale = self.scale.max(other.scale);
        let (ours, theirs) = (i64::from(scale - self.scale), i64::from(scale - other.scale));
        self.sum = shift(&self.sum, ours) + shift(&other.sum, theirs);
        self.squares = shift(&self.squares, 2 * ours) + shift(&other.squares, 2 * theirs);
        self.count += other.count;
        self.scale = scale;
    }

    pub fn save(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&self.scale.to_le_bytes());
        put(out, Some(&self.sum.to_signed_bytes_le()));
        put(out, Some(&self.squares.to_signed_bytes_le()));
    }

    /// Reads what [`Self::save`] wrote.
    pub fn load(from: &mut Reader<'_>) -> Option<Self> {
        let (count, scale) = (u64::from_le_bytes(from.array()?), u32::from_le_bytes(from.array()?));
        let mut integer = || from.value()?.map(BigInt::from_signed_bytes_le);
        Some(Self { count, scale, sum: integer()?, squares: integer()? })
    }

    /// The variance or its root as a numeric literal, with PostgreSQL's scale and rounding.
    pub fn variance(&self, sample: bool, root: bool) -> String {
        let numerator = &self.squares * self.count - &self.sum * &self.sum;
        if numerator.sign() != Sign::Plus {
            return "0".into();
        }
        // A positive numerator implies at least two values.
        let denominator = BigInt::from(self.count) * (self.count - u64::from(sample));
        let squared_scale = 2 * i64::from(self.scale);
        let (above, below) = (leading_digit(&numerator, squared_scale), leading_digit(&denominator, 0));
        let weight = above.0 - below.0 - i64::from(above.1 <= below.1);
        let scale = (MIN_SIGNIFICANT_DIGITS - 4 * weight).max(squared_scale).min(MAX_RESULT_SCALE);
        let round = |doubled: BigInt| (doubled + 1u8) / 2u8;
        let variance = round(shift(&(numerator * 2u8), scale - squared_scale) / denominator);
        let result = if root { round(shift(&(variance * 4u8), scale).sqrt()) } else { variance };
        format!("{result}e-{scale}")
    }
}

/// Multiplies by a power of ten, and truncates.
fn shift(value: &BigInt, exponent: i64) -> BigInt {
    let power = BigInt::from(10).pow(exponent.unsigned_abs() as u32);
    if exponent < 0 { value / power } else { value * power }
}

/// The weight and value of the first base-10,000 digit of a positive scaled integer.
fn leading_digit(value: &BigInt, scale: i64) -> (i64, u16) {
    let (_, digits) = value.to_radix_be(10);
    let exponent = digits.len() as i64 - 1 - scale;
    let leading = digits.iter().chain(&[0; 3]).take(exponent.rem_euclid(4) as usize + 1);
    (exponent.div_euclid(4), leading.fold(0, |number, digit| number * 10 + u16::from(*digit)))
}

/// A finite numeric as an integer and its scale.
fn parse(numeric: &[u8]) -> Option<(BigInt, u32)> {
    let NumericParts::Finite { negative, scale, weight, digits } = NumericParts::of(numeric)? else { return None };
    let digits = digits.as_chunks().0.iter().map(|digit| u16::from_le_bytes(*digit));
    let exponent = 4 * (i64::from(weight) + 1 - digits.len() as i64) + i64::from(scale);
    let pairs: Vec<u8> = digits.flat_map(|digit| [(digit / 100) as u8, (digit % 100) as u8]).collect();
    let mantissa = BigInt::from_radix_be(if negative { Sign::Minus } else { Sign::Plus }, &pairs, 100)?;
    Some((shift(&mantissa, exponent), scale.into()))
}
