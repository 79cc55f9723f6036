//! Loops over the rows that a bit mask selects. Compilers do not vectorize these well, so AVX-512 has its own code.
//!
//! A mask has one word for each block of 64 values, with the first value in the lowest bit.

#[cfg(target_arch = "x86_64")]
mod avx512;

use crate::{Level, kernel, level};

/// The values that one word of a mask selects from.
pub type Block = [i64; 64];

kernel! {
    fn portable_sums(blocks: &[Block], mask: &[u64]) -> (i64, i64) {
        let (mut wrapped, mut upper) = (0i64, 0i64);
        let mut count = 0;
        let mut add = |value: i64| {
            wrapped = wrapped.wrapping_add(value);
            // AVX2 has no arithmetic shift of 64 bits, so the upper halves are biased to be unsigned.
            upper = upper.wrapping_add(((value ^ i64::MIN) as u64 >> 32) as i64);
        };
        if mask.len() >= blocks.len() && mask.iter().fold(u64::MAX, |all, bits| all & bits) == u64::MAX {
            blocks.as_flattened().iter().for_each(|value| add(*value));
            count = blocks.len() as i64 * 64;
        } else {
            for (block, bits) in blocks.iter().zip(mask).filter(|(_, bits)| **bits != 0) {
                for (bit, value) in block.iter().enumerate() {
                    add(if bits & 1 << bit != 0 { *value } else { 0 });
                }
                count += 64;
            }
        }
        (wrapped, upper - (count << 31))
    }
}

/// The sum of the selected values. Their wrapped sum and the sum of their upper halves determine it exactly.
pub fn sum(blocks: &[Block], mask: &[u64]) -> i128 {
    let (wrapped, upper) = match level() {
        // SAFETY: `level()` returns this only if the CPU has the features that the module enables.
        #[cfg(target_arch = "x86_64")]
        Level::Avx512 => unsafe { avx512::sums(blocks, mask) },
        _ => portable_sums(blocks, mask),
    };
    (i128::from(upper) << 32) + i128::from(wrapped.wrapping_sub(upper << 32))
}

kernel! {
    fn portable_greatest(blocks: &[Block], flip: i64, mask: &[u64]) -> i64 {
        let mut best = i64::MIN;
        for (block, bits) in blocks.iter().zip(mask) {
            for (bit, value) in block.iter().enumerate() {
                best = best.max(if bits & 1 << bit != 0 { value ^ flip } else { i64::MIN });
            }
        }
        best
    }
}

/// The greatest of the selected values, each with the bits of `flip` inverted.
pub fn greatest(blocks: &[Block], flip: i64, mask: &[u64]) -> i64 {
    match level() {
        // SAFETY: `level()` returns this only if the CPU has the features that the module enables.
        #[cfg(target_arch = "x86_64")]
        Level::Avx512 => unsafe { avx512::greatest(blocks, flip, mask) },
        _ => portable_greatest(blocks, flip, mask),
    }
}

/// The positions of the set bits, ascending.
#[inline(always)]
fn positions(mut bits: u64) -> impl Iterator<Item = usize> {
    (0..bits.count_ones()).map(move |_| {
        let position = bits.trailing_zeros() as usize % 64;
        bits &= bits - 1;
        position
    })
}

/// Copies the selected values to the start of `out`, which must have room for them.
pub fn compress(out: &mut [i64], blocks: &[Block], mask: &[u64]) {
    match level() {
        // SAFETY: `level()` returns this only if the CPU has the features that the module enables.
        #[cfg(target_arch = "x86_64")]
        Level::Avx512 => unsafe { avx512::compress(out, blocks, mask) },
        _ => {
            let mut len = 0;
            for (block, bits) in blocks.iter().zip(mask) {
                for position in positions(*bits) {
                    out[len] = block[position];
                    len += 1;
                }
            }
        }
    }
}

/// Whether a bitmap that starts at `low` has a value.
#[inline(always)]
pub fn is_in_bitmap(bitmap: &[u64], low: i64, value: i64) -> bool {
    let offset = value.wrapping_sub(low) as u64;
    // Clamping replaces a branch, which values outside the bitmap would make unpredictable.
    let index = (offset / 64).min(bitmap.len().saturating_sub(1) as u64);
    let word = bitmap.get(index as usize).copied().unwrap_or(0);
    (index == offset / 64) & (word >> (offset % 64) & 1 == 1)
}

/// The selected values of a block that a bitmap has, tested one by one.
#[inline(always)]
fn found_in_bitmap(bitmap: &[u64], low: i64, block: &Block, bits: u64) -> u64 {
    positions(bits).fold(0, |found, position| found | u64::from(is_in_bitmap(bitmap, low, block[position])) << position)
}

kernel! {
    fn portable_keep_in_bitmap(bitmap: &[u64], low: i64, blocks: &[Block], mask: &mut [u64]) {
        let span = bitmap.len() as u64 * 64;
        for (block, bits) in blocks.iter().zip(mask) {
            let in_range = crate::bits(block, |value| (value.wrapping_sub(low) as u64) < span);
            *bits = found_in_bitmap(bitmap, low, block, *bits & in_range);
        }
    }
}

/// Deselects the values that a bitmap lacks. Its first bit stands for `low`.
pub fn keep_in_bitmap(bitmap: &[u64], low: i64, blocks: &[Block], mask: &mut [u64]) {
    match level() {
        // SAFETY: `level()` returns this only if the CPU has the features that the module enables.
        #[cfg(target_arch = "x86_64")]
        Level::Avx512 => unsafe { avx512::keep_in_bitmap(bitmap, low, blocks, mask) },
        _ => portable_keep_in_bitmap(bitmap, low, blocks, mask),
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    /// Runs a check at each level, with values around `center` and masks of all densities.
    fn for_each_case(center: i64, spread: u64, check: impl Fn(&[Block], &[u64], &[i64])) {
        let mut state = 0x2545_f491_4f6c_dd1d_u64;
        let mut random = move || {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state
        };
        for most in [Level::Baseline, Level::Avx2, Level::Avx512] {
            crate::limit(most);
            for count in [0, 1, 5, 16] {
                let mut value = |_| center.wrapping_add((random() % spread) as i64).wrapping_sub((spread / 2) as i64);
                let blocks: Vec<Block> = (0..count).map(|_| std::array::from_fn(&mut value)).collect();
                let mut mask: Vec<u64> =
                    (0..count).map(|block| (0..block % 6).fold(u64::MAX, |bits, _| bits & random())).collect();
                mask.iter_mut().skip(3).step_by(7).for_each(|bits| *bits = 0);
                check(&blocks, &mask, &selected(&blocks, &mask));
            }
        }
    }

    fn selected(blocks: &[Block], mask: &[u64]) -> Vec<i64> {
        let rows = (0..blocks.len() * 64).filter(|row| mask[row / 64] >> (row % 64) & 1 == 1);
        rows.map(|row| blocks[row / 64][row % 64]).collect()
    }

    #[test]
    fn reductions_and_copies_see_only_selected_values() {
        for (center, spread) in [(0, 100), (0, u64::MAX), (i64::MAX - 50, 100), (i64::MIN + 50, 100)] {
            for_each_case(center, spread, |blocks, mask, expected| {
                assert_eq!(sum(blocks, mask), expected.iter().map(|value| i128::from(*value)).sum());
                assert_eq!(greatest(blocks, 0, mask), expected.iter().copied().max().unwrap_or(i64::MIN));
                assert_eq!(!greatest(blocks, -1, mask), expected.iter().copied().min().unwrap_or(i64::MAX));
                let mut out = vec![0; expected.len()];
                compress(&mut out, blocks, mask);
                assert_eq!(out, expected);
            });
        }
    }

    #[test]
    fn values_outside_a_bitmap_are_dropped() {
        let words = [0x8000_0001_8000_0001, 0x1234_5678_9abc_def0, u64::MAX];
        for low in [0, -100, i64::MIN, i64::MAX - 191] {
            for bitmap in [&words[..], &[]] {
                // The low 32 bits of a distant value are those of one within the bitmap.
                for center in [low, low.wrapping_add(1 << 32), low.wrapping_add(1 << 37)] {
                    for_each_case(center, 500, |blocks, mask, values| {
                        let has = |value: &i64| {
                            let offset = i128::from(*value) - i128::from(low);
                            (0..bitmap.len() as i128 * 64).contains(&offset)
                                && bitmap[offset as usize / 64] >> (offset % 64) & 1 == 1
                        };
                        let mut kept = mask.to_vec();
                        keep_in_bitmap(bitmap, low, blocks, &mut kept);
                        assert_eq!(selected(blocks, &kept), Vec::from_iter(values.iter().copied().filter(has)));
                    });
                }
            }
        }
    }
}
