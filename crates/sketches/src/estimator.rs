//! The bias-corrected HyperLogLog++ estimate of `hyperloglogplus`. Its fields are private, so registers are passed in through serde.

use super::bytes::Malformed;
use hyperloglogplus::{HyperLogLog, HyperLogLogPlus};
use serde::Deserialize;
use std::hash::{BuildHasher, DefaultHasher};

/// No value is ever added through the crate.
#[derive(Deserialize)]
struct Unused;

impl BuildHasher for Unused {
    type Hasher = DefaultHasher;
    fn build_hasher(&self) -> DefaultHasher {
        DefaultHasher::new()
    }
}

/// `words` are the packed registers, of which `zeros` are zero.
pub fn dense(precision: u8, words: &[u32], zeros: usize) -> Result<f64, Malformed> {
    let (registers, none) = (1usize << precision, &[] as &[u8]);
    // The crate's fields in order: precision, sizes, pending codes, sparse codes, registers.
    let fields = (precision, (registers, 0u8, 0u8), none, (0u8, 0u8, none), Some((words, registers, zeros)));
    let sketch = postcard::to_allocvec(&fields).and_then(|bytes| postcard::from_bytes(&bytes));
    let mut sketch: HyperLogLogPlus<u64, Unused> = sketch.map_err(|_| Malformed("invalid estimator state"))?;
    Ok(sketch.count())
}

/// Linear counting, with the crate's number of buckets.
pub fn sparse(codes: usize) -> f64 {
    const BUCKETS: f64 = (1 << 24) as f64;
    BUCKETS * (BUCKETS / (BUCKETS - codes as f64)).ln()
}
