//! The Parquet encodings that must be inspected before the `parquet` crate decodes a page.

use super::require;
use super::varint::{varint, zigzag};
use std::io;

pub const CORRUPT: &str = "Parquet page is corrupt";

pub fn take<'a>(input: &mut &'a [u8], length: u64) -> io::Result<&'a [u8]> {
    input.split_off(..length as usize).ok_or_else(|| io::Error::other(CORRUPT))
}

/// Decodes one DELTA_BINARY_PACKED run of at most `limit` values.
pub fn decode_deltas(input: &mut &[u8], limit: u32, mut each: impl FnMut(i64)) -> io::Result<()> {
    if input.is_empty() {
        return Ok(());
    }
    let (block, miniblocks, count, mut value) = (varint(input)?, varint(input)?, varint(input)?, zigzag(input)?);
    require(count <= u64::from(limit) && (1..=block).contains(&miniblocks) && block <= u64::from(u32::MAX), CORRUPT)?;
    let Some(mut left) = count.checked_sub(1) else { return Ok(()) };
    each(value);
    let per_miniblock = block / miniblocks;
    while left > 0 {
        let minimum = zigzag(input)?;
        for bits in take(input, miniblocks)?.iter().take(left.div_ceil(per_miniblock) as usize) {
            let (bits, used) = (u64::from(*bits), left.min(per_miniblock));
            // Some writers omit the padding of the last miniblock.
            let packed = take(input, (per_miniblock * bits / 8).min(input.len() as u64))?;
            require(bits <= 64 && used * bits <= packed.len() as u64 * 8, CORRUPT)?;
            for start in (0..used).map(|index| index * bits) {
                let bytes = &packed[(start / 8) as usize..(start + bits).div_ceil(8) as usize];
                let window = bytes.iter().rev().fold(0_u128, |window, byte| window << 8 | u128::from(*byte));
                value = value.wrapping_add(minimum).wrapping_add(((window >> (start % 8)) & ((1 << bits) - 1)) as i64);
                each(value);
            }
            left -= used;
        }
    }
    Ok(())
}

/// Visits `count` levels in the hybrid of RLE and bit-packing, as runs: whether the level is 0, and how often it repeats.
pub fn scan_levels(mut input: &[u8], max_level: i16, count: u32, mut each: impl FnMut(bool, usize)) -> io::Result<()> {
    let (bits, mut left) = (u64::from(i16::BITS - max_level.leading_zeros()), u64::from(count));
    while left > 0 {
        let header = varint(&mut input)?;
        let is_packed = header & 1 == 1;
        let length = left.min((header >> 1).saturating_mul(if is_packed { 8 } else { 1 }));
        require(header != 0, CORRUPT)?;
        if is_packed {
            let packed = take(&mut input, (length * bits).div_ceil(8))?;
            let is_clear = |bit: u64| packed[(bit / 8) as usize] >> (bit % 8) & 1 == 0;
            (0..length).for_each(|index| each((index * bits..(index + 1) * bits).all(is_clear), 1));
        } else {
            each(take(&mut input, bits.div_ceil(8))?.iter().all(|byte| *byte == 0), length as usize);
        }
        left -= length;
    }
    Ok(())
}
