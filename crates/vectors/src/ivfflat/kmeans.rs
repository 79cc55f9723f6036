//! Sampling and k-means clustering. Free of PostgreSQL, and deterministic for a given order of rows.

use super::centroids::{Centroids, assignment_space};
use super::codec::floats;
use crate::space::Space;
use xxhash_rust::xxh3::xxh3_64;

const MAX_ITERATIONS: usize = 10;
/// Clustering ends when fewer than one in this many vectors change their list.
const CONVERGED: usize = 100;
/// Vectors per list among which the initial centroids are chosen, and their minimum number.
const SEEDS_PER_LIST: usize = 8;
const MIN_SEEDS: usize = 1000;

/// A pseudo-random number in `0..1`.
fn fraction(counter: usize) -> f64 {
    (xxh3_64(&counter.to_le_bytes()) >> 11) as f64 / (1u64 << 53) as f64
}

/// A reservoir sample.
pub struct Sample {
    space: Space,
    capacity: usize,
    vectors: Vec<u8>,
    /// Number of vectors offered.
    pub population: usize,
}

impl Sample {
    /// Memory used per vector, including that of clustering.
    pub fn bytes_each(space: Space) -> usize {
        space.bytes() + size_of::<(u32, u32)>()
    }

    pub fn new(space: Space, capacity: usize) -> Self {
        Self { space, capacity, vectors: Vec::new(), population: 0 }
    }

    fn len(&self) -> usize {
        self.vectors.len() / self.space.bytes()
    }

    fn get(&self, number: usize) -> &[u8] {
        &self.vectors[number * self.space.bytes()..][..self.space.bytes()]
    }

    /// Calls `fetch` only if the vector is sampled, which saves detoasting the others.
    pub fn offer(&mut self, fetch: impl FnOnce() -> Option<Vec<u8>>) {
        self.population += 1;
        let slot = (fraction(self.population) * self.population as f64) as usize;
        if self.len() < self.capacity {
            if self.vectors.len() == self.vectors.capacity() {
                self.vectors.reserve_exact(self.len().clamp(1, self.capacity - self.len()) * self.space.bytes());
            }
            self.vectors.extend(fetch().unwrap_or_default());
        } else if slot < self.capacity
            && let Some(vector) = fetch()
        {
            self.vectors[slot * vector.len()..][..vector.len()].copy_from_slice(&vector);
        }
    }

    /// Returns concatenated centroids: `lists` of them, fewer if there are not that many distinct vectors, and at least one.
    pub fn cluster(self, lists: usize, check_interrupts: impl Fn()) -> Vec<u8> {
        let space = self.space;
        if self.vectors.is_empty() {
            return vec![0; space.bytes()];
        }
        let mut vectors = self.seed(lists, &check_interrupts);
        let mut members: Vec<(u32, u32)> = (0..self.len() as u32).map(|number| (u32::MAX, number)).collect();
        for _ in 0..MAX_ITERATIONS {
            let (centroids, mut moved) = (Centroids::new(space, vectors), 0);
            for (list, number) in &mut members {
                check_interrupts();
                let nearest = centroids.nearest(self.get(*number as usize));
                moved += usize::from(std::mem::replace(list, nearest) != nearest);
            }
            vectors = centroids.into_vectors();
            members.sort_unstable();
            for cluster in members.chunk_by(|a, b| a.0 == b.0) {
                check_interrupts();
                if let Some(mean) = self.mean(cluster) {
                    vectors[cluster[0].0 as usize * mean.len()..][..mean.len()].copy_from_slice(&mean);
                }
            }
            if moved * CONVERGED < members.len() {
                break;
            }
        }
        vectors
    }

    /// k-means++: each centroid is drawn with a probability proportional to its squared distance from the previous ones.
    fn seed(&self, lists: usize, check_interrupts: &impl Fn()) -> Vec<u8> {
        let count = (lists * SEEDS_PER_LIST).max(MIN_SEEDS).min(self.len());
        // One from each stratum of the sample, at a random position because rows can be periodic.
        let stratum = self.len() / count;
        let candidate = |number| self.get(number * self.len() / count + (fraction(number) * stratum as f64) as usize);
        let (space, mut weights) = (assignment_space(self.space), vec![f64::from(f32::MAX); count]);
        let mut centroids = Vec::with_capacity(lists.min(count) * space.bytes());
        for list in 0..lists {
            check_interrupts();
            let mut remaining = fraction(!list) * weights.iter().sum::<f64>();
            let drawn = weights.iter().position(|weight| {
                remaining -= weight;
                remaining < 0.0
            });
            let Some(centroid) = drawn.map(candidate) else { break };
            for (number, weight) in weights.iter_mut().enumerate() {
                *weight = weight.min(space.part(candidate(number), centroid).into());
            }
            centroids.extend_from_slice(centroid);
        }
        centroids
    }

    /// `None` if the mean cannot be normalized for cosine distance.
    fn mean(&self, cluster: &[(u32, u32)]) -> Option<Vec<u8>> {
        let mut sums = vec![0f64; self.space.dimensions.into()];
        for (_, number) in cluster {
            let vector = floats(self.space, self.get(*number as usize));
            sums.iter_mut().zip(vector.iter()).for_each(|(sum, value)| *sum += f64::from(*value));
        }
        self.space.stored(&self.space.vector(sums.iter().map(|sum| (sum / cluster.len() as f64) as f32)))
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn first_elements(dimensions: u16, rows: usize, lists: usize) -> Vec<f32> {
        let space = Space::of(0, dimensions).unwrap();
        let mut sample = Sample::new(space, 200);
        for row in 0..rows {
            let value = (row % 3 * 100) as f32 + (row % 7) as f32 / 7.0;
            sample.offer(|| Some(space.vector(std::iter::repeat_n(value, dimensions.into()))));
        }
        let centroids = sample.cluster(lists, || ());
        let mut found: Vec<f32> = centroids.chunks(space.bytes()).map(|vector| floats(space, vector)[0]).collect();
        found.sort_by(f32::total_cmp);
        found.into_iter().map(f32::floor).collect()
    }

    #[test]
    fn clusters_get_centroids() {
        for dimensions in [2, 40] {
            assert_eq!(first_elements(dimensions, 300, 3), [0.0, 100.0, 200.0]);
            assert_eq!(first_elements(dimensions, 1, 9).len(), 1);
            assert_eq!(first_elements(dimensions, 0, 9).len(), 1);
        }
    }
}
