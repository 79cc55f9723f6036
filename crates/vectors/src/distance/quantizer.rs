//! Scalar quantization to 8 bits per dimension, with guaranteed error bounds.
//!
//! A code is a [`Header`] and one signed byte per dimension. Each vector has its own scale, so no training is needed. The header records the
//! distance between the vector and its decoded form. By the triangle inequality that turns an estimate into a lower bound of the exact
//! distance, so a scan can rerank a few candidates and still return rows in exact order.

use super::integer_dot::IntegerDot;
use super::rounding_error;
use orochi_simd::kernel;

#[repr(C)]
#[derive(Debug, Clone, Copy, Default, bytemuck::Pod, bytemuck::Zeroable)]
struct Header {
    /// The decoded vector is the integers times this.
    scale: f32,
    /// Upper bound of the L2 distance between the vector and the decoded vector. The sign bit is a [`mark`].
    error: f32,
    /// Sum of the squared integers.
    squares: u32,
}

const HEADER: usize = size_of::<Header>();
/// Largest magnitude in a code.
const LEVELS: i32 = 127;
/// Fractional bits with which the quantization error is measured.
const FRACTION_BITS: u32 = 8;
/// Largest error of rounding to an integer, including that of the float operations before it.
const HALF_STEP: f64 = 0.52;
/// Vectors with no larger element are encoded as zero, because their scale would be subnormal.
const MIN_MAGNITUDE: f32 = 1e-30;
/// What an exact L2 distance can lose when its terms underflow.
const UNDERFLOW: f64 = 1e-19;

impl Header {
    #[inline(always)]
    fn of(code: &[u8]) -> Self {
        bytemuck::pod_read_unaligned(&code[..HEADER])
    }

    #[inline(always)]
    fn norm_squared(self) -> f64 {
        f64::from(self.scale) * f64::from(self.scale) * f64::from(self.squares)
    }
}

/// Size of a code; a multiple of 4.
pub const fn code_bytes(dimensions: usize) -> usize {
    HEADER + dimensions.next_multiple_of(4)
}

/// Rounds a magnitude below 2^22 to the nearest integer. Unlike a cast, this vectorizes.
#[inline(always)]
fn round(value: f32) -> i32 {
    const SHIFT: f32 = 12_582_912.0;
    (value + SHIFT).to_bits().wrapping_sub(SHIFT.to_bits()) as i32
}

/// The scale that maps a vector to `-levels..=levels`, or the error of encoding it as zero if there is none.
#[inline(always)]
fn scale_for(vector: &[f32], levels: i32) -> Result<f32, f32> {
    match f32::from_bits(vector.iter().fold(0, |max, value| max.max(value.abs().to_bits()))) {
        max if !max.is_finite() => Err(f32::INFINITY),
        max if max < MIN_MAGNITUDE => Err(max * vector.len() as f32),
        max => Ok(max / levels as f32),
    }
}

kernel! {
    /// Writes the code of a vector into [`code_bytes`] bytes.
    pub fn encode(vector: &[f32], code: &mut [u8]) {
        let (head, integers) = code.split_at_mut(HEADER);
        integers.fill(0);
        let header = match scale_for(vector, LEVELS) {
            Err(error) => Header { error, ..Header::default() },
            Ok(scale) => {
                let step = scale / (1 << FRACTION_BITS) as f32;
                let (inverse, mut squares, mut errors) = (step.recip(), 0i32, 0i32);
                for (value, integer) in vector.iter().zip(integers) {
                    let fine = round(value * inverse);
                    let coarse = fine.wrapping_add(1 << (FRACTION_BITS - 1)) >> FRACTION_BITS;
                    let error = fine.wrapping_sub(coarse << FRACTION_BITS);
                    *integer = coarse as u8;
                    squares = squares.wrapping_add(coarse.wrapping_mul(coarse));
                    errors = errors.wrapping_add(error.wrapping_mul(error));
                }
                let steps = f64::from(errors).sqrt() + HALF_STEP * (vector.len() as f64).sqrt();
                Header { scale, error: steps as f32 * step, squares: squares as u32 }
            }
        };
        head.copy_from_slice(bytemuck::bytes_of(&header));
    }
}

/// Upper bound of the L2 distance between the encoded and the decoded vector.
#[inline]
pub fn error(code: &[u8]) -> f32 {
    Header::of(code).error.abs()
}

/// Sets a flag that does not affect any distance.
pub fn mark(code: &mut [u8], is_marked: bool) {
    let header = Header { error: if is_marked { -error(code) } else { error(code) }, ..Header::of(code) };
    code[..HEADER].copy_from_slice(bytemuck::bytes_of(&header));
}

#[inline]
pub fn is_marked(code: &[u8]) -> bool {
    Header::of(code).error.is_sign_negative()
}

/// The scale and the padded integers, whose product is the decoded vector.
pub fn parts(code: &[u8]) -> (f32, &[i8]) {
    (Header::of(code).scale, bytemuck::cast_slice(&code[HEADER..]))
}

#[inline]
pub fn norm_squared(code: &[u8]) -> f64 {
    Header::of(code).norm_squared()
}

/// L2 norm of the decoded vector.
#[inline]
pub fn norm(code: &[u8]) -> f32 {
    Header::of(code).norm_squared().sqrt() as f32
}

kernel! {
    /// Quantizes a query; returns the scale, the error and the sum of the squared integers.
    fn encode_query(vector: &[f32], integers: &mut [i16]) -> (f32, f64, i64) {
        // The inner product with any code must fit 32 bits.
        let levels = (i32::MAX / LEVELS / vector.len().max(1) as i32).min(i16::MAX.into());
        let scale = match scale_for(vector, levels) {
            Ok(scale) => scale,
            Err(error) => return (0.0, error.into(), 0),
        };
        let (inverse, mut squares) = (scale.recip(), 0i64);
        for (value, integer) in vector.iter().zip(integers) {
            let rounded = round(value * inverse);
            *integer = rounded as i16;
            squares = squares.wrapping_add(rounded.wrapping_mul(rounded).into());
        }
        (scale, f64::from(scale) * HALF_STEP * (vector.len() as f64).sqrt(), squares)
    }
}

kernel! {
    fn absolute_differences<T: super::integer_dot::Integer>(a: &[T], a_scale: f32, code: &[u8]) -> f32 {
        let (b, b_scale) = (&code[HEADER..][..a.len()], Header::of(code).scale);
        let term = |a: T, b: u8| (Into::<i32>::into(a) as f32 * a_scale - f32::from(b as i8) * b_scale).abs();
        let ((a_wide, a_tail), (b_wide, b_tail)) = (a.as_chunks::<32>(), b.as_chunks::<32>());
        let mut sums = [0.0; 32];
        for (a, b) in a_wide.iter().zip(b_wide) {
            for lane in 0..32 {
                sums[lane] += term(a[lane], b[lane]);
            }
        }
        a_tail.iter().zip(b_tail).map(|(a, b)| term(*a, *b)).chain(sums).sum()
    }
}

/// A vector prepared for comparison with many codes. The `_bound` methods never exceed what the SQL operator returns, and are never NaN.
#[derive(Debug, Clone, Default)]
pub struct Query {
    integers: Vec<i16>,
    scale: f32,
    error: f64,
    norm_squared: f64,
    rounding: f64,
    dot: IntegerDot<i16>,
}

impl Query {
    pub fn new(vector: &[f32]) -> Self {
        let mut query = Self::default();
        query.set(vector);
        query
    }

    /// Replaces the vector, reusing the allocation.
    pub fn set(&mut self, vector: &[f32]) {
        self.integers.resize(vector.len(), 0);
        let (scale, error, squares) = encode_query(vector, &mut self.integers);
        (self.scale, self.error) = (scale, error);
        self.norm_squared = f64::from(scale) * f64::from(scale) * squares as f64;
        self.rounding = rounding_error(vector.len());
    }

    /// Upper bound of the L2 distance between the query and its quantized form.
    pub fn error(&self) -> f32 {
        self.error as f32
    }

    /// L2 norm of the quantized query.
    pub fn norm(&self) -> f32 {
        self.norm_squared.sqrt() as f32
    }

    #[inline(always)]
    fn wide_dot(&self, code: &[u8]) -> f64 {
        let product = self.dot.of(&self.integers, &code[HEADER..]);
        f64::from(self.scale) * f64::from(Header::of(code).scale) * f64::from(product)
    }

    #[inline(always)]
    fn wide_l2_squared(&self, code: &[u8]) -> f64 {
        (self.norm_squared - 2.0 * self.wide_dot(code) + Header::of(code).norm_squared()).abs()
    }

    /// Estimated inner product.
    #[inline]
    pub fn dot(&self, code: &[u8]) -> f32 {
        self.wide_dot(code) as f32
    }

    /// Estimated squared L2 distance.
    #[inline]
    pub fn l2_squared(&self, code: &[u8]) -> f32 {
        self.wide_l2_squared(code) as f32
    }

    /// Estimated L1 distance.
    #[inline]
    pub fn l1(&self, code: &[u8]) -> f32 {
        absolute_differences(&self.integers, self.scale, code)
    }

    /// Lower bound of `<->`.
    #[inline]
    pub fn l2_bound(&self, code: &[u8]) -> f64 {
        let slack = self.error + f64::from(error(code)) + UNDERFLOW;
        (self.wide_l2_squared(code).sqrt() * (1.0 - self.rounding) - slack).max(0.0)
    }

    /// Lower bound of `<=>`, if both vectors were normalized in 32-bit floats and their squared norms had neither underflowed nor overflowed.
    #[inline]
    pub fn cosine_bound(&self, code: &[u8]) -> f64 {
        let chord = self.l2_bound(code);
        (chord * chord / 2.0 - 4.0 * self.rounding).max(0.0)
    }

    /// Lower bound of `<#>`.
    #[inline]
    pub fn negative_dot_bound(&self, code: &[u8]) -> f64 {
        let (own_norm, norm, error) =
            (self.norm_squared.sqrt() + self.error, f64::from(norm(code)), f64::from(error(code)));
        let largest = own_norm * (norm + error);
        let slack = own_norm * error + self.error * norm + self.rounding * largest + UNDERFLOW * UNDERFLOW;
        // The operator's sum may overflow.
        if largest < f64::from(f32::MAX / 4.0) { -self.wide_dot(code) - slack } else { f64::NEG_INFINITY }
    }

    /// Lower bound of `<+>`.
    #[inline]
    pub fn l1_bound(&self, code: &[u8]) -> f64 {
        let slack = (self.error + f64::from(error(code))) * (self.integers.len() as f64).sqrt();
        let bound = f64::from(self.l1(code)) * (1.0 - 4.0 * self.rounding) - slack;
        if bound.is_finite() { bound.max(0.0) } else { 0.0 }
    }
}

/// Estimates distances between two codes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Codes(IntegerDot<i8>);

impl Codes {
    pub fn new() -> Self {
        Self::default()
    }

    #[inline(always)]
    fn wide_dot(self, a: &[u8], b: &[u8]) -> f64 {
        let product = self.0.of(bytemuck::cast_slice(&a[HEADER..]), &b[HEADER..]);
        f64::from(Header::of(a).scale) * f64::from(Header::of(b).scale) * f64::from(product)
    }

    #[inline]
    pub fn l2_squared(self, a: &[u8], b: &[u8]) -> f32 {
        (Header::of(a).norm_squared() + Header::of(b).norm_squared() - 2.0 * self.wide_dot(a, b)).abs() as f32
    }

    #[inline]
    pub fn l1(self, a: &[u8], b: &[u8]) -> f32 {
        absolute_differences::<i8>(bytemuck::cast_slice(&a[HEADER..]), Header::of(a).scale, b)
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::distance::{Op, cosine_similarity, sum};
    use orochi_simd::{Level, limit};

    fn vector(dimensions: usize, magnitude: f32, seed: usize) -> Vec<f32> {
        // Seed 0 gives a constant vector, which has the largest integer sums.
        (1..=dimensions).map(|i| ((i * i * seed) as f64).cos() as f32 * magnitude).collect()
    }

    fn code(vector: &[f32]) -> Vec<u8> {
        let mut code = vec![0xff; code_bytes(vector.len())];
        encode(vector, &mut code);
        code
    }

    #[test]
    fn bounds_hold_at_every_magnitude() {
        let magnitudes = [0.0, 1e-44, 1e-31, 1e-29, 1e-22, 1e-3, 1.0, -1.0, 1.000_001, 1e19, 3e38, -3e38];
        for dimensions in [1, 2, 31, 33, 384, 16_000] {
            let vectors: Vec<_> = (0..3).flat_map(|seed| magnitudes.map(|m| vector(dimensions, m, seed))).collect();
            let codes: Vec<_> = vectors.iter().map(|vector| code(vector)).collect();
            for a in &vectors {
                let query = Query::new(a);
                for (b, code) in vectors.iter().zip(&codes) {
                    let exact = |op| f64::from(sum(op, a, b));
                    assert!(query.l2_bound(code) <= exact(Op::Square).sqrt());
                    assert!(query.l1_bound(code) <= exact(Op::Absolute));
                    assert!(query.negative_dot_bound(code) <= -exact(Op::Product) || exact(Op::Product).is_nan());
                }
            }
        }
    }

    #[test]
    fn bounds_and_estimates_are_tight() {
        let unit = |v: &[f32]| v.iter().map(|x| x / sum(Op::Product, v, v).sqrt()).collect::<Vec<_>>();
        for level in [Level::Baseline, Level::Avx2, Level::Avx512] {
            limit(level);
            for dimensions in 1..200 {
                let (a, b) = (vector(dimensions, 3.0, 1), vector(dimensions, 0.1, 1 + dimensions % 3));
                let exact = 1.0 - cosine_similarity(&a, &b);
                let (a, b) = (unit(&a), unit(&b));
                assert!((0.0..0.02).contains(&(exact - Query::new(&a).cosine_bound(&code(&b)))));
                assert!((f64::from(Codes::new().l2_squared(&code(&a), &code(&b))) / 2.0 - exact).abs() < 0.02);
            }
        }
    }
}
