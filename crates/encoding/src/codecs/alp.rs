//! ALP: encodes floats that originated as decimals as integers. The method and exponent selection follow Afroozeh,
//! Kuffo and Boncz, "ALP: Adaptive Lossless floating-Point Compression", SIGMOD 2023.
//!
//! A value is multiplied by 10^`e` and rounded. Values that do not round-trip bit for bit are stored as exceptions.
//! Decoding divides where the paper multiplies by the inverse: the quotient of an exactly representable integer and
//! power of ten is the nearest double, which is what parsing the decimal produced. The inverse is rounded, and misses
//! one in seven ten-digit decimals even with the best exponents.

use super::decode::convert;
use super::exceptions::{self, Exceptions};
use super::integers::{self, IntegerScratch};
use crate::bytes::{Cursor, reserve};
use crate::{EncodingError, Result};
use orochi_simd::has_fma;

const WHAT: &str = "ALP vector";

/// Greatest power of ten that a double represents exactly.
const MAX_EXPONENT: u8 = 22;
/// At most one in so many numbers is kept as it is.
const MAX_EXCEPTIONS: usize = 4;
/// Numbers that are looked at to choose the exponents.
const SAMPLE: usize = 32;
/// Rounds by pushing the fraction out of the significand.
const MAGIC: f64 = 6_755_399_441_055_744.0;
/// Integers beyond this are not rounded by [`MAGIC`].
const LIMIT: f64 = 2_251_799_813_685_248.0;

const POWERS: [f64; MAX_EXPONENT as usize + 1] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20,
    1e21, 1e22,
];

/// The exponents of a vector: a number is an integer times ten to the power of `f`, by ten to the power of `e`. One of them is zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Exponents {
    e: u8,
    f: u8,
}

/// An integer within [`LIMIT`], as all are that [`encode`] writes, as a double. Few processors convert several at once; adding and subtracting all
/// can.
#[inline]
fn to_double(integer: i64) -> f64 {
    f64::from_bits(MAGIC.to_bits().wrapping_add_signed(integer)) - MAGIC
}

/// The inverse of a power of ten, as the sum of two doubles.
fn inverse(divisor: f64) -> (f64, f64) {
    let high = 1.0 / divisor;
    (high, (-high).mul_add(divisor, 1.0) / divisor)
}

/// The correctly rounded quotient, in two operations. That holds because the last significand bit of each power is zero (Brisebarre, Muller and Raina,
/// "Accelerating correctly rounded floating-point division when the divisor is known in advance", IEEE Trans. Computers 53, 2004).
#[inline(always)]
fn quotient(integer: f64, (high, low): (f64, f64)) -> f64 {
    integer.mul_add(high, integer * low)
}

/// A type of floating-point numbers.
pub(crate) trait Float: Copy {
    /// Its length in bytes.
    const LEN: usize;
    /// The number as a double; exact.
    fn widen(self) -> f64;
    /// The nearest number of the type.
    fn narrow(value: f64) -> Self;
    /// Its bits, low ones.
    fn bits(self) -> u64;
    /// The number with these bits.
    fn from_bits(bits: u64) -> Self;
}

impl Float for f64 {
    const LEN: usize = 8;
    #[inline]
    fn widen(self) -> f64 {
        self
    }
    #[inline]
    fn narrow(value: f64) -> Self {
        value
    }
    #[inline]
    fn bits(self) -> u64 {
        self.to_bits()
    }
    #[inline]
    fn from_bits(bits: u64) -> Self {
        f64::from_bits(bits)
    }
}

impl Float for f32 {
    const LEN: usize = 4;
    #[inline]
    fn widen(self) -> f64 {
        self.into()
    }
    #[inline]
    fn narrow(value: f64) -> Self {
        value as f32
    }
    #[inline]
    fn bits(self) -> u64 {
        self.to_bits().into()
    }
    #[inline]
    fn from_bits(bits: u64) -> Self {
        f32::from_bits(bits as u32)
    }
}

impl Exponents {
    fn read(cursor: &mut Cursor<'_>) -> Result<Self> {
        let exponents = Exponents { e: cursor.u8()?, f: cursor.u8()? };
        if exponents.e.max(exponents.f) > MAX_EXPONENT || exponents.e.min(exponents.f) > 0 {
            return Err(EncodingError::inconsistent(WHAT, "invalid exponents"));
        }
        Ok(exponents)
    }

    #[inline]
    fn to_integer<F: Float>(self, value: F) -> Option<i64> {
        // Without the factor that is 1, for a division takes as long as all the rest.
        let scaled = if self.f == 0 {
            value.widen() * POWERS[usize::from(self.e)]
        } else {
            value.widen() / POWERS[usize::from(self.f)]
        };
        let rounded = scaled + MAGIC - MAGIC;
        if rounded.abs() < LIMIT {
            let integer = rounded as i64;
            (self.to_float::<F>(integer).bits() == value.bits()).then_some(integer)
        } else {
            None
        }
    }

    #[inline]
    fn to_float<F: Float>(self, integer: i64) -> F {
        let integer = integer as f64;
        F::narrow(if self.f == 0 {
            integer / POWERS[usize::from(self.e)]
        } else {
            integer * POWERS[usize::from(self.f)]
        })
    }

    /// All that are tried: digits behind the point, then zeros before it.
    fn all() -> impl Iterator<Item = Exponents> {
        let places = (0..=MAX_EXPONENT).map(|e| Exponents { e, f: 0 });
        places.chain((1..=MAX_EXPONENT).map(|f| Exponents { e: 0, f }))
    }

    /// The exponents under which every `step`th of the numbers takes the fewest bits; none if they are no decimals.
    fn choose<F: Float>(values: &[F], step: usize) -> Option<Exponents> {
        let sample = || values.iter().step_by(step);
        let costs = Self::all().map(|exponents| (exponents.cost(sample()), exponents));
        let best = costs.min_by_key(|(bits, _)| *bits);
        best.filter(|(bits, _)| *bits < sample().count() * 48).map(|(_, exponents)| exponents)
    }

    /// Bits that the numbers take, about.
    fn cost<'a, F: Float + 'a>(self, values: impl Iterator<Item = &'a F>) -> usize {
        let (mut min, mut max, mut count, mut exceptions) = (i64::MAX, i64::MIN, 0, 0);
        for value in values {
            match self.to_integer(*value) {
                Some(integer) => {
                    (min, max) = (min.min(integer), max.max(integer));
                    count += 1;
                }
                None => exceptions += 1,
            }
        }
        if exceptions * MAX_EXCEPTIONS > count {
            return usize::MAX;
        }
        let width = if count == 0 { 0 } else { (max.wrapping_sub(min) as u64).bit_width() };
        count * width as usize + exceptions * 80
    }
}

/// The numbers as integers, the exponents, and how many exceptions there are; none if they are no decimals. A sample chooses, and all numbers where it
/// has been misled.
fn integers_of<F: Float>(values: &[F], integers: &mut Vec<i64>) -> Result<Option<(Exponents, usize)>> {
    let step = (values.len() / SAMPLE).max(1);
    for step in [step, 1] {
        let Some(exponents) = Exponents::choose(values, step) else { return Ok(None) };
        let exceptions = fill(values, exponents, integers)?;
        if exceptions * MAX_EXCEPTIONS <= values.len() {
            return Ok(Some((exponents, exceptions)));
        }
    }
    Ok(None)
}

/// Replaces the integers by those of the numbers, and says how many numbers are exceptions.
fn fill<F: Float>(values: &[F], exponents: Exponents, integers: &mut Vec<i64>) -> Result<usize> {
    integers.clear();
    reserve(integers, values.len())?;
    // An exception takes the place of its predecessor, so that it widens no frame.
    let mut last = values.iter().find_map(|value| exponents.to_integer(*value)).unwrap_or(0);
    let mut exceptions = 0;
    for value in values {
        match exponents.to_integer(*value) {
            Some(integer) => last = integer,
            None => exceptions += 1,
        }
        integers.push(last);
    }
    Ok(exceptions)
}

/// Appends the numbers; false, and nothing appended, if they are no decimals.
pub(crate) fn encode<F: Float>(
    values: &[F],
    integers: &mut Vec<i64>,
    scratch: &mut IntegerScratch,
    out: &mut Vec<u8>,
) -> Result<bool> {
    let Some((exponents, exceptions)) = integers_of(values, integers)? else { return Ok(false) };
    reserve(out, 2)?;
    out.extend([exponents.e, exponents.f]);
    let exception = |value: &F| exponents.to_integer(*value).is_none().then(|| value.bits());
    let searched = if exceptions > 0 { values } else { &[] };
    exceptions::put(searched, F::LEN, exception, out)?;
    integers::encode(integers, scratch, out)?;
    Ok(true)
}

/// Reads what [`encode`] wrote into `out`, number by number with `bytes_of`; `integers` has as many places. Returns the number of exceptions.
pub(crate) fn decode<F: Float, const LEN: usize>(
    cursor: &mut Cursor<'_>,
    integers: &mut [i64],
    scratch: &mut IntegerScratch,
    out: &mut [[u8; LEN]],
    bytes_of: impl Fn(F) -> [u8; LEN],
) -> Result<usize> {
    let exponents = Exponents::read(cursor)?;
    let exceptions = Exceptions::skip(cursor, integers.len(), F::LEN, WHAT)?;
    integers::decode(cursor, integers, scratch)?;
    // One of the factors is 1.
    let (factor, divisor) = (POWERS[usize::from(exponents.f)], POWERS[usize::from(exponents.e)]);
    if exponents.e == 0 {
        convert(integers, out, |integer| bytes_of(F::narrow(to_double(integer) * factor)));
    } else if has_fma() {
        let inverse = inverse(divisor);
        convert(integers, out, |integer| bytes_of(F::narrow(quotient(to_double(integer), inverse))));
    } else {
        convert(integers, out, |integer| bytes_of(F::narrow(to_double(integer) / divisor)));
    }
    let mut count = 0;
    exceptions.each(|index, bits| {
        count += 1;
        if let Some(place) = out.get_mut(index) {
            *place = bytes_of(F::from_bits(bits));
        }
    })?;
    Ok(count)
}

/// One of the `count` numbers that [`encode`] wrote.
pub(crate) fn get<F: Float>(
    cursor: &mut Cursor<'_>,
    count: usize,
    index: usize,
    scratch: &mut IntegerScratch,
) -> Result<F> {
    let exponents = Exponents::read(cursor)?;
    match Exceptions::skip(cursor, count, F::LEN, WHAT)?.get(index)? {
        Some(bits) => Ok(F::from_bits(bits)),
        None => Ok(exponents.to_float(integers::get(cursor, count, index, scratch)?)),
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    /// Integers of every length, those next to multiples of the divisor among them, where quotients are hardest to tell from their neighbours.
    #[test]
    fn quotients_are_those_of_a_division() {
        let mut state = 1u64;
        let mut random = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            state >> 13
        };
        for divisor in POWERS {
            let check = |integer: f64| {
                let expected = (integer / divisor).to_bits();
                assert_eq!(quotient(integer, inverse(divisor)).to_bits(), expected, "{integer} / {divisor}");
            };
            // The hardest cases: the quotient is nearly halfway between two doubles if the integer times a power of two is nearly a multiple of `fives`.
            let fives = (divisor as u128 >> (divisor as u128).trailing_zeros()) as u64;
            let mut halved = 1;
            for _ in 0..110 {
                halved = (halved + halved % 2 * fives) / 2;
                let residues =
                    (1..200).flat_map(|distance| [halved * distance % fives, fives - halved * distance % fives]);
                residues.map(|integer| integer as f64).filter(|integer| *integer < LIMIT).for_each(check);
            }
            for _ in 0..200_000 {
                let integer = (random() >> (random() % 51)) as f64;
                check(integer);
                check(0.0 - integer);
                let multiple = (integer / divisor).round() * divisor;
                [multiple - 1.0, multiple, multiple + 1.0]
                    .into_iter()
                    .filter(|near| near.abs() < LIMIT)
                    .for_each(check);
            }
        }
    }
}
