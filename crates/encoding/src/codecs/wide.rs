//! Wide values, such as embeddings: a plain vector, followed by the end and the checksum of each row.
//!
//! A lookup reads its row's entry and then its value, and verifies them without the rest of the vector.

use super::decode::ill_formed;
use super::encode::Source;
use crate::bytes::{align_up, reserve};
use crate::decoded::values::varlena_len;
use crate::decoded::vector::bitmap_len;
use crate::{AlignedBuf, ByteSource, EncodingError, Result, VectorEntry};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const WHAT: &str = "wide value";

/// An end and a checksum, u32 each.
const ENTRY_LEN: usize = 8;

/// The bytes of the index at the end of a vector.
pub(crate) fn index_len(rows: usize) -> usize {
    rows * ENTRY_LEN
}

/// The seed ties the bytes to their row, so a damaged end cannot pass for another value or for NULL.
fn checksum(bytes: &[u8], row: usize) -> u32 {
    xxh3_64_with_seed(bytes, row as u64) as u32
}

/// Appends the index of a vector's values.
pub(crate) fn append_index(source: &Source<'_>, out: &mut Vec<u8>) -> Result<()> {
    reserve(out, index_len(source.rows))?;
    let mut start = 0;
    for (row, end) in source.ends.iter().enumerate() {
        let bytes = source.data.get(start..*end as usize).ok_or_else(ill_formed)?;
        out.extend_from_slice(&end.to_le_bytes());
        out.extend_from_slice(&checksum(bytes, row).to_le_bytes());
        start = *end as usize;
    }
    Ok(())
}

/// Reads one value of a vector with [`Encoding::Wide`](crate::Encoding::Wide), or `None` for NULL. It need not be aligned.
pub fn read_wide_value<'a, S: ByteSource>(
    source: &mut S,
    align: u8,
    entry: &VectorEntry,
    row: usize,
    scratch: &'a mut AlignedBuf,
) -> Result<Option<&'a [u8]>, S::Error> {
    let rows = usize::from(entry.rows);
    let bitmap = bitmap_len(rows, entry.null_count.into());
    let values_len = (entry.stored_len as usize).checked_sub(bitmap + index_len(rows)).ok_or_else(ill_formed)?;
    if row >= rows {
        return Err(EncodingError::OutOfRange { what: "row", index: row as u64 }.into());
    }
    let values_offset = entry.offset + bitmap as u64;

    // A value starts where the previous row ends.
    let first = row.saturating_sub(1);
    source.read(values_offset + (values_len + index_len(first)) as u64, index_len(row + 1 - first), scratch)?;
    let field = |number: usize| u32::from_le_bytes(scratch.as_slice().as_chunks().0[number]);
    let start = if row == 0 { 0 } else { field(0) as usize };
    let end = field(2 * (row - first)) as usize;
    let expected = field(2 * (row - first) + 1);
    if start > end || end > values_len {
        return Err(ill_formed().into());
    }

    source.read(values_offset + start as u64, end - start, scratch)?;
    let bytes = scratch.as_slice();
    if checksum(bytes, row) != expected {
        return Err(EncodingError::Checksum { what: WHAT }.into());
    }
    let padding = match bytes.first() {
        None => return Ok(None),
        Some(0) => align_up(start, align.into()) - start,
        Some(_) => 0,
    };
    let value = bytes.get(padding..).filter(|value| varlena_len(value) == Some(value.len()));
    Ok(Some(value.ok_or_else(ill_formed)?))
}
