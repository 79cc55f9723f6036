//! The fixed-size codes that nodes store instead of vectors, and the distances estimated from them.
//!
//! A key is the payload of a SQL value, whose first four bytes are its dimensions. Cosine distance is searched as the
//! squared L2 distance between normalised vectors.

use crate::distance::Op;
use crate::distance::quantizer::{self, Codes};
use crate::ivfflat::codec::floats;
use crate::space::{Metric, Space, is_sparse, normalize};
use crate::sparse::Sparse;

/// Vectors with up to this many dimensions are stored exactly.
const MAX_EXACT_DIMENSIONS: u16 = 32;
/// A smaller sample says too little about future rows.
const MIN_SAMPLE: usize = 32;
/// Elements of a sparse code: at least, without a sample, and at most.
const SPARSE_CAPACITY: [usize; 3] = [32, 192, 1000];
/// Extra weight of a difference in norm in [`inverted_distance`]. It links the longest vectors, the usual results, with each other.
const NORM_WEIGHT: f64 = 5.0;
pub(super) const KEY_HEADER: usize = 4;

#[derive(Debug, Clone)]
pub enum Codec {
    /// The stored form of the vector itself.
    Exact(Space),
    /// Eight bits per dimension of the rotated difference from a centre.
    Quantized { space: Space, center: Vec<f32>, codes: Codes },
    /// The largest elements. Words: their number, the norm of the others, `capacity` indices, `capacity` values.
    Sparse { metric: Metric, capacity: usize },
}

pub fn dimensions_of(key: &[u8]) -> u32 {
    key.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

/// False for a zero vector under cosine distance.
pub fn is_indexed(class: i32, key: &[u8]) -> bool {
    Metric::of(class) != Some(Metric::Cosine) || any_element(class, key, |element| element != 0.0)
}

/// Whether a query's cosine distance from an indexed vector can be NaN, because its norm is zero or may overflow.
pub fn may_give_nan(class: i32, key: &[u8]) -> bool {
    const LARGE_ELEMENT: f32 = 1e16;
    !is_indexed(class, key) || any_element(class, key, |element| element.abs() > LARGE_ELEMENT)
}

fn any_element(class: i32, key: &[u8], test: impl Fn(f32) -> bool) -> bool {
    match Space::of(class, dimensions_of(key) as u16) {
        Some(space) => space.numbers(&key[KEY_HEADER..]).any(test),
        None => Sparse::from_bytes(key).is_some_and(|vector| vector.values.iter().copied().any(test)),
    }
}

impl Codec {
    /// The codec of a new index, fitted to a sample of its keys; `None` for an unknown operator class.
    pub fn train(class: i32, dimensions: u32, sample: &[Vec<u8>]) -> Option<Self> {
        let sample = if sample.len() < MIN_SAMPLE { &[] } else { sample };
        if is_sparse(class) {
            let [min, default, max] = SPARSE_CAPACITY;
            let mut counts: Vec<usize> =
                sample.iter().filter_map(|key| Some(Sparse::from_bytes(key)?.indices.len())).collect();
            counts.sort_unstable();
            let capacity = counts.get(counts.len() * 19 / 20).map_or(default, |count| *count).clamp(min, max);
            return Some(Self::Sparse { metric: Metric::of(class)?, capacity: capacity.min(dimensions as usize) });
        }
        let space = Space::of(class, dimensions.try_into().ok()?)?;
        if space.is_bit() || space.dimensions <= MAX_EXACT_DIMENSIONS {
            return Some(Self::Exact(space));
        }
        // A translation would change the order of inner products.
        let sample = if space.metric == Metric::InnerProduct { &[] } else { sample };
        let vectors: Vec<Vec<f32>> = sample.iter().filter_map(|key| elements(space, key)).collect();
        let median = |dimension: usize| {
            let mut column: Vec<f32> = vectors.iter().map(|vector| vector[dimension]).collect();
            if column.is_empty() { 0.0 } else { *column.select_nth_unstable_by(vectors.len() / 2, f32::total_cmp).1 }
        };
        Some(Self::quantized(space, (0..dimensions as usize).map(median).collect()))
    }

    pub fn quantized(space: Space, center: Vec<f32>) -> Self {
        Self::Quantized { space, center, codes: Codes::new() }
    }

    pub fn metric(&self) -> Metric {
        match self {
            Self::Exact(space) | Self::Quantized { space, .. } => space.metric,
            Self::Sparse { metric, .. } => *metric,
        }
    }

    /// Size of a code.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Exact(space) => space.bytes(),
            Self::Quantized { space, .. } => quantizer::code_bytes(space.dimensions.into()),
            Self::Sparse { capacity, .. } => 8 + 8 * capacity,
        }
    }

    /// For inner products: whether a sample code suggests dense vectors that are not normalized.
    pub fn may_vary_in_norm(&self, code: &[u8]) -> bool {
        let norm_squared = match self {
            Self::Exact(space) => -f64::from(space.part(code, code)),
            Self::Quantized { .. } => quantizer::norm_squared(code),
            Self::Sparse { .. } => return false,
        };
        !(0.98..1.02).contains(&norm_squared)
    }

    /// Whether a key has more elements than a sparse code.
    pub fn truncates(&self, key: &[u8]) -> bool {
        let Self::Sparse { capacity, .. } = self else { return false };
        Sparse::from_bytes(key).is_some_and(|vector| vector.indices.len() > *capacity)
    }

    /// `None` unless the key [is indexed](is_indexed).
    pub fn encode(&self, key: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Exact(space) => space.stored(&key[KEY_HEADER..]),
            Self::Quantized { space, center, .. } => {
                let mut code = vec![0; self.bytes()];
                quantizer::encode(&transform(*space, center, key)?, &mut code);
                Some(code)
            }
            Self::Sparse { metric, capacity } => encode_sparse(*metric, Some(*capacity), key),
        }
    }

    /// The estimated distance by which two codes are linked.
    #[inline(always)]
    pub fn between(&self, a: &[u8], b: &[u8]) -> f32 {
        match self {
            Self::Exact(space) => link_distance(*space, a, b),
            Self::Quantized { space, codes, .. } => match space.metric {
                Metric::InnerProduct => inverted_distance(codes.l2_squared(a, b), [a, b].map(quantizer::norm_squared)),
                Metric::L1 => codes.l1(a, b),
                _ => codes.l2_squared(a, b),
            },
            Self::Sparse { metric, .. } => sparse_distance(*metric, a, b),
        }
    }
}

pub(super) fn exact_distance(space: Space, a: &[u8], b: &[u8]) -> f32 {
    if space.metric == Metric::Cosine { Space { metric: Metric::L2, ..space } } else { space }.part(a, b)
}

/// The distance by which two exact vectors are linked.
pub(super) fn link_distance(space: Space, a: &[u8], b: &[u8]) -> f32 {
    if space.metric != Metric::InnerProduct {
        return exact_distance(space, a, b);
    }
    let norm_squared = |vector| -f64::from(space.part(vector, vector));
    inverted_distance(Space { metric: Metric::L2, ..space }.part(a, b), [norm_squared(a), norm_squared(b)])
}

/// The squared L2 distance of two vectors after each is divided by its squared norm (Zhou et al., "Möbius transformation for
/// fast inner product search on graph", 2019). Linked by inner product itself, all nodes would point to the few longest vectors.
#[inline(always)]
fn inverted_distance(l2_squared: f32, [a, b]: [f64; 2]) -> f32 {
    let stretched = f64::from(l2_squared) + NORM_WEIGHT * (a.sqrt() - b.sqrt()).powi(2);
    if stretched == 0.0 { 0.0 } else { ((stretched / (a * b)) as f32).min(f32::MAX) }
}

pub(super) fn elements(space: Space, key: &[u8]) -> Option<Vec<f32>> {
    let mut vector: Vec<f32> = floats(space, &key[KEY_HEADER..]).into_owned();
    (space.metric != Metric::Cosine || normalize(&mut vector)).then_some(vector)
}

/// Centres and rotates a vector. Both preserve distances, and reduce the quantization error of embeddings that have a common
/// offset or a few dominant dimensions.
pub(super) fn transform(space: Space, center: &[f32], key: &[u8]) -> Option<Vec<f32>> {
    let mut vector = elements(space, key)?;
    vector.iter_mut().zip(center).for_each(|(element, center)| *element -= center);
    if space.metric != Metric::L1 {
        let (length, block) = (vector.len(), 1 << vector.len().ilog2());
        rotate(&mut vector[..block]);
        if block < length {
            rotate(&mut vector[length - block..]);
        }
    }
    Some(vector)
}

/// A Walsh-Hadamard transform after fixed pseudo-random sign changes. Part of the stored format.
fn rotate(block: &mut [f32]) {
    let scale = (block.len() as f32).sqrt().recip();
    for (position, element) in (1u32..).zip(block.iter_mut()) {
        let sign = position.wrapping_mul(position).wrapping_mul(0x9e37_79b9) & 1 << 31;
        *element *= f32::from_bits(scale.to_bits() | sign);
    }
    // With constant bounds, the three narrowest steps compile to shuffles.
    for part in block.as_chunks_mut::<8>().0 {
        butterflies(part, 1);
        butterflies(part, 2);
        butterflies(part, 4);
    }
    let first_power = if block.len() < 8 { 0 } else { 3 };
    (first_power..block.len().ilog2()).for_each(|power| butterflies(block, 1 << power));
}

#[inline(always)]
fn butterflies(block: &mut [f32], step: usize) {
    for pair in block.chunks_exact_mut(2 * step) {
        let (left, right) = pair.split_at_mut(step);
        left.iter_mut().zip(right).for_each(|(a, b)| (*a, *b) = (*a + *b, *a - *b));
    }
}

pub(super) fn norm(metric: Metric, values: impl Iterator<Item = f32>) -> f64 {
    match metric {
        Metric::L1 => values.map(|value| f64::from(value.abs())).sum(),
        _ => values.map(|value| f64::from(value).powi(2)).sum::<f64>().sqrt(),
    }
}

pub(super) fn encode_sparse(metric: Metric, capacity: Option<usize>, key: &[u8]) -> Option<Vec<u8>> {
    let vector = Sparse::from_bytes(key)?;
    let mut values = vector.values.to_vec();
    if metric == Metric::Cosine && !normalize(&mut values) {
        return None;
    }
    let capacity = capacity.unwrap_or(values.len());
    let mut entries: Vec<(u32, f32)> = vector.indices.iter().copied().zip(values).collect();
    let mut words = vec![0u32; 2 + 2 * capacity];
    if entries.len() > capacity {
        entries.sort_by(|a, b| b.1.abs().total_cmp(&a.1.abs()));
        words[1] = (norm(metric, entries.drain(capacity..).map(|entry| entry.1)) as f32).next_up().to_bits();
        entries.sort_unstable_by_key(|entry| entry.0);
    }
    words[0] = entries.len() as u32;
    for (position, (index, value)) in entries.into_iter().enumerate() {
        (words[2 + position], words[2 + capacity + position]) = (index, value.to_bits());
    }
    Some(bytemuck::cast_slice(&words).to_vec())
}

/// The stored elements, and the norm of the omitted ones.
pub(super) fn decode_sparse(code: &[u8]) -> (Sparse<'_>, f32) {
    let words: &[u32] = bytemuck::cast_slice(code);
    let (indices, values) = words[2..].split_at(words.len() / 2 - 1);
    let count = indices.len().min(words[0] as usize);
    let vector =
        Sparse { dimensions: u32::MAX, indices: &indices[..count], values: bytemuck::cast_slice(&values[..count]) };
    (vector, f32::from_bits(words[1]))
}

pub(super) fn sparse_distance(metric: Metric, a: &[u8], b: &[u8]) -> f32 {
    let (a, b) = (decode_sparse(a).0, decode_sparse(b).0);
    match metric {
        Metric::InnerProduct => -a.sum(Op::Product, b),
        Metric::L1 => a.sum(Op::Absolute, b),
        _ => a.sum(Op::Square, b),
    }
}
