//! The masked loops with mask registers.

use super::{Block, found_in_bitmap};
use std::arch::x86_64::{
    __m512i, _mm256_rorv_epi32, _mm256_set1_epi32, _mm256_setzero_si256, _mm256_test_epi32_mask, _mm512_add_epi64,
    _mm512_cvtepi64_epi32, _mm512_loadu_si512, _mm512_mask_cmplt_epu64_mask, _mm512_mask_i64gather_epi32,
    _mm512_mask_max_epi64, _mm512_mask_storeu_epi64, _mm512_maskz_compress_epi64, _mm512_maskz_mov_epi64,
    _mm512_max_epi64, _mm512_reduce_add_epi64, _mm512_reduce_max_epi64, _mm512_set1_epi64, _mm512_setzero_si512,
    _mm512_srai_epi64, _mm512_srli_epi64, _mm512_sub_epi64, _mm512_xor_si512,
};

const LANES: usize = 8;
/// Independent accumulators hide the latency of their instructions.
const ACCUMULATORS: usize = 4;
/// Up to this many values of a block are tested faster one by one than with gathers.
const SPARSE: u32 = 16;

/// One of the eight registers of a block, and its part of the block's mask.
#[inline]
#[target_feature(enable = "avx512f")]
fn load(block: &Block, bits: u64, part: usize) -> (__m512i, u8) {
    let values = &block[part * LANES..][..LANES];
    // SAFETY: the slice has the 64 bytes that the unaligned load reads.
    (unsafe { _mm512_loadu_si512(values.as_ptr().cast()) }, (bits >> (part * LANES)) as u8)
}

/// The wrapped sum of the selected values, and the sum of their upper halves.
#[target_feature(enable = "avx512f,avx512bw,avx512dq")]
pub fn sums(blocks: &[Block], mask: &[u64]) -> (i64, i64) {
    let (mut wrapped, mut upper) = (_mm512_setzero_si512(), _mm512_setzero_si512());
    for (block, bits) in blocks.iter().zip(mask) {
        for part in 0..LANES {
            let (values, selected) = load(block, *bits, part);
            let values = _mm512_maskz_mov_epi64(selected, values);
            wrapped = _mm512_add_epi64(wrapped, values);
            upper = _mm512_add_epi64(upper, _mm512_srai_epi64::<32>(values));
        }
    }
    (_mm512_reduce_add_epi64(wrapped), _mm512_reduce_add_epi64(upper))
}

#[target_feature(enable = "avx512f,avx512bw,avx512dq")]
pub fn greatest(blocks: &[Block], flip: i64, mask: &[u64]) -> i64 {
    let flip = _mm512_set1_epi64(flip);
    let mut best = [_mm512_set1_epi64(i64::MIN); ACCUMULATORS];
    for (block, bits) in blocks.iter().zip(mask) {
        for part in 0..LANES {
            let (values, selected) = load(block, *bits, part);
            let best = &mut best[part % ACCUMULATORS];
            *best = _mm512_mask_max_epi64(*best, selected, *best, _mm512_xor_si512(values, flip));
        }
    }
    let [a, b, c, d] = best;
    _mm512_reduce_max_epi64(_mm512_max_epi64(_mm512_max_epi64(a, b), _mm512_max_epi64(c, d)))
}

#[target_feature(enable = "avx512f,avx512bw,avx512dq,bmi2,popcnt")]
pub fn compress(out: &mut [i64], blocks: &[Block], mask: &[u64]) {
    let mut len = 0;
    for (block, bits) in blocks.iter().zip(mask).filter(|(_, bits)| **bits != 0) {
        for part in 0..LANES {
            let (values, selected) = load(block, *bits, part);
            let target = &mut out[len..][..selected.count_ones() as usize];
            // Some CPUs take over a hundred cycles for the instruction that compresses into memory.
            let packed = _mm512_maskz_compress_epi64(selected, values);
            // SAFETY: the mask limits the store to the elements of `target`.
            unsafe { _mm512_mask_storeu_epi64(target.as_mut_ptr(), ((1u32 << target.len()) - 1) as u8, packed) };
            len += target.len();
        }
    }
}

#[target_feature(enable = "avx512f,avx512bw,avx512dq,avx512vl,bmi1,bmi2,popcnt")]
pub fn keep_in_bitmap(bitmap: &[u64], low: i64, blocks: &[Block], mask: &mut [u64]) {
    let (first, span) = (_mm512_set1_epi64(low), _mm512_set1_epi64(bitmap.len() as i64 * 64));
    for (block, bits) in blocks.iter().zip(mask) {
        if bits.count_ones() <= SPARSE {
            *bits = found_in_bitmap(bitmap, low, block, *bits);
            continue;
        }
        let mut found = 0;
        for part in 0..LANES {
            let (values, selected) = load(block, *bits, part);
            let offsets = _mm512_sub_epi64(values, first);
            let in_range = _mm512_mask_cmplt_epu64_mask(selected, offsets, span);
            let indexes = _mm512_srli_epi64::<5>(offsets);
            // SAFETY: only the lanes whose offset is below the bitmap's length in bits are loaded.
            let halves = unsafe {
                _mm512_mask_i64gather_epi32::<4>(_mm256_setzero_si256(), in_range, indexes, bitmap.as_ptr().cast())
            };
            // A rotation takes its count modulo 32.
            let rotated = _mm256_rorv_epi32(halves, _mm512_cvtepi64_epi32(offsets));
            found |= u64::from(_mm256_test_epi32_mask(rotated, _mm256_set1_epi32(1))) << (part * LANES);
        }
        *bits = found;
    }
}
