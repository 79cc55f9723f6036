//! A contiguous in-memory layout of a decoded vector, for random access.
//!
//! It holds the row count, the null bitmap, offsets for variable-length types, and the values.

use super::values::value_at;
use super::vector::{Nulls, Vector};
use crate::summaries::zone::is_set;
use crate::types::{MAX_VECTOR_ROWS, Physical, stride};

const ROWS: usize = size_of::<u32>();
const HEAD: usize = ROWS + MAX_VECTOR_ROWS / 8;
const START: usize = size_of::<u32>();

fn starts_len(physical: Physical, rows: usize) -> usize {
    if matches!(physical, Physical::Fixed { .. }) { 0 } else { rows * START }
}

fn values(vector: &Vector) -> &[u8] {
    match vector.nulls() {
        Nulls::All => &[],
        _ => vector.fixed().map_or(vector.data(), |(values, _)| values),
    }
}

/// Bytes that a vector takes.
pub fn len(vector: &Vector) -> usize {
    HEAD + starts_len(vector.physical(), vector.len()) + values(vector).len()
}

/// Writes a vector, all of whose values are ready, into [`len`] bytes.
pub fn write(vector: &Vector, out: &mut [u8]) {
    let values = values(vector);
    let (head, rest) = out.split_at_mut(HEAD);
    let (starts, rest) = rest.split_at_mut(starts_len(vector.physical(), vector.len()));
    let (rows, nulls) = head.split_at_mut(ROWS);
    rows.copy_from_slice(&(vector.len() as u32).to_ne_bytes());
    nulls.fill(if vector.nulls() == Nulls::All { u8::MAX } else { 0 });
    if let Nulls::Some(bitmap) = vector.nulls() {
        nulls.iter_mut().zip(bitmap).for_each(|(byte, bits)| *byte = *bits);
    }
    for (row, start) in starts.as_chunks_mut::<START>().0.iter_mut().enumerate() {
        *start = (vector.tail(row).map_or(0, |tail| values.len() - tail.len()) as u32).to_ne_bytes();
    }
    rest.copy_from_slice(values);
}

/// The value of a row, `Some(None)` if it is NULL; `None` if there is no such row.
#[inline]
pub fn get(flat: &[u8], physical: Physical, row: usize) -> Option<Option<&[u8]>> {
    let rows = Some(u32::from_ne_bytes(*flat.first_chunk()?) as usize).filter(|rows| row < *rows)?;
    if is_set(flat.get(ROWS..HEAD)?, row) {
        return Some(None);
    }
    let start = match physical {
        Physical::Fixed { len } => row * stride(len),
        _ => u32::from_ne_bytes(*flat.get(HEAD + row * START..)?.first_chunk()?) as usize,
    };
    value_at(physical, flat.get(HEAD + starts_len(physical, rows) + start..)?).map(Some)
}
