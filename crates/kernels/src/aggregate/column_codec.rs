//! Serializes columns for partitions. Integers are stored as offsets from their minimum in 0, 1, 2, 4 or 8 bytes, and dictionaries are kept.

use super::value_buffer::{Arena, Form, ValueBuffer};
use super::{OutOfMemory, Reader};
use crate::batch::{Bytes, Column, Decimals, Kind, MAX_ROWS, Memory, Values, bounds, taken};
use orochi_encoding::{AlignedBuf, Physical, Selection};
use orochi_simd::kernel;
use std::rc::Rc;

const WORDS: u8 = 0;
const DECIMALS: u8 = 1;
const DICTIONARY: u8 = 2;
const BYTES: u8 = 3;
const ALL_NULL: u8 = 4;

/// Appends up to a batch of rows.
pub fn encode_column(buffer: &ValueBuffer, rows: &[u32], out: &mut Vec<u8>) -> Result<(), OutOfMemory> {
    out.try_reserve(rows.len() * 16 + 256)?;
    let (all, mut words) = (Selection::first(rows.len()), taken(&buffer.words, rows));
    let nulls = if buffer.has_nulls() { all.filter(|row| buffer.nulls[rows[row] as usize]) } else { Selection::none() };
    let Some(present) = all.and_not(&nulls).at_or_after(0) else {
        out.extend_from_slice(&[0, ALL_NULL]);
        return Ok(());
    };
    out.push((!nulls.is_empty()).into());
    if !nulls.is_empty() {
        out.extend_from_slice(&bytemuck::bytes_of(nulls.words())[..rows.len().div_ceil(8)]);
        // Repeating a neighbor widens no range and adds no bytes.
        nulls.iter().for_each(|row| words[row] = words[row.checked_sub(1).unwrap_or(present)]);
    }
    match &buffer.form {
        Form::Words => out.push(WORDS),
        Form::Decimals { scale, shown } => {
            out.extend_from_slice(&[DECIMALS, scale.unwrap_or(0), (!shown.is_empty()).into()]);
            if !shown.is_empty() {
                out.extend_from_slice(&taken(shown, rows));
            }
        }
        Form::Dictionary { entries, .. } => {
            let (mut codes, mut used) = ([0u16; MAX_ROWS], Vec::with_capacity(entries.len()));
            words.iter().for_each(|word| codes[*word as usize % MAX_ROWS] = 1);
            for (code, span) in codes.iter_mut().zip(entries).filter(|(code, _)| **code != 0) {
                *code = used.len() as u16;
                used.push(*span);
            }
            words.iter_mut().for_each(|word| *word = codes[*word as usize % MAX_ROWS].into());
            out.push(DICTIONARY);
            copy_values(&buffer.arena, &mut used, out)?;
            out.extend_from_slice(&(used.len() as u16).to_le_bytes());
            pack(&used, out);
        }
        Form::Spans => {
            out.push(BYTES);
            copy_values(&buffer.arena, &mut words, out)?;
        }
    }
    pack(&words, out);
    Ok(())
}

/// Writes the values as one length-prefixed block, and replaces their spans by their offsets in it.
fn copy_values(arena: &Arena, spans: &mut [i64], out: &mut Vec<u8>) -> Result<(), OutOfMemory> {
    spans.iter().for_each(|span| orochi_simd::prefetch_element(arena.get(*span), 0));
    out.extend_from_slice(&[0; 4]);
    let (base, mut previous, mut start) = (out.len(), -1, 0);
    for span in spans {
        if std::mem::replace(&mut previous, *span) != *span {
            let value = arena.get(*span);
            start = arena.aligned(out.len() - base, value);
            out.try_reserve(value.len() + 8 * MAX_ROWS)?;
            out.resize(base + start, 0);
            out.extend_from_slice(value);
        }
        *span = start as i64;
    }
    let len = u32::try_from(out.len() - base).map_err(|_| OutOfMemory)?;
    out[base - 4..base].copy_from_slice(&len.to_le_bytes());
    Ok(())
}

fn pack(words: &[i64], out: &mut Vec<u8>) {
    let (low, high) = bounds(words);
    let width = high.abs_diff(low).checked_ilog2().map_or(0, |bit| (bit as usize / 8 + 1).next_power_of_two());
    out.push(width as u8);
    out.extend_from_slice(&low.to_le_bytes());
    let start = out.len();
    out.resize(start + words.len() * width, 0);
    narrow(words, low, width, &mut out[start..]);
}

kernel! {
    fn narrow(words: &[i64], low: i64, width: usize, out: &mut [u8]) {
        let offsets = words.iter().map(|word| word.wrapping_sub(low));
        match width {
            1 => out.iter_mut().zip(offsets).for_each(|(to, offset)| *to = offset as u8),
            2 => out.as_chunks_mut().0.iter_mut().zip(offsets).for_each(|(to, offset)| *to = (offset as u16).to_le_bytes()),
            4 => out.as_chunks_mut().0.iter_mut().zip(offsets).for_each(|(to, offset)| *to = (offset as u32).to_le_bytes()),
            _ => out.as_chunks_mut().0.iter_mut().zip(offsets).for_each(|(to, offset)| *to = offset.to_le_bytes()),
        }
    }
}

/// The words, and whether all are equal.
fn unpack(from: &mut Reader<'_>, len: usize) -> Option<(Vec<i64>, bool)> {
    let (width, low) = (usize::from(from.byte()?), from.word()?);
    let bytes = from.bytes(len * width)?;
    let words = match width {
        0 => vec![low; len],
        1 => bytes.iter().map(|offset| low.wrapping_add((*offset).into())).collect(),
        2 => bytes.as_chunks().0.iter().map(|offset| low.wrapping_add(u16::from_le_bytes(*offset).into())).collect(),
        4 => bytes.as_chunks().0.iter().map(|offset| low.wrapping_add(u32::from_le_bytes(*offset).into())).collect(),
        _ => bytes.as_chunks().0.iter().map(|offset| low.wrapping_add(i64::from_le_bytes(*offset))).collect(),
    };
    Some((words, width == 0))
}

/// Reads `len` rows that [`encode_column`] wrote; `None` if the input is invalid.
pub fn decode_column(from: &mut Reader<'_>, kind: Kind, len: usize) -> Option<Result<Column, OutOfMemory>> {
    let nulls = if from.byte()? == 0 { Selection::none() } else { Selection::from_bytes(from.bytes(len.div_ceil(8))?) };
    let (values, is_constant) = match from.byte()? {
        ALL_NULL => return Some(Ok(Column::null(kind))),
        WORDS => match unpack(from, len)? {
            (words, _) if kind == Kind::Truth => {
                (Values::Truth(Selection::first(len).filter(|row| words[row] != 0)), false)
            }
            (words, is_constant) => (Values::Words(words.into()), is_constant),
        },
        DECIMALS => {
            let [scale, is_mixed] = from.array()?;
            let shown = if is_mixed == 0 { None } else { Some(from.bytes(len)?.to_vec()) };
            let mut decimals = Decimals::new(unpack(from, len)?.0, scale);
            decimals.shown = shown;
            (Values::Decimals(decimals), false)
        }
        form => {
            let (block, mut memory) = (from.value()??, AlignedBuf::new());
            let Ok(copy) = memory.prepare(block.len()) else { return Some(Err(OutOfMemory)) };
            copy.copy_from_slice(block);
            let entries = if form == DICTIONARY { u16::from_le_bytes(from.array()?).into() } else { len };
            let (starts, is_constant) = unpack(from, entries)?;
            let codes = if form == DICTIONARY { Some(unpack(from, len)?.0) } else { None };
            let bytes = Bytes {
                memory: Rc::new(Memory::Own(memory)),
                physical: if let Kind::Bytes(physical) = kind { physical } else { Physical::Varlena { align: 4 } },
                starts: starts.iter().map(|start| *start as u32).collect(),
                codes: codes.map(|codes| codes.iter().map(|code| *code as u16).collect()),
            };
            (Values::Bytes(bytes), is_constant)
        }
    };
    Some(Ok(Column { values, nulls, same: is_constant && nulls.is_empty() }))
}
