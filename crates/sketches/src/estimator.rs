//! The bias-corrected HyperLogLog++ estimate, computed by `hyperloglogplus`.
//!
//! The library has no constructor from registers, so each register is replayed as one hash of the same rank. It also starts with
//! a sparse representation, which would count those hashes. They therefore go into a copy of a sketch that is already dense.

use super::bytes::Malformed;
use super::distinct::{PRECISIONS, SPARSE_PRECISION};
use hyperloglogplus::{HyperLogLog, HyperLogLogPlus};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::OnceLock;

/// The library's sketch, for values that are already hashed.
pub type LibrarySketch = HyperLogLogPlus<u64, BuildHasherDefault<IdentityHasher>>;

#[derive(Default)]
pub struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().map_or(0, |bytes| u64::from_ne_bytes(*bytes));
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

/// The smallest hash that gives a register this rank, which must not be 0.
fn hash_for(precision: u8, register: usize, rank: u8) -> u64 {
    (register as u64) << (64 - precision) | 1 << (64 - precision) >> rank
}

/// A dense sketch whose first few registers have rank 1, and all others 0.
struct Template {
    sketch: LibrarySketch,
    used_registers: usize,
}

impl Template {
    /// Inserts as many distinct sparse codes as there are registers, which is more than a sparse sketch holds.
    fn new(precision: u8) -> Option<Self> {
        let mut sketch = LibrarySketch::new(precision, BuildHasherDefault::new()).ok()?;
        let (codes, per_register) = (1usize << precision, 1 << (SPARSE_PRECISION - precision - 1));
        for code in 0..codes {
            let low_bits = ((code % per_register) as u64) << (64 - SPARSE_PRECISION);
            sketch.insert(&(hash_for(precision, code / per_register, 1) | low_bits));
        }
        Some(Self { sketch, used_registers: codes.div_ceil(per_register) })
    }

    fn cached(precision: u8) -> Option<&'static Self> {
        static TEMPLATES: [OnceLock<Option<Template>>; *PRECISIONS.end() as usize + 1] = [const { OnceLock::new() }; _];
        TEMPLATES.get(usize::from(precision))?.get_or_init(|| Self::new(precision)).as_ref()
    }
}

pub fn dense(precision: u8, registers: &[u8]) -> Result<f64, Malformed> {
    let template = Template::cached(precision).ok_or(Malformed("precision is not between 4 and 18"))?;
    let (mut sketch, mut used) = (template.sketch.clone(), 0);
    // The estimate does not depend on the order of registers. Those in use come first, and overwrite the template's.
    for rank in registers.iter().filter(|rank| **rank > 0) {
        sketch.insert(&hash_for(precision, used, *rank));
        used += 1;
    }
    Ok(if used < template.used_registers { linear_count(registers.len(), used) } else { sketch.count() })
}

/// Equals the library's estimate, which depends only on the number of codes.
pub fn sparse(codes: usize) -> f64 {
    linear_count(1 << (SPARSE_PRECISION - 1), codes)
}

fn linear_count(buckets: usize, used: usize) -> f64 {
    buckets as f64 * (buckets as f64 / (buckets - used) as f64).ln()
}
