//! Centroids in memory, and the assignment of a vector to the nearest. Free of PostgreSQL.

use super::codec::{floats, is_quantizable};
use crate::distance::quantizer::{self, Query, code_bytes};
use crate::space::{Metric, Space};

/// The space in which vectors are assigned to lists. L2 gives the smallest residuals, and ranks unit vectors as cosine distance does.
pub fn assignment_space(space: Space) -> Space {
    if space.is_bit() { space } else { Space { metric: Metric::L2, ..space } }
}

pub struct Centroids {
    space: Space,
    vectors: Vec<u8>,
    /// Codes that rule out most centroids without reading their vectors; empty if the space is not quantizable.
    codes: Vec<u8>,
    max_code_error: f32,
}

impl Centroids {
    /// Memory used per centroid.
    pub fn bytes_each(space: Space) -> usize {
        space.bytes() + if is_quantizable(space) { code_bytes(space.dimensions.into()) } else { 0 }
    }

    /// From concatenated vectors.
    pub fn new(space: Space, vectors: Vec<u8>) -> Self {
        let (mut codes, mut max_code_error) = (Vec::new(), 0f32);
        if is_quantizable(space) {
            let size = code_bytes(space.dimensions.into());
            codes = vec![0; vectors.len() / space.bytes() * size];
            for (vector, code) in vectors.chunks_exact(space.bytes()).zip(codes.chunks_exact_mut(size)) {
                quantizer::encode(&floats(space, vector), code);
                max_code_error = max_code_error.max(quantizer::error(code));
            }
        }
        Self { space: assignment_space(space), vectors, codes, max_code_error }
    }

    pub fn into_vectors(self) -> Vec<u8> {
        self.vectors
    }

    pub fn memory(&self) -> usize {
        self.vectors.len() + self.codes.len()
    }

    pub fn get(&self, list: u32) -> &[u8] {
        &self.vectors[list as usize * self.space.bytes()..][..self.space.bytes()]
    }

    /// The list whose centroid is nearest.
    pub fn nearest(&self, vector: &[u8]) -> u32 {
        let lists = 0..(self.vectors.len() / self.space.bytes()) as u32;
        if self.codes.is_empty() {
            return self.nearest_of(lists, vector);
        }
        let query = Query::new(&floats(self.space, vector));
        let codes = self.codes.chunks_exact(code_bytes(self.space.dimensions.into()));
        let estimates: Vec<f32> = codes.map(|code| query.l2_squared(code)).collect();
        // Non-negative floats are ordered like their bits.
        let least = f32::from_bits(estimates.iter().fold(u32::MAX, |least, estimate| least.min(estimate.to_bits())));
        let cutoff = (least.sqrt() + 2.0 * (query.error() + self.max_code_error)).powi(2).max(least);
        self.nearest_of(lists.filter(|list| estimates[*list as usize] <= cutoff), vector)
    }

    fn nearest_of(&self, lists: impl Iterator<Item = u32>, vector: &[u8]) -> u32 {
        let distances = lists.map(|list| (self.space.part(vector, self.get(list)), list));
        distances.min_by(|a, b| a.0.total_cmp(&b.0)).map_or(0, |(_, list)| list)
    }
}
