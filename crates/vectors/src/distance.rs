//! SIMD kernels for exact distances between dense vectors.
//!
//! All instruction levels add in the same order. x86-64 without FMA rounds each product, so its results can differ in the last bits.

mod integer_dot;
pub mod quantizer;
mod register;

use bytemuck::cast_slice;
use half::f16;
use register::{LANES, Register};
use std::marker::PhantomData;

/// What is summed over all dimensions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    /// Products.
    Product,
    /// Squared differences.
    Square,
    /// Absolute differences.
    Absolute,
}

/// An element type that the kernels can load.
pub trait Lane: bytemuck::Pod + Into<f32> {}
impl Lane for f32 {}
impl Lane for f16 {}

const PRODUCT: u8 = 0;
const SQUARE: u8 = 1;
const ABSOLUTE: u8 = 2;
/// The inner product and both squared norms.
const COSINE: u8 = 3;

/// Outside this range of squared norms, underflow or overflow can distort a cosine in single precision.
pub(crate) const SAFE_SQUARED_NORMS: std::ops::Range<f32> = 1e-25..1e35;

type Sums<const N: usize> = unsafe fn(&[u8], &[u8]) -> [f32; N];

/// Adds the terms of one register's worth of elements.
#[inline(always)]
fn step<R: Register, const OP: u8, const N: usize>(sums: &mut [R; N], a: R, b: R) {
    match (OP, sums.as_mut_slice()) {
        (COSINE, [ab, aa, bb]) => (*ab, *aa, *bb) = (a.mul_add(b, *ab), a.mul_add(a, *aa), b.mul_add(b, *bb)),
        (SQUARE, [sum]) => {
            let difference = a.sub(b);
            *sum = difference.mul_add(difference, *sum);
        }
        (ABSOLUTE, [sum]) => *sum = a.sub(b).abs().add(*sum),
        _ => sums[0] = a.mul_add(b, sums[0]),
    }
}

/// # Safety
/// The CPU must support the instructions of `R`.
#[inline(always)]
unsafe fn sums<R: Register, E: Lane, const OP: u8, const N: usize>(a: &[u8], b: &[u8]) -> [f32; N] {
    let (len, width) = (a.len().min(b.len()), LANES * size_of::<E>());
    // SAFETY: each load reads `width` bytes that end at or before `len`, or a padded copy of the tail.
    unsafe {
        // Two accumulators hide the latency of the addition.
        let (mut even, mut odd, mut at) = ([R::zero(); N], [R::zero(); N], 0);
        let (left, right) = (a.as_ptr(), b.as_ptr());
        while at + 2 * width <= len {
            step::<R, OP, N>(&mut even, R::load::<E>(left.add(at)), R::load::<E>(right.add(at)));
            step::<R, OP, N>(&mut odd, R::load::<E>(left.add(at + width)), R::load::<E>(right.add(at + width)));
            at += 2 * width;
        }
        if at + width <= len {
            step::<R, OP, N>(&mut even, R::load::<E>(left.add(at)), R::load::<E>(right.add(at)));
            at += width;
        }
        if at < len {
            step::<R, OP, N>(&mut odd, R::load_tail::<E>(&a[at..len]), R::load_tail::<E>(&b[at..len]));
        }
        let mut totals = [0.0; N];
        for number in 0..N {
            totals[number] = even[number].add(odd[number]).total();
        }
        totals
    }
}

/// The variant of [`sums`] for this CPU.
#[inline]
fn dispatch<E: Lane, const OP: u8, const N: usize>() -> Sums<N> {
    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx512f,avx512bw,avx512dq,avx512vl")]
    fn avx512<E: Lane, const OP: u8, const N: usize>(a: &[u8], b: &[u8]) -> [f32; N] {
        // SAFETY: this function enables the register's instructions.
        unsafe { sums::<register::x86::Avx512, E, OP, N>(a, b) }
    }
    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx2,fma,f16c")]
    fn avx2<E: Lane, const OP: u8, const N: usize>(a: &[u8], b: &[u8]) -> [f32; N] {
        // SAFETY: this function enables the register's instructions.
        unsafe { sums::<register::x86::Avx2, E, OP, N>(a, b) }
    }
    match orochi_simd::level() {
        #[cfg(target_arch = "x86_64")]
        orochi_simd::Level::Avx512 => avx512::<E, OP, N>,
        #[cfg(target_arch = "x86_64")]
        orochi_simd::Level::Avx2 => avx2::<E, OP, N>,
        _ => sums::<register::Portable, E, OP, N>,
    }
}

/// A sum whose implementation has been chosen for this CPU.
#[derive(Debug, Clone, Copy)]
pub struct Kernel<E>(Sums<1>, PhantomData<E>);

/// Chooses the implementation once, for use in a loop.
#[inline]
pub fn kernel<E: Lane>(op: Op) -> Kernel<E> {
    let sums = match op {
        Op::Product => dispatch::<E, PRODUCT, 1>(),
        Op::Square => dispatch::<E, SQUARE, 1>(),
        Op::Absolute => dispatch::<E, ABSOLUTE, 1>(),
    };
    Kernel(sums, PhantomData)
}

impl<E: Lane> Kernel<E> {
    /// The sum over two vectors of the same length.
    #[inline]
    pub fn sum(self, a: &[E], b: &[E]) -> f32 {
        self.sum_bytes(cast_slice(a), cast_slice(b))
    }

    /// The same for elements given as bytes, at any alignment.
    #[inline]
    pub fn sum_bytes(self, a: &[u8], b: &[u8]) -> f32 {
        // SAFETY: `dispatch` chose a function that this CPU supports.
        unsafe { self.0(a, b)[0] }
    }
}

/// The sum over two vectors of the same length.
#[inline]
pub fn sum<E: Lane>(op: Op, a: &[E], b: &[E]) -> f32 {
    kernel(op).sum(a, b)
}

/// The cosine of the angle between two vectors, in one pass; NaN if either is zero.
#[inline]
pub fn cosine_similarity<E: Lane>(a: &[E], b: &[E]) -> f64 {
    // SAFETY: `dispatch` chooses a function that this CPU supports.
    let sums = unsafe { dispatch::<E, COSINE, 3>()(cast_slice(a), cast_slice(b)) };
    cosine(sums, a.iter().zip(b).map(|(a, b)| ((*a).into(), (*b).into())))
}

/// The cosine from the inner product and both squared norms. Distorted sums are recomputed from the elements in double precision,
/// so that the result agrees with an index of normalized vectors. If all three overflow, it is NaN, as in pgvector.
#[inline]
pub(crate) fn cosine(sums: [f32; 3], elements: impl Iterator<Item = (f32, f32)>) -> f64 {
    let is_safe = sums[1..].iter().all(|squared| SAFE_SQUARED_NORMS.contains(squared));
    let [ab, aa, bb] = if is_safe || !sums.into_iter().any(f32::is_finite) {
        sums.map(f64::from)
    } else {
        elements
            .map(|(a, b)| (f64::from(a), f64::from(b)))
            .fold([0.0; 3], |[ab, aa, bb], (a, b)| [ab + a * b, aa + a * a, bb + b * b])
    };
    (ab / (aa * bb).sqrt()).clamp(-1.0, 1.0)
}

/// Upper bound of a kernel's rounding error, relative to the sum of the absolute terms.
pub fn rounding_error(dimensions: usize) -> f64 {
    (dimensions / (2 * LANES) + 16) as f64 * f64::from(f32::EPSILON)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn every_length_is_summed_whole() {
        for level in [orochi_simd::Level::Baseline, orochi_simd::Level::Avx2, orochi_simd::Level::Avx512] {
            orochi_simd::limit(level);
            for len in 0..100 {
                let a: Vec<f32> = (0..len).map(|i| i as f32).collect();
                let b: Vec<f32> = (0..len).map(|i| 2.0 * i as f32 - 3.0).collect();
                let halves = |vector: &[f32]| vector.iter().copied().map(f16::from_f32).collect::<Vec<_>>();
                let check = |op, term: fn(f32, f32) -> f32| {
                    let exact = a.iter().zip(&b).map(|(a, b)| term(*a, *b)).sum::<f32>();
                    assert_eq!((sum(op, &a, &b), sum(op, &halves(&a), &halves(&b))), (exact, exact));
                };
                check(Op::Product, |a, b| a * b);
                check(Op::Square, |a, b| (a - b) * (a - b));
                check(Op::Absolute, |a, b| (a - b).abs());
                assert!(len == 0 || cosine_similarity(&b, &b) == 1.0);
            }
        }
    }
}
