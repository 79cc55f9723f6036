//! The square root of a numeric, with PostgreSQL's result scale. PostgreSQL rounds the exact root, so there is only one right answer.

use super::{QUOTIENT_DIGITS, Wide, power};

/// Up to this root, the square of a float estimate is off by less than 2^127.
const MAX_ROOT: f64 = (1u128 << 86) as f64;

impl Wide {
    /// `None` for a negative value, or a result of more than 25 digits.
    #[inline]
    pub fn sqrt(self) -> Option<Self> {
        self.sqrt_at((QUOTIENT_DIGITS - (2 * self.weight()? + 1)).max(self.scale))
    }

    /// The same, rounded to a scale that is at least the value's.
    #[inline]
    pub fn sqrt_at(self, scale: i32) -> Option<Self> {
        let value = u128::try_from(self.value).ok()?;
        if value == 0 {
            return Some(Self { value: 0, scale });
        }
        // The radicand can exceed 128 bits. Its distance from a nearby square does not, so arithmetic may wrap.
        let (first, second) = (power(scale)?, power(scale - self.scale)?);
        let radicand = value.wrapping_mul(first).wrapping_mul(second);
        let excess_over = |root: u128| radicand.wrapping_sub(root.wrapping_mul(root)) as i128;
        let estimate = (to_float(value) * to_float(first) * to_float(second)).sqrt();
        if estimate >= MAX_ROOT {
            return None;
        }
        // One step of Newton's method.
        let root = estimate as u128;
        let excess = excess_over(root);
        let step = (to_float(excess.unsigned_abs()) / (2.0 * estimate) + 0.5) as i64;
        let root = root as i128 + i128::from(if excess < 0 { -step } else { step });
        // The nearest integer is the one for which (root - 1/2)^2 <= radicand < (root + 1/2)^2.
        (1 - root..=root).contains(&excess_over(root as u128)).then_some(Self { value: root, scale })
    }
}

/// Faster than a cast, and off by at most two units in the last place.
#[inline(always)]
fn to_float(value: u128) -> f64 {
    const TWO_TO_THE_64: f64 = (1u128 << 64) as f64;
    (value >> 64) as u64 as f64 * TWO_TO_THE_64 + value as u64 as f64
}

#[cfg(test)]
mod tests {
    use crate::wide::random_values;
    use num_bigint::BigInt;

    #[test]
    fn roots_are_rounded_to_nearest() {
        let mut computed = 0;
        for (value, root) in random_values(40_000).filter_map(|value| Some((value, value.sqrt()?))) {
            let radicand = BigInt::from(value.value) * BigInt::from(10).pow((2 * root.scale - value.scale) as u32);
            assert_eq!(BigInt::from(root.value), ((radicand * 4u8).sqrt() + 1) / 2, "{value:?}");
            computed += 1;
        }
        assert!(computed > 10_000, "{computed}");
    }
}
