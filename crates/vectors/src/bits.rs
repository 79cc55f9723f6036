//! Hamming and Jaccard distance between bit strings. Free of PostgreSQL.

use orochi_simd::kernel;

/// Splits the payload of a `bit` value into its length in bits and its packed bits, whose padding is zero.
pub fn split(payload: &[u8]) -> Option<(usize, &[u8])> {
    let (length, packed) = payload.split_first_chunk()?;
    let length = u32::from_ne_bytes(*length) as usize;
    (packed.len() == length.div_ceil(8)).then_some((length, packed))
}

#[inline(always)]
fn count_ones(a: &[u8], b: &[u8], combine: impl Fn(u64, u64) -> u64) -> u32 {
    let ((a_words, a_rest), (b_words, b_rest)) = (a.as_chunks(), b.as_chunks());
    let words = a_words.iter().zip(b_words).map(|(a, b)| combine(u64::from_ne_bytes(*a), u64::from_ne_bytes(*b)));
    let rest = a_rest.iter().zip(b_rest).map(|(a, b)| combine(u64::from(*a), u64::from(*b)));
    words.map(u64::count_ones).sum::<u32>() + rest.map(u64::count_ones).sum::<u32>()
}

kernel! {
    /// Number of differing bits in two packed strings of equal length.
    pub fn hamming(a: &[u8], b: &[u8]) -> u32 {
        count_ones(a, b, |a, b| a ^ b)
    }
}

kernel! {
    /// One minus intersection over union; 1 if no bit is set in either string.
    pub fn jaccard(a: &[u8], b: &[u8]) -> f64 {
        1.0 - f64::from(count_ones(a, b, |a, b| a & b)) / f64::from(count_ones(a, b, |a, b| a | b).max(1))
    }
}
