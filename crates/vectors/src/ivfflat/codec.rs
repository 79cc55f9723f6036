//! How lists store vectors, and distance bounds from the stored form. Free of PostgreSQL.
//!
//! All vectors passed in have the form that [`Space::stored`] returns.

use crate::distance::quantizer::{self, Query};
use crate::distance::{Op, rounding_error, sum};
use crate::space::{Metric, Space};
use half::f16;
use half::slice::HalfFloatSliceExt;
use std::borrow::Cow;

/// Shorter vectors are stored exactly: codes would save little, and neighbors are too close together for 8 bits.
const MIN_QUANTIZED_DIMENSIONS: u16 = 32;
/// Error of a cosine distance between vectors that were rounded to 16 bits after normalization.
const HALF_COSINE_ERROR: f64 = 2e-3;

/// Whether vectors of a space are worth quantizing.
pub fn is_quantizable(space: Space) -> bool {
    !space.is_bit() && space.dimensions >= MIN_QUANTIZED_DIMENSIONS
}

/// The elements of a vector as 32-bit floats.
pub fn floats(space: Space, vector: &[u8]) -> Cow<'_, [f32]> {
    let fast = match (space.is_bit(), space.half) {
        (true, _) => None,
        (_, true) => bytemuck::try_cast_slice::<_, f16>(vector).ok().map(|halves| halves.to_f32_vec().into()),
        (_, false) => bytemuck::try_cast_slice(vector).ok().map(Cow::Borrowed),
    };
    fast.unwrap_or_else(|| space.numbers(vector).collect())
}

fn residual(space: Space, vector: &[u8], centroid: &[u8]) -> Vec<f32> {
    floats(space, vector).iter().zip(floats(space, centroid).iter()).map(|(a, b)| a - b).collect()
}

#[derive(Debug, Clone, Copy)]
pub struct Codec {
    pub space: Space,
    /// Lists hold codes of residuals, the differences from the centroid, instead of exact vectors.
    pub is_quantized: bool,
}

impl Codec {
    /// Size of an encoded vector.
    pub fn bytes(self) -> usize {
        if self.is_quantized { quantizer::code_bytes(self.space.dimensions.into()) } else { self.space.bytes() }
    }

    pub fn encode(self, vector: &[u8], centroid: &[u8], out: &mut [u8]) {
        match self.is_quantized {
            true => quantizer::encode(&residual(self.space, vector, centroid), out),
            false => out.copy_from_slice(vector),
        }
    }

    /// Prepares a query for the list with this centroid.
    pub fn probe<'a>(self, query: &'a [u8], centroid: &[u8]) -> Probe<'a> {
        let space = self.space;
        let relative = || Query::new(&residual(space, query, centroid));
        match space.metric {
            _ if !self.is_quantized => Probe::Exact(space, query),
            Metric::Cosine => Probe::Cosine(relative(), if space.half { HALF_COSINE_ERROR } else { 0.0 }),
            Metric::InnerProduct => {
                let (query, centroid) = (floats(space, query), floats(space, centroid));
                let dot = |a: &[f32], b: &[f32]| f64::from(sum(Op::Product, a, b));
                let error =
                    2.0 * rounding_error(query.len()) * (dot(&query, &query) * dot(&centroid, &centroid)).sqrt();
                let offset = -dot(&query, &centroid) - error;
                Probe::InnerProduct(Query::new(&query), if offset.is_finite() { offset } else { f64::NEG_INFINITY })
            }
            _ => Probe::L2(relative()),
        }
    }
}

/// A query prepared for the entries of one list.
pub enum Probe<'a> {
    Exact(Space, &'a [u8]),
    L2(Query),
    /// With the error of normalization.
    Cosine(Query, f64),
    /// With a lower bound of the centroid's distance.
    InnerProduct(Query, f64),
}

impl Probe<'_> {
    /// Lower bound of the distance to an encoded vector.
    #[inline]
    pub fn bound(&self, encoded: &[u8]) -> f64 {
        match self {
            Self::Exact(space, query) => space.lower_bound(query, encoded),
            Self::L2(query) => query.l2_bound(encoded),
            Self::Cosine(query, error) => query.cosine_bound(encoded) - error,
            Self::InnerProduct(query, offset) => query.negative_dot_bound(encoded) + offset,
        }
    }
}
