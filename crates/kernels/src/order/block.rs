//! Serializes batches by column, for temporary files and for other processes.
//!
//! Integers are stored as offsets from their minimum, in as few bytes as the range needs. Dictionaries are kept.

use super::arena::{Arena, aligned};
use super::dense_words;
use crate::aggregate::{OutOfMemory, Reader};
use crate::batch::{Bytes, Column, Decimals, Kind, MAX_ROWS, Values, bounds};
use orochi_encoding::Selection;
use std::rc::Rc;

const HAS_NULLS: u8 = 1;
const IS_SAME: u8 = 2;
const IS_BYTES: u8 = 4;
/// Dictionary codes, or display scales.
const HAS_CODES: u8 = 8;
const ALL_NULL: u8 = 16;

pub enum DecodeError {
    Truncated,
    OutOfMemory,
}

/// Appends the first `len` rows.
pub fn encode(columns: &[Rc<Column>], len: usize, out: &mut Vec<u8>) -> Result<(), OutOfMemory> {
    out.try_reserve(2)?;
    out.extend_from_slice(&(len as u16).to_le_bytes());
    columns.iter().try_for_each(|column| encode_column(column, if column.same { 1 } else { len }, out))
}

fn encode_column(column: &Column, len: usize, out: &mut Vec<u8>) -> Result<(), OutOfMemory> {
    out.try_reserve(len * 10 + 64)?;
    let (nulls, valid) = (Selection::first(len).and(&column.nulls), Selection::first(len).and_not(&column.nulls));
    let Some(first_valid) = valid.at_or_after(0) else {
        out.push(ALL_NULL);
        return Ok(());
    };
    let flags = out.len();
    out.push(if column.same { IS_SAME } else { 0 });
    if !nulls.is_empty() {
        out[flags] |= HAS_NULLS;
        out.extend(nulls.words().iter().flat_map(|word| word.to_le_bytes()).take(len.div_ceil(8)));
    }
    if let Some(bytes) = column.bytes() {
        out[flags] |= IS_BYTES;
        let (mut arena, mut numbers) = (Arena::new(Kind::Bytes(bytes.physical)), [0; MAX_ROWS]);
        arena.extend(bytes, &bytes.used_entries(&valid), &mut numbers)?;
        if arena.starts.len() < len || bytes.codes.is_some() && !column.same {
            out[flags] |= HAS_CODES;
            put_integers(&Vec::from_iter((0..len).map(|row| numbers[bytes.entry(row) % MAX_ROWS] as i64)), out);
        }
        put_integers(&[arena.starts.len() as i64, arena.bytes.len() as i64], out);
        put_integers(&Vec::from_iter(arena.starts.iter().map(|start| i64::from(*start))), out);
        out.try_reserve(arena.bytes.len())?;
        out.extend_from_slice(&arena.bytes);
        return Ok(());
    }
    let mut words = dense_words(column, len);
    let filler = words[first_valid];
    nulls.iter().for_each(|row| words.to_mut()[row] = filler);
    put_integers(&words, out);
    if let Values::Decimals(decimals) = &column.values {
        out.push(decimals.scale);
        if let Some(shown) = &decimals.shown {
            out[flags] |= HAS_CODES;
            out.extend((0..len).map(|row| shown.get(row).copied().unwrap_or(decimals.scale)));
        }
    }
    Ok(())
}

/// Values overlap as eight-byte words, so eight bytes of padding follow them.
fn put_integers(values: &[i64], out: &mut Vec<u8>) {
    let (low, high) = bounds(values);
    let width = 8 - high.abs_diff(low).leading_zeros() as usize / 8;
    out.push(width as u8);
    out.extend_from_slice(&low.to_le_bytes());
    let start = out.len();
    out.resize(start + values.len() * width + 8, 0);
    let packed = &mut out[start..];
    for (index, value) in values.iter().enumerate() {
        if let Some(word) = packed[index.wrapping_mul(width)..].first_chunk_mut() {
            *word = value.wrapping_sub(low).to_le_bytes();
        }
    }
}

fn integers(reader: &mut Reader<'_>, len: usize) -> Option<Vec<i64>> {
    let (width, low) = (usize::from(reader.byte()?), reader.word()?);
    let (packed, mask) = (reader.bytes(len * width + 8)?, !u64::MAX.checked_shl(8 * width as u32).unwrap_or(0));
    let word =
        |index: usize| packed[index.wrapping_mul(width)..].first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
    Some((0..len).map(|index| low.wrapping_add_unsigned(word(index) & mask)).collect())
}

/// The columns and the row count of a block.
pub fn decode(block: &[u8], kinds: &[Kind]) -> Result<(Vec<Rc<Column>>, usize), DecodeError> {
    let (mut reader, mut error) = (Reader(block), DecodeError::Truncated);
    let len = usize::from(u16::from_le_bytes(reader.array().ok_or(DecodeError::Truncated)?));
    let columns: Option<_> =
        kinds.iter().map(|kind| decode_column(&mut reader, *kind, len, &mut error).map(Rc::new)).collect();
    Ok((columns.ok_or(error)?, len))
}

fn decode_column(reader: &mut Reader<'_>, kind: Kind, len: usize, error: &mut DecodeError) -> Option<Column> {
    let flags = reader.byte()?;
    let has = |flag: u8| flags & flag != 0;
    if has(ALL_NULL) {
        return Some(Column::null(kind));
    }
    let len = if has(IS_SAME) { 1 } else { len };
    let nulls = if has(HAS_NULLS) { Selection::from_bytes(reader.bytes(len.div_ceil(8))?) } else { Selection::none() };
    let values = match kind {
        _ if has(IS_BYTES) => {
            let codes = if has(HAS_CODES) {
                Some(integers(reader, len)?.iter().map(|code| *code as u16).collect())
            } else {
                None
            };
            let sizes = integers(reader, 2)?;
            let starts = integers(reader, sizes[0] as usize)?.iter().map(|start| *start as u32).collect();
            let memory =
                aligned(reader.bytes(sizes[1] as usize)?).map_err(|_| *error = DecodeError::OutOfMemory).ok()?;
            Values::Bytes(Bytes { memory, physical: Arena::new(kind).physical, starts, codes })
        }
        Kind::Truth => {
            let words = integers(reader, len)?;
            Values::Truth(Selection::first(len).filter(|row| words[row] != 0))
        }
        Kind::Numeric => {
            let mut decimals = Decimals::new(integers(reader, len)?, reader.byte()?);
            decimals.shown = if has(HAS_CODES) { Some(reader.bytes(len)?.to_vec()) } else { None };
            Values::Decimals(decimals)
        }
        _ => Values::Words(integers(reader, len)?.into()),
    };
    Some(Column { values, nulls, same: has(IS_SAME) })
}
