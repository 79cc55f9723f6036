//! Variance and standard deviation of integers and numerics, computed from exact sums with PostgreSQL's result scale.

use super::server::copied;
use crate::pg::pg_sys::Datum;
use crate::pg::types::numeric_value::Numeric;
use orochi_encoding::NumericParts;
use orochi_kernels::aggregate::VarianceSums;
use orochi_kernels::wide::{MAX_SCALE, Wide};

/// Bits of a numeric's header that only NaN and infinities have.
const SPECIAL: u16 = 0xc000;

// PRIVATE: [executor] Reproduces the arithmetic and rounding of a static function.
// Check: `numeric_stddev_internal`.
/// Reproduces `numeric_stddev_internal`, which is private to numeric.c.
pub fn numeric(spread: &VarianceSums) -> Datum {
    let header =
        |image: &[u8]| image.get(4..).and_then(|rest| rest.first_chunk()).map_or(0, |b| u16::from_le_bytes(*b));
    if header(&spread.sum) & SPECIAL == SPECIAL {
        let mut nan = (6u32 << 2).to_le_bytes().to_vec();
        nan.extend_from_slice(&SPECIAL.to_le_bytes());
        return copied(&nan);
    }
    let fraction = spread.fraction();
    if let Some(result) = fraction.as_ref().and_then(|fraction| within_128_bits(fraction, spread.root)) {
        let mut image = [0; 16];
        result.render(&mut image);
        return copied(bytemuck::cast_slice(&image));
    }
    let images = fraction.as_ref().map_or([&spread.sum, &spread.squares], <[_; 2]>::each_ref);
    // SAFETY: the kernel has rendered the sums and the fraction as numerics.
    let operands = images.map(|image| unsafe { Numeric::from_image(image) });
    let [numerator, denominator] = if fraction.is_some() {
        operands
    } else {
        let ([sum, squares], count) = (operands, spread.count as i64);
        let (all, zero) = (Numeric::from_integer(count), Numeric::from_integer(0));
        let numerator = all * squares - sum * sum;
        // Rounding must not make it negative.
        if numerator.compare(zero).is_le() {
            return zero.datum();
        }
        [numerator, all * Numeric::from_integer(if spread.sample { count - 1 } else { count })]
    };
    let variance = numerator / denominator;
    if !spread.root {
        return variance.datum();
    }
    let Some(NumericParts::Finite { scale, weight, .. }) = NumericParts::of(variance.image()) else {
        return variance.datum();
    };
    let digits = i32::from(scale);
    // A root of k units in the last place is at least 1 / (8k + 6) units from a tie. With more guard digits than k has, rounding twice is exact.
    let guard_digits = (2 * (i32::from(weight) + 1) + digits).max(0) + 2;
    variance.round(digits + guard_digits).sqrt().round(digits).datum()
}

/// The variance or its root, if no step needs PostgreSQL's arithmetic.
fn within_128_bits([numerator, denominator]: &[Vec<u8>; 2], is_root: bool) -> Option<Wide> {
    let variance = Wide::parse(numerator)?.divide(Wide::parse(denominator)?)?;
    if variance.scale > MAX_SCALE {
        return None;
    }
    if is_root { variance.sqrt_at(variance.scale) } else { Some(variance) }
}
