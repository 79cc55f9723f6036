//! `min` and `max` of doubles without NaN. Of equal values, such as 0 and -0, the last one wins, as in PostgreSQL.

use crate::batch::double;
use orochi_simd::kernel;

const LANES: usize = 16;

kernel! {
    pub fn has_nan(words: &[i64]) -> bool {
        // The addition carries into the sign bit for exactly the magnitudes above infinity.
        const HEADROOM: i64 = i64::MAX - f64::INFINITY.to_bits() as i64;
        words.iter().fold(0, |signs, word| signs | (word & i64::MAX).wrapping_add(HEADROOM)) < 0
    }
}

/// Only `earlier` may be NaN, which is greater than all numbers.
#[inline(always)]
pub fn better<const IS_MAX: bool>(earlier: f64, later: f64) -> f64 {
    if IS_MAX && earlier.is_nan() { earlier } else { better_number::<IS_MAX>(earlier, later) }
}

#[inline(always)]
fn better_number<const IS_MAX: bool>(earlier: f64, later: f64) -> f64 {
    let stays = if IS_MAX { earlier > later } else { earlier < later };
    if stays { earlier } else { later }
}

/// The extreme of a slice that is not empty.
#[inline(always)]
pub fn best<const IS_MAX: bool>(words: &[i64]) -> f64 {
    let identity = if IS_MAX { f64::NEG_INFINITY } else { f64::INFINITY };
    let mut values = words.iter().map(|word| double(*word));
    if words.len() < 2 * LANES {
        return values.fold(identity, better_number::<IS_MAX>);
    }
    match reduce_lanes(words, identity, better_number::<IS_MAX>).into_iter().fold(identity, better_number::<IS_MAX>) {
        0.0 => values.rfind(|value| *value == 0.0).unwrap_or(0.0),
        best => best,
    }
}

kernel! {
    fn reduce_lanes<F: Fn(f64, f64) -> f64>(words: &[i64], identity: f64, better: F) -> [f64; LANES] {
        let mut lanes = words.last_chunk().map_or([identity; LANES], |last| bytemuck::cast::<[i64; LANES], _>(*last));
        for block in words.as_chunks::<LANES>().0 {
            for (lane, word) in lanes.iter_mut().zip(block) {
                *lane = better(*lane, double(*word));
            }
        }
        lanes
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn word(value: f64) -> i64 {
        value.to_bits() as i64
    }

    #[test]
    fn extremes_are_found_at_any_position() {
        for len in 2..70 {
            for position in 1..len {
                let column = |others: f64, first: f64, own: f64| {
                    let mut words = vec![word(others); len];
                    (words[position - 1], words[position]) = (word(first), word(own));
                    words
                };
                assert_eq!(best::<true>(&column(-3.0, -2.0, 7.0)), 7.0);
                assert_eq!(best::<false>(&column(3.0, 2.0, -7.0)), -7.0);
                assert_eq!(word(best::<true>(&column(-1.0, 0.0, -0.0))), word(-0.0));
                assert_eq!(word(best::<false>(&column(1.0, -0.0, 0.0))), word(0.0));
                assert!(
                    has_nan(&column(1.0, 1.0, -f64::NAN))
                        && !has_nan(&column(f64::MAX, f64::NEG_INFINITY, f64::INFINITY))
                );
            }
        }
        assert!(better::<true>(f64::NAN, 1.0).is_nan() && better::<false>(f64::NAN, 1.0) == 1.0);
    }
}
