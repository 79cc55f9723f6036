//! Element types of dense vectors: 32-bit and 16-bit floats.

use super::distance::{self, Lane, Op};
use half::f16;

/// A number of a vector. Arithmetic is done with 32 bits.
pub trait Element: Lane + Default {
    /// The type whose values have these elements.
    const TYPE: &'static str;
    /// The nearest element; infinite if there is none.
    fn of(value: f32) -> Self;
    fn get(self) -> f32;
    /// The sum of products or differences over two vectors.
    #[inline]
    fn sum(op: Op, a: &[Self], b: &[Self]) -> f32 {
        distance::sum(op, a, b)
    }
}

impl Element for f32 {
    const TYPE: &'static str = "vector";
    #[inline(always)]
    fn of(value: f32) -> Self {
        value
    }
    #[inline(always)]
    fn get(self) -> f32 {
        self
    }
}

impl Element for f16 {
    const TYPE: &'static str = "halfvec";
    #[inline(always)]
    fn of(value: f32) -> Self {
        f16::from_f32(value)
    }
    #[inline(always)]
    fn get(self) -> f32 {
        self.to_f32()
    }
}
