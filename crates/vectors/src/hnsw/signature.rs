//! One bit per dimension, with which a search rules out most nodes without reading them.
//!
//! A signature has the signs of a rotated vector, scaled so that inner products with it are unbiased (Gao and Long, "RaBitQ",
//! 2024). Their variance follows from the signature itself. Where it is large, bounds are low and every node is read.

use super::codec::Codec;
use super::graph::{Found, Id};
use crate::distance::quantizer;
use crate::space::Metric;
use orochi_simd::kernel;

/// Fewer bits rule out too few nodes.
const MIN_DIMENSIONS: u16 = 128;
/// Standard deviations by which a bound is below the estimate.
const SIGMAS: f32 = 1.5;
/// Bits per dimension of a query.
const PLANES: usize = 4;
const MAX_LEVEL: i32 = (1 << PLANES) - 1;

/// The 64-bit words of a signature; 0 if the codec has none. The first holds the squared norm and the scale.
pub fn words(codec: &Codec) -> usize {
    match codec {
        Codec::Quantized { space, .. } if space.metric != Metric::L1 && space.dimensions >= MIN_DIMENSIONS => {
            1 + usize::from(space.dimensions).div_ceil(64)
        }
        _ => 0,
    }
}

/// The signature of a quantized code.
pub fn encode(code: &[u8]) -> Vec<u64> {
    let ((step, integers), norm) = (quantizer::parts(code), quantizer::norm(code));
    let magnitudes = integers.iter().map(|integer| u32::from(integer.unsigned_abs())).sum::<u32>() as f32 * step;
    let signs = |part: &[i8]| part.iter().rev().fold(0, |word, integer| word << 1 | u64::from(*integer > 0));
    let header = bytemuck::cast([norm * norm, norm / magnitudes * norm]);
    std::iter::once(header).chain(integers.chunks(64).map(signs)).collect()
}

/// A query, prepared for comparison with signatures.
pub struct Screen {
    /// An element is `step` times the sum of plus or minus 1, 2, 4 and 8. Each plane has one of those signs.
    planes: Vec<[u64; PLANES]>,
    step: f32,
    dimensions: f32,
    norm_squared: f32,
    error_squared: f32,
    is_inner_product: bool,
}

impl Screen {
    pub fn new(metric: Metric, rotated: &[f32]) -> Self {
        let step = rotated.iter().fold(0f32, |max, element| max.max(element.abs())) / (MAX_LEVEL + 1) as f32;
        let (mut planes, inverse) = (vec![[0; PLANES]; rotated.len().div_ceil(64)], 0.5 / step);
        let (mut norm_squared, mut error_squared) = (0.0, 0.0);
        for (words, part) in planes.iter_mut().zip(rotated.chunks(64)) {
            for element in part.iter().rev() {
                let level = ((element * inverse + (MAX_LEVEL + 1) as f32 / 2.0) as i32).clamp(0, MAX_LEVEL);
                *words = std::array::from_fn(|plane| words[plane] << 1 | (level as u64 >> plane & 1));
                norm_squared += element * element;
                error_squared += (element - step * (2 * level - MAX_LEVEL) as f32).powi(2);
            }
        }
        let (dimensions, is_inner_product) = (rotated.len() as f32, metric == Metric::InnerProduct);
        Self { planes, step, dimensions, norm_squared, error_squared, is_inner_product }
    }

    #[inline(always)]
    fn bound(&self, signature: &[u64]) -> f32 {
        let [norm_squared, scale]: [f32; 2] = bytemuck::cast(signature[0]);
        let mut differing = [0u64; PLANES];
        for (signs, planes) in signature[1..].iter().zip(&self.planes) {
            for plane in 0..PLANES {
                differing[plane] = differing[plane].wrapping_add((signs ^ planes[plane]).count_ones().into());
            }
        }
        let differing = (0..PLANES).map(|plane| differing[plane] << plane).sum::<u64>() as u32;
        let product = scale * self.step * (MAX_LEVEL as f32 * self.dimensions - 2.0 * differing as f32);
        let relative_error = (1.0 - norm_squared / (scale * scale * self.dimensions)).abs();
        let highest = product + SIGMAS * scale * (relative_error * self.norm_squared + self.error_squared).sqrt();
        let bound = if self.is_inner_product { -highest } else { self.norm_squared + norm_squared - 2.0 * highest };
        if bound.is_finite() { bound } else { f32::NEG_INFINITY }
    }
}

kernel! {
    /// Appends a probable lower bound of each node's distance, given their concatenated signatures.
    pub fn bounds(screen: &Screen, ids: &[Id], signatures: &[u64], out: &mut Vec<Found>) {
        for (id, signature) in ids.iter().zip(signatures.chunks_exact(1 + screen.planes.len())) {
            out.push(Found::new(screen.bound(signature), *id));
        }
    }
}
