//! Numerics as scaled 128-bit integers, with PostgreSQL's result scales.

mod logarithm;
mod square_root;
mod stored;

use orochi_encoding::NumericParts;
pub use stored::{ScaledNumerics, StoredNumerics};

/// The powers of ten that fit an `i128`.
pub const POWERS: [u128; 39] = {
    let mut powers = [1; 39];
    let mut exponent = 1;
    while exponent < powers.len() {
        powers[exponent] = powers[exponent - 1] * 10;
        exponent += 1;
    }
    powers
};
/// The largest magnitudes that can be multiplied by [`POWERS`].
const MAX_SCALABLE: [u128; 39] = {
    let mut limits = POWERS;
    let mut exponent = 0;
    while exponent < limits.len() {
        limits[exponent] = i128::MAX as u128 / POWERS[exponent];
        exponent += 1;
    }
    limits
};
pub const MAX_SCALE: i32 = 38;
/// PostgreSQL's `NUMERIC_MIN_SIG_DIGITS`.
pub const QUOTIENT_DIGITS: i32 = 16;

/// Ten to a power; `None` if that is negative or too large.
#[inline(always)]
pub fn power(exponent: i32) -> Option<u128> {
    POWERS.get(exponent as usize).copied()
}

#[inline(always)]
fn quotient(dividend: u128, divisor: u128) -> u128 {
    if (dividend | divisor) >> 64 == 0 { (dividend as u64 / divisor as u64).into() } else { dividend / divisor }
}

#[derive(Clone, Copy)]
pub enum Rounding {
    /// Ties round away from zero.
    Nearest,
    TowardZero,
    Floor,
    Ceiling,
}

impl Rounding {
    /// What to add to a magnitude before a truncating division by `divisor`, which is not zero.
    #[inline(always)]
    pub fn bias(self, is_negative: bool, divisor: u128) -> u128 {
        match (self, is_negative) {
            (Self::Nearest, _) => divisor / 2,
            (Self::Floor, true) | (Self::Ceiling, false) => divisor - 1,
            _ => 0,
        }
    }
}

/// `value` divided by ten to the power of `scale`, which is also the display scale. Operations return `None` on overflow.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wide {
    pub value: i128,
    pub scale: i32,
}

impl Wide {
    #[inline(always)]
    fn signed(is_negative: bool, magnitude: u128, scale: i32) -> Option<Self> {
        let value = i128::try_from(magnitude).ok()?;
        Some(Self { value: if is_negative { value.wrapping_neg() } else { value }, scale })
    }

    /// Two words: 120 bits of value and 8 of scale.
    #[inline(always)]
    pub fn pack(self) -> Option<[i64; 2]> {
        let bits = self.value << 8 | i128::from(self.scale);
        (self.value.unsigned_abs() < 1 << 117 && self.scale <= MAX_SCALE).then_some([bits as i64, (bits >> 64) as i64])
    }

    #[inline(always)]
    pub fn unpack([low, high]: [i64; 2]) -> Self {
        Self { value: (i128::from(high) << 64 | i128::from(low as u64)) >> 8, scale: (low & 0xff) as i32 }
    }

    /// Reads a finite numeric with its varlena header.
    pub fn parse(numeric: &[u8]) -> Option<Self> {
        let NumericParts::Finite { negative, scale, weight, digits } = NumericParts::of(numeric)? else { return None };
        let (digits, scale) = (digits.as_chunks().0, i32::from(scale));
        if digits.len() > 9 || scale > MAX_SCALE {
            return None;
        }
        let mantissa = digits.iter().fold(0, |sum, digit| sum * 10_000 + u128::from(u16::from_le_bytes(*digit)));
        let magnitude = match 4 * (i32::from(weight) + 1 - digits.len() as i32) + scale {
            exponent @ 0.. => mantissa.checked_mul(power(exponent)?)?,
            exponent => quotient(mantissa, power(-exponent)?),
        };
        Self::signed(negative, magnitude, scale)
    }

    /// A value with a scale of up to [`MAX_SCALE`] as a numeric in the short format, with a four-byte varlena header.
    #[inline]
    pub fn render(self, image: &mut [u16; 16]) {
        let fraction = (self.scale + 3) / 4;
        let (mut rest, padding, mut carry) =
            (self.value.unsigned_abs(), POWERS[(4 * fraction - self.scale) as usize] as u64, 0);
        // Right-aligned in the first half, so that a copy of fixed length can left-align them.
        let (mut digits, mut first) = ([0u16; 24], 12);
        while rest > 0 || carry > 0 {
            let upper = if rest < POWERS[16] { 0 } else { quotient(rest, POWERS[16]) };
            // Padding each group of digits separately cannot overflow.
            let padded = (rest - upper * POWERS[16]) as u64 * padding + carry;
            let part = padded % POWERS[16] as u64;
            carry = padded / POWERS[16] as u64;
            let (high, low) = ((part / 100_000_000) as u32, (part % 100_000_000) as u32);
            let group = [high / 10_000, high % 10_000, low / 10_000, low % 10_000].map(|digit| digit as u16);
            digits[first - 4..first].copy_from_slice(&group);
            (rest, first) = (upper, first - 4);
        }
        first += digits[first..12].iter().take_while(|digit| **digit == 0).count();
        let count = digits[first..12].iter().rposition(|digit| *digit != 0).map_or(0, |last| last + 1);
        let weight = if count == 0 { 0 } else { 11 - first as i32 - fraction };
        let header = 0x8000 | u16::from(self.value < 0) << 13 | (self.scale as u16) << 7 | weight as u16 & 0x7f;
        image[..3].copy_from_slice(&[(6 + 2 * count as u16) << 2, 0, header]);
        image[3..15].copy_from_slice(&digits[first..first + 12]);
    }

    /// Reads an optional minus sign and up to 19 digits, possibly with a decimal point between them.
    #[inline]
    pub fn from_text(text: &[u8]) -> Option<Self> {
        let digits = Some(text.strip_prefix(b"-").unwrap_or(text)).filter(|digits| (1..=19).contains(&digits.len()))?;
        let (mut magnitude, mut scale) = (0u64, 0);
        for (index, byte) in digits.iter().enumerate() {
            match byte {
                b'0'..=b'9' => magnitude = magnitude * 10 + u64::from(byte - b'0'),
                b'.' if scale == 0 && index + 1 < digits.len() => scale = digits.len() - index - 1,
                _ => return None,
            }
        }
        Self::signed(digits.len() < text.len(), magnitude.into(), scale as i32)
    }

    /// Rounds a float to significant digits and drops trailing zeros, like `printf("%.*g")`.
    #[inline]
    pub fn from_float(float: f64, digits: i32) -> Option<Self> {
        if !(1e-6..1e15).contains(&float.abs()) {
            return (float == 0.0).then(Self::default);
        }
        let exponent = (float.abs().to_bits() >> 52) as i32 - 1023;
        let (mantissa, shift) = (u128::from(float.to_bits() & ((1 << 52) - 1) | 1 << 52), 52 - exponent);
        // 1233 / 4096 approximates log10(2). The estimate of the scale is exact or too large by one.
        let mut scale = digits - 1 - ((exponent * 1233) >> 12);
        scale -= i32::from((mantissa * power(scale)?) >> shift >= power(digits)?);
        let exact = mantissa * power(scale)?;
        let mut magnitude = ((exact + (1 << (shift - 1)) - 1 + (exact >> shift & 1)) >> shift) as u64;
        for (zeros, unit) in [(8, 100_000_000), (4, 10_000), (2, 100), (1, 10)] {
            if scale >= zeros && magnitude.is_multiple_of(unit) {
                (magnitude, scale) = (magnitude / unit, scale - zeros);
            }
        }
        Self::signed(float < 0.0, magnitude.into(), scale)
    }

    /// The nearest double.
    #[inline(always)]
    pub fn to_float(self) -> Option<f64> {
        if self.value.unsigned_abs() <= 1 << 53 && self.scale <= 18 {
            // Both operands are exact, so the quotient is correctly rounded.
            return Some(self.value as i64 as f64 / power(self.scale)? as i64 as f64);
        }
        self.to_float_by_division()
    }

    /// Divides by the scale's power of five, with 64 bits or more left and a sticky bit, so that only the conversion rounds.
    fn to_float_by_division(self) -> Option<f64> {
        let fives = u128::from(u64::try_from(power(self.scale)? >> self.scale).ok()?);
        let shift = self.value.unsigned_abs().leading_zeros() as i32 % 128;
        let dividend = self.value.unsigned_abs() << shift;
        let quotient = dividend / fives;
        let twos = f64::from_bits(((1023 - shift - self.scale) as u64) << 52);
        let magnitude = (quotient | u128::from(quotient * fives != dividend)) as f64 * twos;
        Some(if self.value < 0 { -magnitude } else { magnitude })
    }

    /// The integer at a scale that is not smaller.
    #[inline(always)]
    pub fn at_scale(self, scale: i32) -> Option<i128> {
        // Scales vary from row to row, so a test for equal ones would often be mispredicted.
        let places = scale.wrapping_sub(self.scale) as usize;
        (self.value.unsigned_abs() <= *MAX_SCALABLE.get(places)?)
            .then(|| self.value.wrapping_mul(POWERS[places] as i128))
    }

    /// Applies an operation to both integers at the larger scale.
    #[inline(always)]
    pub fn aligned(self, other: Self, apply: impl Fn(i128, i128) -> Option<i128>) -> Option<Self> {
        let scale = self.scale.max(other.scale);
        Some(Self { value: apply(self.at_scale(scale)?, other.at_scale(scale)?)?, scale })
    }

    #[inline(always)]
    pub fn multiply(self, other: Self) -> Option<Self> {
        // An unsigned product is much cheaper to check for overflow.
        let magnitude = self.value.unsigned_abs().checked_mul(other.value.unsigned_abs())?;
        Self::signed((self.value ^ other.value) < 0, magnitude, self.scale + other.scale)
    }

    /// The weight of the first base-10,000 digit.
    #[inline(always)]
    fn weight(self) -> Option<i32> {
        let magnitude = self.value.unsigned_abs();
        if magnitude == 0 {
            return Some(0);
        }
        let estimate = (magnitude.bit_width() as i32 * 1233) >> 12;
        Some((estimate - i32::from(magnitude < power(estimate)?) - self.scale) >> 2)
    }

    /// The weight and value of the first base-10,000 digit.
    #[inline(always)]
    fn leading_digit(self) -> Option<(i32, u128)> {
        let magnitude = self.value.unsigned_abs();
        if magnitude == 0 {
            return Some((0, 0));
        }
        let weight = self.weight()?;
        let exponent = self.scale + 4 * weight;
        Some((weight, quotient(magnitude * power((-exponent).max(0))?, power(exponent.max(0))?)))
    }

    /// The quotient, rounded to the scale that PostgreSQL's `select_div_scale` chooses.
    #[inline(always)]
    pub fn divide(self, other: Self) -> Option<Self> {
        let divisor = Some(other.value.unsigned_abs()).filter(|divisor| *divisor > 0)?;
        let ((weight, digit), (other_weight, other_digit)) = (self.leading_digit()?, other.leading_digit()?);
        let weight = weight - other_weight - i32::from(digit <= other_digit);
        let scale = (QUOTIENT_DIGITS - 4 * weight).max(self.scale).max(other.scale);
        let dividend = self.value.unsigned_abs().checked_mul(power(scale - self.scale + other.scale)?)?;
        Self::signed(
            (self.value < 0) != (other.value < 0),
            quotient(dividend.checked_add(divisor / 2)?, divisor),
            scale,
        )
    }

    /// The integer at any scale.
    #[inline]
    pub fn rounded(self, scale: i32, rounding: Rounding) -> Option<i128> {
        if scale >= self.scale {
            return self.at_scale(scale);
        }
        let (unit, is_negative) = (power(self.scale - scale)?, self.value < 0);
        let magnitude = quotient(self.value.unsigned_abs() + rounding.bias(is_negative, unit), unit);
        Some(Self::signed(is_negative, magnitude, scale)?.value)
    }
}

/// Values of all magnitudes and scales, many with trailing zeros. They are the same each time.
#[cfg(test)]
fn random_values(count: u64) -> impl Iterator<Item = Wide> {
    (0..count).map(|number| {
        let random = |stream| xxhash_rust::xxh3::xxh3_128_with_seed(&number.to_le_bytes(), stream);
        let digits = random(0) as usize % 38;
        let unit = if random(1) % 2 == 0 { 1 } else { POWERS[random(2) as usize % (digits + 1)] };
        let magnitude = (random(3) % POWERS[digits + 1] / unit * unit) as i128;
        Wide { value: if random(4) % 3 == 0 { -magnitude } else { magnitude }, scale: (random(5) % 33) as i32 }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_magnitude_renders_at_every_scale() {
        let values = POWERS.iter().flat_map(|power| [*power as i128, 1 - *power as i128, i128::MAX / *power as i128]);
        for (value, scale) in
            values.chain([i128::MIN]).flat_map(|value| (0..=MAX_SCALE).map(move |scale| (value, scale)))
        {
            let mut image = [0; 16];
            Wide { value, scale }.render(&mut image);
            let bytes: Vec<u8> =
                image.iter().flat_map(|word| word.to_le_bytes()).take(usize::from(image[0] >> 2)).collect();
            let Some(NumericParts::Finite { negative, scale: shown, weight, digits }) = NumericParts::of(&bytes) else {
                panic!("{value} at scale {scale}")
            };
            let text: String =
                digits.as_chunks().0.iter().map(|digit| format!("{:04}", u16::from_le_bytes(*digit))).collect();
            let len = (4 * (i32::from(weight) + 1) + scale) as usize;
            let magnitude: u128 = format!("{text:0<len$.len$}").parse().unwrap();
            assert_eq!((negative, magnitude, i32::from(shown)), (value < 0, value.unsigned_abs(), scale));
        }
    }
}
