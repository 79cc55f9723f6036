//! Distances between dense vectors or bit strings, given as the bytes of their elements.

use crate::bits;
use crate::distance::{self, Op};
use half::f16;

/// Bound on the relative rounding error of a single-precision sum.
pub const ROUNDING: f64 = 1e-5;

/// The distance by which an index orders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Metric {
    /// Compared by its square.
    L2,
    /// Negated, so that the greatest comes first.
    InnerProduct,
    /// Vectors are stored normalised.
    Cosine,
    L1,
    Hamming,
    Jaccard,
}

impl Metric {
    /// The metric for the code that an operator class's support function returns.
    pub fn of(code: i32) -> Option<Self> {
        match code {
            0..12 => Some([Self::L2, Self::InnerProduct, Self::Cosine, Self::L1][code as usize % 4]),
            12 => Some(Self::Hamming),
            13 => Some(Self::Jaccard),
            _ => None,
        }
    }
}

/// Element type, dimensions and metric of an index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    pub metric: Metric,
    /// Whether elements are half-precision floats.
    pub half: bool,
    pub dimensions: u16,
}

/// Whether an operator class code belongs to `sparsevec`.
pub fn is_sparse(code: i32) -> bool {
    (8..12).contains(&code)
}

impl Space {
    /// `None` for sparse vectors and unknown codes.
    pub fn of(code: i32, dimensions: u16) -> Option<Self> {
        let metric = Metric::of(code).filter(|_| !is_sparse(code))?;
        Some(Self { metric, half: (4..8).contains(&code), dimensions })
    }

    pub fn is_bit(self) -> bool {
        matches!(self.metric, Metric::Hamming | Metric::Jaccard)
    }

    pub fn element_bits(self) -> usize {
        match (self.is_bit(), self.half) {
            (true, _) => 1,
            (_, true) => 16,
            _ => 32,
        }
    }

    /// Size of a vector.
    pub fn bytes(self) -> usize {
        (usize::from(self.dimensions) * self.element_bits()).div_ceil(8)
    }

    /// A value that sorts like the distance between two stored vectors. Both must be aligned for their elements.
    #[inline]
    pub fn part(self, a: &[u8], b: &[u8]) -> f32 {
        match self.metric {
            Metric::L2 => self.sum(Op::Square, a, b),
            Metric::InnerProduct | Metric::Cosine => -self.sum(Op::Product, a, b),
            Metric::L1 => self.sum(Op::Absolute, a, b),
            Metric::Hamming => bits::hamming(a, b) as f32,
            Metric::Jaccard => bits::jaccard(a, b) as f32,
        }
    }

    /// A lower bound of the SQL operator's result for the originals of two stored vectors.
    pub fn lower_bound(self, query: &[u8], stored: &[u8]) -> f64 {
        let l2 = || f64::from(self.sum(Op::Square, query, stored)).sqrt();
        match self.metric {
            Metric::L2 => l2(),
            // Normalising has rounded the elements of both vectors.
            Metric::Cosine => cosine_bound(l2() - if self.half { f16::EPSILON.to_f64() } else { 0.0 }),
            Metric::Jaccard => bits::jaccard(query, stored),
            Metric::InnerProduct | Metric::L1 | Metric::Hamming => self.part(query, stored).into(),
        }
    }

    #[inline]
    fn sum(self, op: Op, a: &[u8], b: &[u8]) -> f32 {
        use bytemuck::cast_slice;
        if self.half {
            distance::sum::<f16>(op, cast_slice(a), cast_slice(b))
        } else {
            distance::sum::<f32>(op, cast_slice(a), cast_slice(b))
        }
    }

    /// The elements of a vector; 0 or 1 for bits.
    pub fn numbers(self, vector: &[u8]) -> impl Iterator<Item = f32> {
        let bits = self.element_bits();
        (0..usize::from(self.dimensions).min(vector.len() * 8 / bits)).map(move |n| match bits {
            1 => f32::from(vector[n / 8] >> (7 - n % 8) & 1),
            16 => f16::from_le_bytes(vector.as_chunks().0[n]).to_f32(),
            _ => f32::from_le_bytes(vector.as_chunks().0[n]),
        })
    }

    /// The vector nearest to the given elements.
    pub fn vector(self, numbers: impl Iterator<Item = f32>) -> Vec<u8> {
        if self.is_bit() {
            let mut bits = vec![0; self.bytes()];
            numbers.enumerate().for_each(|(n, number)| bits[n / 8] |= u8::from(number > 0.5) << (7 - n % 8));
            bits
        } else if self.half {
            numbers.flat_map(|number| f16::from_f32(number).to_le_bytes()).collect()
        } else {
            numbers.flat_map(f32::to_le_bytes).collect()
        }
    }

    /// The stored form of a vector; `None` if the metric is cosine and the vector is zero.
    pub fn stored(self, vector: &[u8]) -> Option<Vec<u8>> {
        if self.metric != Metric::Cosine {
            return Some(vector.to_vec());
        }
        let mut stored = vector.to_vec();
        if let (false, Ok(numbers)) = (self.half, bytemuck::try_cast_slice_mut(&mut stored)) {
            return normalize(numbers).then_some(stored);
        }
        let mut numbers: Vec<f32> = self.numbers(vector).collect();
        normalize(&mut numbers).then(|| self.vector(numbers.into_iter()))
    }
}

/// Scales a vector to length 1; false if it is zero.
pub fn normalize(numbers: &mut [f32]) -> bool {
    let scale = numbers.iter().map(|number| f64::from(*number).powi(2)).sum::<f64>().sqrt().recip();
    if scale.is_finite() {
        numbers.iter_mut().for_each(|number| *number = (f64::from(*number) * scale) as f32);
    }
    scale.is_finite()
}

/// A lower bound of the cosine distance, from one of the L2 distance between the normalised vectors.
pub fn cosine_bound(l2: f64) -> f64 {
    l2.max(0.0).powi(2) / 2.0 - ROUNDING
}
