//! Decompresses inline-compressed varlenas, because comparison, hashing and length kernels work on raw bytes.

use super::datums::too_large;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys;
use orochi_encoding::{AlignedBuf, EncodingError, Selection};
use orochi_kernels::batch::{Bytes, Column, Memory, Values};
use std::rc::Rc;

/// The value of unselected rows: an empty varlena.
const EMPTY_VALUE: [u8; ALIGN] = [3, 0, 0, 0, 0, 0, 0, 0];
/// Alignment that is enough for any type.
const ALIGN: usize = 8;
/// The bits of a compressed value's second word that hold its raw length.
const LENGTH: u32 = (1 << 30) - 1;

/// A column with its values as they are, for some rows; for others it is unspecified.
pub fn plain(column: Column, rows: &Selection) -> Result<Column, OrochiError> {
    let Values::Bytes(bytes) = &column.values else { return Ok(column) };
    // Kernels process dictionary entries regardless of their rows.
    let all = bytes.codes.is_some() || column.same;
    let rows = rows.and_not(&column.nulls);
    let wanted = || (0..bytes.starts.len()).filter(|entry| all || rows.contains(*entry));
    let mut starts = vec![0; bytes.starts.len()];
    let mut end = EMPTY_VALUE.len();
    for entry in wanted() {
        if let Some(start) = starts.get_mut(entry) {
            *start = u32::try_from(end).map_err(|_| too_large())?;
        }
        let value = bytes.value(entry);
        end = (end + compressed_len(value).unwrap_or(value.len())).next_multiple_of(ALIGN);
    }
    let mut memory = AlignedBuf::new();
    let out = memory.prepare(end).map_err(|_: EncodingError| too_large())?;
    if let Some(nothing) = out.first_chunk_mut() {
        *nothing = EMPTY_VALUE;
    }
    for entry in wanted() {
        let target = starts.get(entry).and_then(|start| out.get_mut(*start as usize..)).unwrap_or_default();
        put(target, bytes.value(entry))?;
    }
    let bytes = Bytes { memory: Rc::new(Memory::Own(memory)), starts: starts.into(), ..bytes.clone() };
    Ok(Column { values: Values::Bytes(bytes), ..column })
}

/// Bytes that a compressed value has as a plain one, with its header; `None` if it is none.
fn compressed_len(value: &[u8]) -> Option<usize> {
    let (_, rest) = value.split_first_chunk::<4>().filter(|([first, ..], _)| first & 3 == 2)?;
    rest.first_chunk().map(|word| (u32::from_le_bytes(*word) & LENGTH) as usize + 4)
}

/// Writes a value to the start of the buffer, decompressed if necessary.
fn put(target: &mut [u8], value: &[u8]) -> Result<(), OrochiError> {
    let Some(len) = compressed_len(value) else {
        return copy(target, value);
    };
    // SAFETY: the value is a whole, aligned, compressed varlena, so the result is a palloc'd copy with the length in its header.
    unsafe {
        let plain = pg_sys::detoast_attr(value.as_ptr().cast_mut().cast());
        let found = std::slice::from_raw_parts(plain.cast::<u8>(), pgrx::varsize_any(plain));
        let copied = if found.len() == len { copy(target, found) } else { Err(length_mismatch()) };
        pg_sys::pfree(plain.cast());
        copied
    }
}

fn copy(target: &mut [u8], value: &[u8]) -> Result<(), OrochiError> {
    target.get_mut(..value.len()).ok_or_else(length_mismatch)?.copy_from_slice(value);
    Ok(())
}

fn length_mismatch() -> OrochiError {
    OrochiError::Internal("decompressed length of a value does not match its header".into())
}
