//! Patched frame-of-reference encoding: bit-packed offsets from the minimum, with outliers stored as patches
//! (Goldstein, Ramakrishnan and Shaft, ICDE 1998; Zukowski et al., "Super-Scalar RAM-CPU Cache Compression", ICDE
//! 2006).

use super::pack::{self, MAX_WIDTH, Unpacked, pack, packed_len, unpack, width_of};
use super::prefix_sums;
use crate::MAX_VECTOR_ROWS;
use crate::bytes::{Cursor, put_varint, reserve};
use crate::{EncodingError, Result};

const WHAT: &str = "frame-of-reference block";

/// Set in the byte of the width if there are patches.
const PATCHED: u8 = 0x80;

/// Values that are looked at to see whether there are outliers.
const SAMPLE: usize = 64;

/// A frame around the middle is looked for if it may take one byte in so many less.
const WORTH_IT: usize = 16;

/// The narrowest frame that is tried around the middle has two to the power of so many buckets.
const BUCKET_BITS: u8 = 5;

/// Buckets that the widest one has at most: it is four bits wider.
const MAX_BUCKETS: usize = 1 << (BUCKET_BITS + 4);

/// Bytes of a patch, at most: its place and its offset.
const PATCH_LEN: usize = 12;

/// How to write a sequence of integers as a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Frame {
    base: i64,
    width: u8,
    patches: usize,
    /// Bytes that it takes, about.
    pub len: usize,
}

impl Frame {
    /// The frame that takes the fewest bytes.
    pub fn of(values: &[i64]) -> Frame {
        let (base, max) = values.iter().fold((i64::MAX, i64::MIN), |(min, max), v| (min.min(*v), max.max(*v)));
        let base = if values.is_empty() { 0 } else { base };
        let full = width_of(max.wrapping_sub(base) as u64);
        let frame = Self::without_patches(values.len(), base, if values.is_empty() { 0 } else { full });
        if frame.width == 0 || values.len() < SAMPLE {
            return frame;
        }
        let mut sample = [0; SAMPLE];
        for (place, value) in sample.iter_mut().zip(values.iter().step_by(values.len() / SAMPLE)) {
            *place = *value;
        }
        sample.sort_unstable();
        let (low, high) = (sample[SAMPLE / 16], sample[SAMPLE - 1 - SAMPLE / 16]);
        // A patch costs what a bit of a hundred values does, so what as many as a sixteenth of them need is no outlier.
        let upper = width_of(high.wrapping_sub(base) as u64);
        let frame = if upper + 2 < full { frame.with_patches_above(values) } else { frame };
        let middle = width_of(high.wrapping_sub(low) as u64);
        let promising = middle + 2 <= frame.width && Self::pays_in_sample(&sample, middle, frame);
        let around = if promising { Self::around_the_middle(values, low, middle, frame) } else { None };
        around.unwrap_or(frame)
    }

    fn without_patches(count: usize, base: i64, width: u8) -> Frame {
        Frame { base, width, patches: 0, len: header_len(base) + packed_len(count, width) }
    }

    fn with_patches(count: usize, base: i64, width: u8, patches: usize) -> Frame {
        Frame { base, width, patches, len: header_len(base) + 2 + packed_len(count, width) + patches * PATCH_LEN }
    }

    /// The same frame, or a narrower one with the greatest values as patches if it takes fewer bytes.
    fn with_patches_above(self, values: &[i64]) -> Frame {
        let mut widths = [0usize; MAX_WIDTH as usize + 1];
        for value in values {
            widths[usize::from(width_of(value.wrapping_sub(self.base) as u64))] += 1;
        }
        let (mut best, mut patches) = (self, 0);
        for width in (0..self.width).rev() {
            patches += widths[usize::from(width) + 1];
            let frame = Self::with_patches(values.len(), self.base, width, patches);
            if frame.len < best.len {
                best = frame;
            }
        }
        best
    }

    /// Whether a frame around the middle probably takes fewer bytes than another, going by a sorted sample. To sort all values takes longer than to write
    /// them, so it has to be more than a few.
    fn pays_in_sample(sorted: &[i64; SAMPLE], middle: u8, other: Frame) -> bool {
        let least = SAMPLE * usize::from(other.width) / WORTH_IT;
        (middle.saturating_sub(1)..other.width.min(middle + 4)).any(|width| {
            let outliers = Self::densest(sorted, width).patches.saturating_sub(1);
            outliers * 8 * PATCH_LEN + least <= SAMPLE * usize::from(other.width - width)
        })
    }

    /// A frame around most values, of about `middle` bits, with outliers on both sides as patches, if it takes fewer bytes than another. `low` is a value near the
    /// lower end of most.
    fn around_the_middle(values: &[i64], low: i64, middle: u8, other: Frame) -> Option<Frame> {
        let widths = middle.saturating_sub(1)..other.width.min(middle + 4);
        let widest = widths.clone().next_back()?;
        // Frames begin where a bucket does: to find the very best place takes a sort of all values, and longer than to write them.
        let shift = widths.start.saturating_sub(BUCKET_BITS);
        let reach = 1u64 << (widest - shift);
        let start = low.wrapping_sub((reach << shift) as i64);
        // How many values lie in the buckets before each.
        let mut before = [0u32; 3 * MAX_BUCKETS + 1];
        let before = before.get_mut(..=3 * reach as usize)?;
        for value in values {
            let bucket = value.wrapping_sub(start) as u64 >> shift;
            if let Some(count) = before.get_mut((bucket as usize).saturating_add(1)) {
                *count += 1;
            }
        }
        let mut sum = 0;
        for count in before.iter_mut() {
            sum += *count;
            *count = sum;
        }
        let before = &*before;
        let covered = |width: u8| {
            let ends = before.get(1usize << (width - shift)..).unwrap_or_default();
            before.iter().zip(ends).map(|(first, last)| last - first)
        };
        let mut best: Option<Frame> = None;
        for width in widths {
            // Where it is does not matter yet: a loop that only looks for the greatest takes a fraction of the time.
            let most = covered(width).fold(0, u32::max);
            let frame = Self::with_patches(values.len(), start, width, values.len() - most as usize);
            // Wider ones have fewer patches; once they take more bytes nevertheless the rest will, too.
            if best.is_some_and(|best| best.len <= frame.len) {
                break;
            }
            best = Some(frame);
        }
        let best = best?;
        let bucket = covered(best.width).position(|covered| covered as usize == values.len() - best.patches)?;
        let base = start.wrapping_add((bucket as i64) << shift);
        let best = Self::with_patches(values.len(), base, best.width, best.patches);
        (best.len < other.len).then_some(best)
    }

    /// The frame of a width that covers the most of some sorted values.
    fn densest(sorted: &[i64], width: u8) -> Frame {
        let (mut end, mut covered, mut base) = (0, 0, 0);
        let most = u64::MAX.checked_shr(u32::from(MAX_WIDTH - width)).unwrap_or(0);
        for (start, first) in sorted.iter().enumerate() {
            while sorted.get(end).is_some_and(|last| last.wrapping_sub(*first) as u64 <= most) {
                end += 1;
            }
            if end - start > covered {
                (covered, base) = (end - start, *first);
            }
        }
        Self::with_patches(sorted.len(), base, width, sorted.len() - covered)
    }

    /// Appends the values.
    pub fn encode(&self, values: &[i64], scratch: &mut Vec<u64>, out: &mut Vec<u8>) -> Result<()> {
        reserve(out, self.len + self.patches * PATCH_LEN)?;
        out.push(self.width | if self.patches > 0 { PATCHED } else { 0 });
        put_varint(out, zigzag(self.base));
        scratch.clear();
        reserve(scratch, values.len())?;
        scratch.extend(values.iter().map(|value| value.wrapping_sub(self.base) as u64));
        if self.patches > 0 {
            // Not all that lie below the frame: an offset that wraps around may be a small one, which adds up to the value just as well.
            let is_patch = |offset: &u64| width_of(*offset) > self.width;
            put_varint(out, scratch.iter().filter(|offset| is_patch(offset)).count() as u64);
            for (index, offset) in scratch.iter_mut().enumerate() {
                if is_patch(offset) {
                    put_varint(out, index as u64);
                    put_varint(out, *offset);
                    *offset = 0;
                }
            }
        }
        pack(scratch, self.width, out)
    }
}

fn header_len(base: i64) -> usize {
    1 + usize::from(width_of(zigzag(base))).div_ceil(7).max(1)
}

/// Integers near zero, of either sign, as small numbers.
pub(crate) fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

pub(crate) fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}

/// Reads what [`Frame::encode`] wrote, `out.len()` values.
pub(crate) fn decode<T: Unpacked>(cursor: &mut Cursor<'_>, out: &mut [T]) -> Result<()> {
    let head = cursor.u8()?;
    let base = unzigzag(cursor.varint()?);
    let width = head & !PATCHED;
    if head & PATCHED == 0 {
        return unpack(cursor, width, T::low_bits(base), out);
    }
    let count = cursor.varint()? as usize;
    if count > out.len() {
        return Err(EncodingError::inconsistent(WHAT, "patch count exceeds the value count"));
    }
    let mut patches = cursor.fork();
    cursor.skip_varints(2 * count)?;
    unpack(cursor, width, T::low_bits(base), out)?;
    for _ in 0..count {
        let (index, offset) = (patches.varint()?, patches.varint()?);
        let value = usize::try_from(index).ok().and_then(|index| out.get_mut(index));
        *value.ok_or(EncodingError::inconsistent(WHAT, "patch position is out of range"))? =
            T::low_bits(base.wrapping_add(offset as i64));
    }
    Ok(())
}

/// Steps over a frame of `count` values, and returns one of them.
pub(crate) fn get(cursor: &mut Cursor<'_>, count: usize, index: usize) -> Result<i64> {
    let head = cursor.u8()?;
    let base = unzigzag(cursor.varint()?);
    let patch_count = if head & PATCHED == 0 { 0 } else { cursor.varint()? };
    let mut patch = None;
    for _ in 0..patch_count {
        let position = cursor.varint()?;
        let offset = cursor.varint()?;
        if position == index as u64 {
            patch = Some(offset);
        }
    }
    let packed = pack::get(cursor, head & !PATCHED, count, index)?;
    Ok(base.wrapping_add(patch.unwrap_or(packed) as i64))
}

/// Decodes a frame of differences and adds them up, starting from `before`.
pub(crate) fn decode_sums(
    cursor: &mut Cursor<'_>,
    before: i64,
    offsets: &mut prefix_sums::Offsets,
    out: &mut [i64],
) -> Result<()> {
    /// Four offsets of this width add up within 16 bits.
    const MAX_NARROW_WIDTH: u8 = 14;
    const MAX_PATCHES: usize = 20;
    let mut ahead = cursor.fork();
    let (head, base) = (ahead.u8()?, unzigzag(ahead.varint()?));
    let (width, count) = (head & !PATCHED, if head & PATCHED == 0 { 0 } else { ahead.varint()? as usize });
    let is_narrow = width <= MAX_NARROW_WIDTH && count <= MAX_PATCHES;
    let Some(full) = <&mut [i64; MAX_VECTOR_ROWS]>::try_from(&mut *out).ok().filter(|_| is_narrow) else {
        return decode(cursor, out).map(|()| prefix_sums::in_place(before, out));
    };
    let mut patches = [(0, 0); MAX_PATCHES];
    for patch in &mut patches[..count] {
        *patch = (ahead.varint()? as usize, ahead.varint()? as i64);
        if patch.0 >= MAX_VECTOR_ROWS {
            return Err(EncodingError::inconsistent(WHAT, "patch position is out of range"));
        }
    }
    *cursor = ahead;
    if width == 0 && patches[..count].is_sorted_by_key(|(row, _)| *row) {
        prefix_sums::of_constant(&patches[..count], before, base, full);
        return Ok(());
    }
    unpack(cursor, width, 0, offsets.rows_mut())?;
    prefix_sums::of_offsets(offsets, &patches[..count], before, base, full);
    Ok(())
}
