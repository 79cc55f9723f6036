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
/// Bounds that are computed together.
const LANES: usize = 8;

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
            let mut levels = [0u8; 64];
            for (element, stored) in part.iter().zip(&mut levels).rev() {
                let level = ((element * inverse + (MAX_LEVEL + 1) as f32 / 2.0) as i32).clamp(0, MAX_LEVEL);
                *stored = level as u8;
                norm_squared += element * element;
                error_squared += (element - step * (2 * level - MAX_LEVEL) as f32).powi(2);
            }
            *words = std::array::from_fn(|plane| orochi_simd::bits(&levels, |level| level & 1 << plane != 0));
        }
        let (dimensions, is_inner_product) = (rotated.len() as f32, metric == Metric::InnerProduct);
        Self { planes, step, dimensions, norm_squared, error_squared, is_inner_product }
    }

    #[inline(always)]
    fn bound(&self, norm_squared: f32, scale: f32, differing: u32) -> f32 {
        let product = scale * self.step * (MAX_LEVEL as f32 * self.dimensions - 2.0 * differing as f32);
        let relative_error = (1.0 - norm_squared / (scale * scale * self.dimensions)).abs();
        let highest = product + SIGMAS * scale * (relative_error * self.norm_squared + self.error_squared).sqrt();
        let bound = if self.is_inner_product { -highest } else { self.norm_squared + norm_squared - 2.0 * highest };
        if bound.is_finite() { bound } else { f32::NEG_INFINITY }
    }
}

/// The number of bits in which signs differ from each plane, weighted by the plane's value.
#[inline(always)]
fn differing_bits(planes: &[[u64; PLANES]], signs: &[u64]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if orochi_simd::level() >= orochi_simd::Level::Avx2 {
        // SAFETY: a CPU of this level has AVX2.
        return unsafe { differing_bits_avx2(planes, signs) };
    }
    differing_bits_portable(planes, signs)
}

fn differing_bits_portable(planes: &[[u64; PLANES]], signs: &[u64]) -> u32 {
    let count = |(words, signs): (&[u64; PLANES], &u64)| {
        (0..PLANES).map(|plane| (signs ^ words[plane]).count_ones() << plane).sum::<u32>()
    };
    planes.iter().zip(signs).map(count).sum()
}

/// A register holds one word of each plane. Bits are counted by a table lookup per nibble.
#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
#[inline]
fn differing_bits_avx2(planes: &[[u64; PLANES]], signs: &[u64]) -> u32 {
    use std::arch::x86_64::*;
    let table: __m256i = bytemuck::cast([[0u8, 1, 1, 2, 1, 2, 2, 3, 1, 2, 2, 3, 2, 3, 3, 4]; 2]);
    let count_nibbles = |bits| _mm256_shuffle_epi8(table, _mm256_and_si256(bits, _mm256_set1_epi8(0xf)));
    let mut sums = _mm256_setzero_si256();
    for (words, signs) in planes.iter().zip(signs) {
        let bits = _mm256_xor_si256(bytemuck::cast(*words), _mm256_set1_epi64x(*signs as i64));
        let counts = _mm256_add_epi8(count_nibbles(bits), count_nibbles(_mm256_srli_epi16::<4>(bits)));
        sums = _mm256_add_epi64(sums, _mm256_sad_epu8(counts, _mm256_setzero_si256()));
    }
    let weighted: [u64; PLANES] = bytemuck::cast(_mm256_sllv_epi64(sums, _mm256_setr_epi64x(0, 1, 2, 3)));
    weighted.iter().sum::<u64>() as u32
}

kernel! {
    /// Appends a probable lower bound of each node's distance, given their concatenated signatures.
    pub fn bounds(screen: &Screen, ids: &[Id], signatures: &[u64], out: &mut Vec<Found>) {
        let mut remaining = signatures;
        for ids in ids.chunks(LANES) {
            let (mut norms, mut scales, mut differing) = ([0.0; LANES], [1.0; LANES], [0; LANES]);
            for lane in 0..ids.len() {
                let signature;
                (signature, remaining) = remaining.split_at(1 + screen.planes.len());
                [norms[lane], scales[lane]] = bytemuck::cast::<u64, [f32; 2]>(signature[0]);
                differing[lane] = differing_bits(&screen.planes, &signature[1..]);
            }
            let mut bounds = [0.0; LANES];
            for lane in 0..LANES {
                bounds[lane] = screen.bound(norms[lane], scales[lane], differing[lane]);
            }
            out.extend(ids.iter().zip(&bounds).map(|(id, bound)| Found::new(*bound, *id)));
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn bit_counts_match_the_portable_ones() {
        let word = |seed: usize| (seed as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        for len in [0, 1, 6, 33, 250] {
            let planes = Vec::from_iter((0..len).map(|at| std::array::from_fn(|plane| word(5 * at + plane))));
            let signs = Vec::from_iter((0..len).map(|at| word(5 * at + 4)));
            assert_eq!(differing_bits(&planes, &signs), differing_bits_portable(&planes, &signs));
            assert_eq!(differing_bits(&vec![[0; PLANES]; len], &vec![u64::MAX; len]), 15 * 64 * len as u32);
        }
    }
}
