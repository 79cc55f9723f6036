//! Layout of `sparsevec` values, and their distances and sort order. Free of PostgreSQL.
//!
//! The payload consists of 32-bit words: dimensions, number of non-zero elements, 0, the indices, the values.

use super::distance::{Op, cosine};
use std::cmp::Ordering;

/// A borrowed sparse vector.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sparse<'a> {
    pub dimensions: u32,
    /// Zero-based and strictly ascending.
    pub indices: &'a [u32],
    /// One for each index; finite and not zero.
    pub values: &'a [f32],
}

impl<'a> Sparse<'a> {
    /// Borrows from a payload; `None` if it is not aligned to four bytes or has the wrong length.
    pub fn from_bytes(payload: &'a [u8]) -> Option<Self> {
        let (&[dimensions, count, _], rest) = bytemuck::try_cast_slice::<u8, u32>(payload).ok()?.split_first_chunk()?;
        let (indices, values) = rest.split_at_checked(count as usize)?;
        (indices.len() == values.len()).then(|| Self { dimensions, indices, values: bytemuck::cast_slice(values) })
    }

    /// The payload.
    pub fn to_words(self) -> Vec<u32> {
        [&[self.dimensions, self.indices.len() as u32, 0][..], self.indices, bytemuck::cast_slice(self.values)].concat()
    }

    /// Index and value of each non-zero element.
    pub fn entries(self) -> impl Iterator<Item = (u32, f32)> {
        self.indices.iter().copied().zip(self.values.iter().copied())
    }

    /// Index and both values, wherever either vector is not zero.
    fn union(self, other: Self) -> impl Iterator<Item = (u32, f32, f32)> {
        let (mut left, mut right) = (self.entries().peekable(), other.entries().peekable());
        std::iter::from_fn(move || {
            let index = left.peek().into_iter().chain(right.peek()).map(|entry| entry.0).min()?;
            let a = left.next_if(|entry| entry.0 == index).map_or(0.0, |entry| entry.1);
            let b = right.next_if(|entry| entry.0 == index).map_or(0.0, |entry| entry.1);
            Some((index, a, b))
        })
    }

    /// The sum that [`super::distance::sum`] computes for dense vectors.
    pub fn sum(self, op: Op, other: Self) -> f32 {
        match op {
            Op::Product => self.merge(other, |a, b| a * b),
            Op::Square => self.merge(other, |a, b| (a - b) * (a - b)),
            Op::Absolute => self.merge(other, |a, b| (a - b).abs()),
        }
    }

    /// Sums a term over [`Self::union`] without unpredictable branches.
    fn merge(self, other: Self, term: impl Fn(f32, f32) -> f32) -> f32 {
        let (mut left, mut right, mut sum) = (0, 0, 0.0);
        let value_if = |is_taken, value: f32| f32::from_bits(value.to_bits() & u32::from(is_taken).wrapping_neg());
        while let (Some(a), Some(b)) = (self.indices.get(left), other.indices.get(right)) {
            sum += term(value_if(a <= b, self.values[left]), value_if(b <= a, other.values[right]));
            (left, right) = (left + usize::from(a <= b), right + usize::from(b <= a));
        }
        self.values[left..].iter().chain(&other.values[right..]).fold(sum, |sum, value| sum + term(*value, 0.0))
    }

    /// The result of `<=>`; NaN if either vector is zero.
    pub fn cosine_distance(self, other: Self) -> f64 {
        let squares = |values: &[f32]| values.iter().fold(0.0, |sum, value| sum + value * value);
        let sums = [self.sum(Op::Product, other), squares(self.values), squares(other.values)];
        1.0 - cosine(sums, self.union(other).map(|(_, a, b)| (a, b)))
    }

    /// The order of the equivalent dense vectors: by the first differing element, then by dimensions.
    pub fn compare(self, other: Self) -> Ordering {
        let common = self.dimensions.min(other.dimensions);
        let differing = self.union(other).take_while(|entry| entry.0 < common).find(|(_, a, b)| a != b);
        differing.map_or_else(|| self.dimensions.cmp(&other.dimensions), |(_, a, b)| a.total_cmp(&b))
    }
}
