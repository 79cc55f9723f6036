//! Bit packing of unsigned integers.
//!
//! Full vectors use the SIMD-friendly layout of the `fastlanes` crate (Afroozeh and Boncz, "The FastLanes Compression
//! Layout", VLDB 2023). Shorter ones use a bit stream, least significant bit first. Both take `count * width` bits,
//! rounded up to bytes.

use fastlanes::BitPacking;

use crate::bytes::{Cursor, reserve};
use crate::types::MAX_VECTOR_ROWS;
use crate::{EncodingError, Result};
use orochi_simd::kernel;

const WHAT: &str = "bit-packed block";

/// Most bits of a number.
pub(crate) const MAX_WIDTH: u8 = 64;

/// How many bits a number needs.
#[inline]
pub(crate) fn width_of(value: u64) -> u8 {
    value.bit_width() as u8
}

/// Bytes that `count` numbers of `width` bits take.
pub(crate) fn packed_len(count: usize, width: u8) -> usize {
    (count * usize::from(width)).div_ceil(8)
}

/// What packed numbers become.
pub(crate) trait Unpacked: Copy {
    /// The low bits of a number. The base of a frame may be one that the type does not have, although it has all members.
    fn low_bits(number: i64) -> Self;
    /// The low bits of the number that lies so far above this one.
    fn plus(self, offset: u64) -> Self;
}

impl Unpacked for i64 {
    #[inline(always)]
    fn low_bits(number: i64) -> i64 {
        number
    }

    #[inline(always)]
    fn plus(self, offset: u64) -> i64 {
        self.wrapping_add(offset as i64)
    }
}

impl Unpacked for u16 {
    #[inline(always)]
    fn low_bits(number: i64) -> u16 {
        number as u16
    }

    #[inline(always)]
    fn plus(self, offset: u64) -> u16 {
        self.wrapping_add(offset as u16)
    }
}

/// Packs and unpacks 1,024 numbers of one width by way of the narrowest word that holds them.
macro_rules! lanes {
    ($word:ty, $pack:ident, $unpack:ident, $($width:literal)*) => {
        fn $pack(values: &[u64; MAX_VECTOR_ROWS], width: u8, out: &mut [u8]) {
            const WORD: usize = size_of::<$word>();
            let narrow: [$word; MAX_VECTOR_ROWS] = std::array::from_fn(|i| values[i] as $word);
            match width {
                $($width => {
                    let mut words = [0 as $word; MAX_VECTOR_ROWS * $width / (8 * WORD)];
                    <$word>::pack::<$width, { MAX_VECTOR_ROWS * $width / (8 * WORD) }>(&narrow, &mut words);
                    for (bytes, word) in out.as_chunks_mut::<WORD>().0.iter_mut().zip(words) {
                        *bytes = word.to_le_bytes();
                    }
                })*
                _ => {}
            }
        }

        kernel! {
            /// Unlike the crate's unpacking, this uses the CPU's widest instructions, and needs no aligned input or narrow output.
            fn $unpack<T: Unpacked>(bytes: &[u8], width: u8, base: T, out: &mut [T; MAX_VECTOR_ROWS]) {
                const BITS: usize = <$word>::BITS as usize;
                const LANES: usize = MAX_VECTOR_ROWS / BITS;
                let (blocks, _) = bytes.as_chunks::<{ BITS / 8 }>().0.as_chunks::<LANES>();
                let Some(last) = blocks.last() else { return out.fill(base) };
                let mask = <$word>::MAX >> (BITS - usize::from(width));
                for row in 0..BITS {
                    let (block, shift) = (row * usize::from(width) / BITS, row * usize::from(width) % BITS);
                    let (low, high) = (blocks.get(block).unwrap_or(last), blocks.get(block + 1).unwrap_or(last));
                    let start = fastlanes::FL_ORDER[row / 8] * 16 + row % 8 * 128;
                    for ((out, low), high) in out[start..start + LANES].iter_mut().zip(low).zip(high) {
                        let (low, high) = (<$word>::from_le_bytes(*low), <$word>::from_le_bytes(*high));
                        *out = base.plus(u64::from((low >> shift | high << 1 << (BITS - 1 - shift)) & mask));
                    }
                }
            }
        }
    };
}

lanes!(u8, pack_8, unpack_8, 1 2 3 4 5 6 7 8);
lanes!(u16, pack_16, unpack_16, 9 10 11 12 13 14 15 16);
lanes!(u32, pack_32, unpack_32, 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31 32);
lanes!(u64, pack_64, unpack_64, 33 34 35 36 37 38 39 40 41 42 43 44 45 46 47 48 49 50 51 52 53 54 55 56 57 58 59 60 61 62 63 64);

/// Appends `values`, each of which has at most `width` bits.
pub(crate) fn pack(values: &[u64], width: u8, out: &mut Vec<u8>) -> Result<()> {
    let len = packed_len(values.len(), width);
    reserve(out, len)?;
    let start = out.len();
    out.resize(start + len, 0);
    let into = out.get_mut(start..).unwrap_or_default();
    match <&[u64; MAX_VECTOR_ROWS]>::try_from(values) {
        Ok(block) => match width {
            0..=8 => pack_8(block, width, into),
            9..=16 => pack_16(block, width, into),
            17..=32 => pack_32(block, width, into),
            _ => pack_64(block, width, into),
        },
        Err(_) => pack_stream(values, width, into),
    }
    Ok(())
}

fn pack_stream(values: &[u64], width: u8, out: &mut [u8]) {
    let mut out = out.iter_mut();
    let (mut pending, mut bits) = (0u128, 0u32);
    for value in values {
        pending |= u128::from(*value) << bits;
        bits += u32::from(width);
        while bits >= 8 {
            if let Some(byte) = out.next() {
                *byte = pending as u8;
            }
            pending >>= 8;
            bits -= 8;
        }
    }
    if let Some(byte) = out.next() {
        *byte = pending as u8;
    }
}

/// Reads what [`pack`] wrote, `out.len()` numbers, and adds `base` to each.
pub(crate) fn unpack<T: Unpacked>(cursor: &mut Cursor<'_>, width: u8, base: T, out: &mut [T]) -> Result<()> {
    if width > MAX_WIDTH {
        return Err(EncodingError::inconsistent(WHAT, "bit width exceeds 64"));
    }
    let bytes = cursor.bytes(packed_len(out.len(), width))?;
    match <&mut [T; MAX_VECTOR_ROWS]>::try_from(&mut *out) {
        Ok(block) => match width {
            0..=8 => unpack_8(bytes, width, base, block),
            9..=16 => unpack_16(bytes, width, base, block),
            17..=32 => unpack_32(bytes, width, base, block),
            _ => unpack_64(bytes, width, base, block),
        },
        Err(_) => unpack_stream(bytes, width, base, out),
    }
    Ok(())
}

/// Steps over the `count` numbers that [`pack`] wrote, and returns one of them.
pub(crate) fn get(cursor: &mut Cursor<'_>, width: u8, count: usize, index: usize) -> Result<u64> {
    if width > MAX_WIDTH {
        return Err(EncodingError::inconsistent(WHAT, "bit width exceeds 64"));
    }
    let bytes = cursor.bytes(packed_len(count, width))?;
    let load = |offset: usize| load_padded(bytes.get(offset..).unwrap_or_default());
    let mask = (1u128 << width) - 1;
    let width = usize::from(width);
    if count != MAX_VECTOR_ROWS {
        return Ok((load(index * width / 8) >> (index * width % 8) & mask) as u64);
    }

    // The inverse of the order in `lanes!`. `FL_ORDER` is its own inverse.
    let bits = width.next_power_of_two().max(8);
    let lanes = MAX_VECTOR_ROWS / bits;
    let lane = index % lanes;
    let row = fastlanes::FL_ORDER[(index % 128 - lane) / 16] * 8 + index / 128;
    let word = |block: usize| load((block * lanes + lane) * bits / 8) & ((1 << bits) - 1);
    let block = row * width / bits;
    let pair = word(block) | word(block + 1) << bits;
    Ok((pair >> (row * width % bits) & mask) as u64)
}

kernel! {
    fn unpack_stream<T: Unpacked>(bytes: &[u8], width: u8, base: T, out: &mut [T]) {
        let (mask, width) = (((1u128 << width) - 1) as u64, usize::from(width));
        if width == 0 {
            return out.fill(base);
        }
        let mut done = 0;
        // Eight values start at a byte boundary, and each of them lies within the word at its first byte.
        if width <= 56 {
            for group in out.as_chunks_mut::<8>().0 {
                let Some(window) = bytes.get(done / 8 * width..).and_then(<[u8]>::first_chunk::<72>) else { break };
                for (index, out) in group.iter_mut().enumerate() {
                    let word = window[index * width / 8 % 64..].first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
                    *out = base.plus(word >> (index * width % 8) & mask);
                }
                done += 8;
            }
        }
        if width <= 16 {
            // Four values fit in a word.
            for group in out[done..].as_chunks_mut::<8>().0 {
                let window = load_padded(&bytes[done / 8 * width..]);
                let halves = [window as u64, (window >> (4 * width)) as u64];
                for (half, mut word) in group.as_chunks_mut::<4>().0.iter_mut().zip(halves) {
                    for out in half {
                        *out = base.plus(word & mask);
                        word >>= width;
                    }
                }
                done += 8;
            }
        }
        for (index, out) in out.iter_mut().enumerate().skip(done) {
            *out = base.plus((load_padded(&bytes[index * width / 8..]) >> (index * width % 8)) as u64 & mask);
        }
    }
}

/// The first 16 bytes, padded with zeros.
#[inline(always)]
fn load_padded(bytes: &[u8]) -> u128 {
    match bytes.first_chunk() {
        Some(window) => u128::from_le_bytes(*window),
        None => bytes.iter().rev().fold(0, |window, byte| window << 8 | u128::from(*byte)),
    }
}
