//! The natural logarithm of a numeric, with PostgreSQL's digits and result scale.
//!
//! PostgreSQL computes with eight guard digits, of which its argument reduction loses up to four, and then rounds. So it returns the
//! correctly rounded logarithm unless that is almost halfway between two results. Those values are declined.

use super::{QUOTIENT_DIGITS, Wide, power};
use std::sync::LazyLock;

/// The fractional bits of a logarithm. Its error is below 2^-110.
const FRACTION_BITS: u32 = 120;
const ONE: u128 = 1 << FRACTION_BITS;
/// The bits that are kept beyond the last decimal place. Up to [`MAX_RESULT_SCALE`], the error is within the last two.
const GUARD_BITS: u32 = 16;
const MAX_RESULT_SCALE: i32 = 28;
/// The least distance from a tie, in guard bits: 1/4,096 of the last place.
const TIE_MARGIN: u128 = 16;
/// Each reduction clears so many leading bits of the mantissa's fraction.
const STEP_BITS: u32 = 7;
/// The coefficients 1/2 to 1/7 of the Mercator series, as fractions of 2^128.
const COEFFICIENTS: [u128; 6] =
    [u128::MAX / 2, u128::MAX / 3, u128::MAX / 4, u128::MAX / 5, u128::MAX / 6, u128::MAX / 7];

/// Removes the share `cut / 2^64` of a mantissa, which lowers its logarithm by `logarithm`.
#[derive(Clone, Copy)]
struct Reduction {
    cut: u64,
    logarithm: u128,
}

struct Tables {
    reductions: [[Reduction; 1 << STEP_BITS]; 2],
    ln_2: u128,
    ln_10: u128,
}

static TABLES: LazyLock<Tables> = LazyLock::new(|| {
    let reduction = |bits: u32, index: usize| {
        // Rounding down keeps the reduced mantissa at or above one.
        let cut = ((index as u128) << 64) / ((1 << bits) + index as u128);
        Reduction { cut: cut as u64, logarithm: ln_of_reciprocal(cut << 64) }
    };
    let ln_2 = ln_of_reciprocal(1 << 127);
    Tables {
        reductions: [STEP_BITS, 2 * STEP_BITS].map(|bits| std::array::from_fn(|index| reduction(bits, index))),
        ln_2,
        // 10 = 2^3 / (1 - 1/5)
        ln_10: 3 * ln_2 + ln_of_reciprocal(u128::MAX / 5),
    }
});

/// ln(1 / (1 - x)) for a fraction of 2^128 that is at most a half.
fn ln_of_reciprocal(x: u128) -> u128 {
    let powers = std::iter::successors(Some(x), |power| Some(high_product(*power, x)));
    let sum: u128 = powers.take_while(|power| *power > 0).zip(1..).map(|(power, exponent)| power / exponent).sum();
    sum >> (128 - FRACTION_BITS)
}

/// The upper half of a 256-bit product, too small by at most two.
#[inline(always)]
fn high_product(a: u128, b: u128) -> u128 {
    let halves = |value: u128| (value >> 64, u128::from(value as u64));
    let ((a_high, a_low), (b_high, b_low)) = (halves(a), halves(b));
    a_high * b_high + ((a_high * b_low) >> 64) + ((a_low * b_high) >> 64)
}

/// The logarithm of a positive integer.
#[inline(always)]
fn ln_of_integer(value: u128, tables: &Tables) -> u128 {
    let mut logarithm = u128::from(value.ilog2()) * tables.ln_2;
    // From 1 to 2, with 127 fractional bits.
    let mut mantissa = value << value.leading_zeros();
    for (reductions, bits) in tables.reductions.iter().zip([STEP_BITS, 2 * STEP_BITS]) {
        let reduction = reductions[(mantissa >> (127 - bits)) as usize % reductions.len()];
        mantissa -= high_product(mantissa, u128::from(reduction.cut) << 64);
        logarithm += reduction.logarithm;
    }
    // ln(1 + x) = x - x^2 (1/2 - x (1/3 - ...)), where x is below 2^-14.
    let x = mantissa << 1;
    let series = COEFFICIENTS.iter().rev().fold(0, |rest, coefficient| coefficient - high_product(x, rest));
    logarithm + ((x - high_product(x, high_product(x, series))) >> (128 - FRACTION_BITS))
}

impl Wide {
    /// `None` unless the value is positive, and PostgreSQL's result is certain.
    #[inline]
    pub fn ln(self) -> Option<Self> {
        let value = u128::try_from(self.value).ok().filter(|value| *value > 0)?;
        if self.scale > MAX_RESULT_SCALE {
            return None;
        }
        let tables = &*TABLES;
        let (integer, unit) = (ln_of_integer(value, tables), self.scale as u128 * tables.ln_10);
        let magnitude = integer.abs_diff(unit);
        let scale = (QUOTIENT_DIGITS - self.logarithm_weight(magnitude)?).max(self.scale);
        if scale > MAX_RESULT_SCALE {
            return None;
        }
        let scaled = high_product(magnitude, power(scale)? << (128 - FRACTION_BITS + GUARD_BITS));
        let half = 1 << (GUARD_BITS - 1);
        if (scaled % (2 * half)).abs_diff(half) <= TIE_MARGIN {
            return None;
        }
        Self::signed(integer < unit, (scaled + half) >> GUARD_BITS, scale)
    }

    /// The decimal exponent that PostgreSQL's `estimate_ln_dweight` expects of a logarithm with this magnitude.
    #[inline(always)]
    fn logarithm_weight(self, magnitude: u128) -> Option<i32> {
        let one = power(self.scale)?;
        let distance = self.value.unsigned_abs().abs_diff(one);
        if distance <= one / 10 {
            return Some(distance.checked_ilog10().map_or(0, |exponent| exponent as i32 - self.scale));
        }
        // PostgreSQL estimates the logarithm from five or more leading digits, and truncates its exponent toward zero.
        let is_near = |threshold: u128| magnitude.abs_diff(threshold) < ONE / 5_000;
        if is_near(ONE / 10) || is_near(ONE * 10) {
            return None;
        }
        Some(i32::from(magnitude > ONE * 10) - i32::from(magnitude < ONE / 10))
    }
}

#[cfg(test)]
mod tests {
    use crate::wide::random_values;
    use num_bigint::BigInt;

    const BITS: u32 = 200;

    /// 2 atanh((a - b) / (a + b)), which is ln(a / b).
    fn ln_of_ratio(a: &BigInt, b: &BigInt) -> BigInt {
        let x = ((a - b) << BITS) / (a + b);
        let square = (&x * &x) >> BITS;
        let powers = std::iter::successors(Some(x), |power| Some((power * &square) >> BITS));
        powers.take(70).zip((1..).step_by(2)).map(|(power, exponent): (_, u32)| power / exponent).sum::<BigInt>() * 2
    }

    #[test]
    fn logarithms_are_rounded_to_nearest() {
        let ln_2 = ln_of_ratio(&2.into(), &1.into());
        let ln = |value: i128| ln_of_ratio(&value.into(), &(1i128 << value.ilog2()).into()) + &ln_2 * value.ilog2();
        let ln_10 = ln(10);
        let mut computed = 0;
        for (value, result) in random_values(3_000).filter_map(|value| Some((value, value.ln()?))) {
            let exact = (ln(value.value) - &ln_10 * value.scale) * BigInt::from(10).pow(result.scale as u32);
            assert_eq!(BigInt::from(result.value), ((exact >> (BITS - 1)) + 1) >> 1, "{value:?}");
            computed += 1;
        }
        assert!(computed > 800, "{computed}");
    }
}
