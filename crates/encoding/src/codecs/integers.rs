//! Integer encoding. A sample rules out unpromising schemes, and a few passes over the at most 1,024 values select the
//! smallest of the rest.

use super::frame::{self, Frame, unzigzag, zigzag};
use crate::bytes::{Cursor, put_varint, reserve};
use crate::{EncodingError, Result};
use orochi_simd::kernel;
use std::ops::RangeInclusive;

const WHAT: &str = "integers";

/// One frame.
const FRAME: u8 = 0;
/// What comes before the first value, then a frame of the differences.
const DELTA: u8 = 1;
/// The same of the differences.
const DELTA_OF_DELTA: u8 = 2;
/// Runs of equal values: frames of the values and of the lengths less one.
const RUNS: u8 = 3;
/// The values that occur, and frames of them and of their places in the list.
const DICTIONARY: u8 = 4;

/// Distinct values that a dictionary has at most.
const MAX_DISTINCT: usize = 256;
/// A dictionary is only thought of where a value takes more bits than this otherwise.
const DICTIONARY_BITS: usize = 4;

/// Neighbours that are looked at to see whether differences are worth an attempt.
const SAMPLE: usize = 64;

/// Buffers for encoding and decoding.
#[derive(Debug, Default)]
pub(crate) struct IntegerScratch {
    first: Vec<i64>,
    second: Vec<i64>,
    words: Vec<u64>,
    distinct: Vec<i64>,
    offsets: super::prefix_sums::Offsets,
}

impl IntegerScratch {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        (self.first.capacity() + self.second.capacity() + self.words.capacity() + self.distinct.capacity()) * 8
    }
}

/// Appends the shortest form of `values`.
pub(crate) fn encode(values: &[i64], scratch: &mut IntegerScratch, out: &mut Vec<u8>) -> Result<()> {
    let IntegerScratch { first, second, words, distinct, .. } = scratch;
    let plain = Frame::of(values);
    if plain.len <= 8 {
        out.push(FRAME);
        return plain.encode(values, words, out);
    }
    let (delta_estimate, double_estimate) = estimate_differences(values);
    let (mut delta, mut double) = (None, None);
    if delta_estimate < plain.len {
        let head = differences(values, first)?;
        let frame = Frame::of(first);
        delta = Some((frame.len + varint_len(head), head, frame));
    }
    let delta_len = delta.map_or(usize::MAX, |(len, ..)| len);
    if double_estimate < plain.len.min(delta_len) {
        let head = differences(values, first)?;
        let second_head = differences(first, second)?;
        let frame = Frame::of(second);
        double = Some((frame.len + varint_len(head) + varint_len(second_head), head, second_head, frame));
    }
    let double_len = double.map_or(usize::MAX, |(len, ..)| len);
    let runs = 1 + values.array_windows().filter(|[a, b]| a != b).count();
    let runs_len = 8 + runs * (plain.len * 8 / values.len() + 6) / 8;
    let best = plain.len.min(delta_len).min(double_len).min(runs_len);
    if best * 8 > values.len() * DICTIONARY_BITS && find_distinct(values, distinct)? {
        let len = 8 + distinct.len() * plain.len / values.len() + values.len() * code_width(distinct.len()) / 8;
        if len < best {
            return encode_dictionary(values, distinct, first, words, out);
        }
    }
    match (delta, double) {
        _ if best == plain.len => {
            out.push(FRAME);
            plain.encode(values, words, out)
        }
        (Some((len, head, frame)), _) if len == best => {
            out.push(DELTA);
            put_varint(out, zigzag(head));
            frame.encode(first, words, out)
        }
        (_, Some((len, head, second_head, frame))) if len == best => {
            out.push(DELTA_OF_DELTA);
            put_varint(out, zigzag(head));
            put_varint(out, zigzag(second_head));
            frame.encode(second, words, out)
        }
        _ => encode_runs(values, first, second, words, out),
    }
}

/// Bytes that differences and differences of differences would take, at least, by a sample of neighbours: the extremes are left out, for they
/// may be patches.
fn estimate_differences(values: &[i64]) -> (usize, usize) {
    let (mut deltas, mut doubles) = ([0; SAMPLE], [0; SAMPLE]);
    let step = (values.len() / SAMPLE).max(1);
    let neighbours = values.array_windows::<3>().step_by(step).take(SAMPLE);
    let count = neighbours.len();
    for ((delta, double), [a, b, c]) in deltas.iter_mut().zip(&mut doubles).zip(neighbours) {
        *delta = b.wrapping_sub(*a);
        *double = c.wrapping_sub(*b).wrapping_sub(*delta);
    }
    let estimate = |sample: &mut [i64]| {
        sample.sort_unstable();
        let trim = sample.len() / 16;
        let ends = sample.get(trim).zip(sample.get(sample.len().saturating_sub(1 + trim)));
        let width = ends.map_or(0, |(low, high)| super::pack::width_of(high.wrapping_sub(*low) as u64));
        values.len() * usize::from(width) / 8
    };
    (estimate(deltas.get_mut(..count).unwrap_or_default()), estimate(doubles.get_mut(..count).unwrap_or_default()))
}

/// Puts into `out` what each value adds to its predecessor, and returns the predecessor of the first, which is invented so that its
/// difference is that of the second: there are as many differences as values, and the first is no outlier.
fn differences(values: &[i64], out: &mut Vec<i64>) -> Result<i64> {
    out.clear();
    reserve(out, values.len())?;
    let (Some(first), deltas) = (values.first(), values.array_windows().map(|[a, b]| b.wrapping_sub(*a))) else {
        return Ok(0);
    };
    out.push(0);
    out.extend(deltas);
    let delta = out.get(1).copied().unwrap_or(0);
    if let Some(slot) = out.first_mut() {
        *slot = delta;
    }
    Ok(first.wrapping_sub(delta))
}

fn varint_len(value: i64) -> usize {
    usize::from(super::pack::width_of(zigzag(value))).div_ceil(7).max(1)
}

/// Bits of a place in a list of `count`.
fn code_width(count: usize) -> usize {
    usize::from(super::pack::width_of(count.saturating_sub(1) as u64))
}

/// Lists the distinct values, sorted; false if there are too many.
fn find_distinct(values: &[i64], distinct: &mut Vec<i64>) -> Result<bool> {
    const SLOTS: usize = 4 * MAX_DISTINCT;
    let mut table = [None::<i64>; SLOTS];
    distinct.clear();
    reserve(distinct, MAX_DISTINCT)?;
    for value in values {
        let mut slot = ((*value as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54) as usize % SLOTS;
        while table[slot].is_some_and(|known| known != *value) {
            slot = (slot + 1) % SLOTS;
        }
        if table[slot].is_none() {
            if distinct.len() == MAX_DISTINCT {
                return Ok(false);
            }
            table[slot] = Some(*value);
            distinct.push(*value);
        }
    }
    distinct.sort_unstable();
    Ok(true)
}

fn encode_dictionary(
    values: &[i64],
    distinct: &[i64],
    codes: &mut Vec<i64>,
    words: &mut Vec<u64>,
    out: &mut Vec<u8>,
) -> Result<()> {
    out.push(DICTIONARY);
    put_varint(out, distinct.len() as u64);
    Frame::of(distinct).encode(distinct, words, out)?;
    codes.clear();
    reserve(codes, values.len())?;
    codes.extend(values.iter().map(|value| distinct.partition_point(|known| known < value) as i64));
    Frame::of(codes).encode(codes, words, out)
}

fn encode_runs(
    values: &[i64],
    heads: &mut Vec<i64>,
    lengths: &mut Vec<i64>,
    words: &mut Vec<u64>,
    out: &mut Vec<u8>,
) -> Result<()> {
    heads.clear();
    lengths.clear();
    reserve(heads, values.len())?;
    reserve(lengths, values.len())?;
    for run in values.chunk_by(|a, b| a == b) {
        heads.extend(run.first());
        lengths.push(run.len() as i64 - 1);
    }
    out.push(RUNS);
    put_varint(out, heads.len() as u64);
    Frame::of(heads).encode(heads, words, out)?;
    Frame::of(lengths).encode(lengths, words, out)
}

/// Reads what [`encode`] wrote, `out.len()` values.
pub(crate) fn decode(cursor: &mut Cursor<'_>, out: &mut [i64], scratch: &mut IntegerScratch) -> Result<()> {
    match cursor.u8()? {
        FRAME => frame::decode(cursor, out),
        DELTA => {
            let head = unzigzag(cursor.varint()?);
            frame::decode_sums(cursor, head, &mut scratch.offsets, out)
        }
        DELTA_OF_DELTA => {
            let head = unzigzag(cursor.varint()?);
            let second_head = unzigzag(cursor.varint()?);
            frame::decode_sums(cursor, second_head, &mut scratch.offsets, out)?;
            super::prefix_sums::in_place(head, out);
            Ok(())
        }
        RUNS => decode_runs(cursor, out, scratch),
        DICTIONARY => decode_dictionary(cursor, out, scratch),
        code => Err(EncodingError::UnknownCode { what: "integer scheme", code }),
    }
}

/// [`decode`] into a list, which gets `count` values.
pub(crate) fn decode_list(
    cursor: &mut Cursor<'_>,
    count: usize,
    list: &mut Vec<i64>,
    scratch: &mut IntegerScratch,
) -> Result<()> {
    reserve(list, count.saturating_sub(list.len()))?;
    list.resize(count, 0);
    decode(cursor, list, scratch)
}

/// Steps over the `count` values that [`encode`] wrote, and returns one of them.
pub(crate) fn get(cursor: &mut Cursor<'_>, count: usize, index: usize, scratch: &mut IntegerScratch) -> Result<i64> {
    let mut whole = cursor.fork();
    match cursor.u8()? {
        FRAME => frame::get(cursor, count, index),
        DICTIONARY => {
            let entry_count = read_count(cursor, MAX_DISTINCT)?;
            let mut entries = cursor.fork();
            frame::get(cursor, entry_count, 0)?;
            let code = frame::get(cursor, count, index)? as usize;
            if code >= entry_count {
                return Err(EncodingError::inconsistent(WHAT, "dictionary code is out of range"));
            }
            frame::get(&mut entries, entry_count, code)
        }
        RUNS => {
            let mut value = [0];
            get_from_runs(cursor, count, index, &mut value, scratch)?;
            Ok(value[0])
        }
        // Differences depend on all earlier values.
        _ => {
            let mut values = std::mem::take(&mut scratch.distinct);
            decode_list(&mut whole, count, &mut values, scratch)?;
            *cursor = whole;
            scratch.distinct = values;
            Ok(scratch.distinct[index])
        }
    }
}

/// Like [`decode_list`], but only the values in `wanted` need be right afterwards.
pub(crate) fn decode_range(
    cursor: &mut Cursor<'_>,
    count: usize,
    wanted: RangeInclusive<usize>,
    list: &mut Vec<i64>,
    scratch: &mut IntegerScratch,
) -> Result<()> {
    if cursor.fork().u8()? != RUNS {
        return decode_list(cursor, count, list, scratch);
    }
    cursor.u8()?;
    reserve(list, count.saturating_sub(list.len()))?;
    list.resize(count, 0);
    get_from_runs(cursor, count, *wanted.start(), &mut list[wanted], scratch)
}

/// Steps over runs of `count` values, and fills `out` with those from `first` on.
fn get_from_runs(
    cursor: &mut Cursor<'_>,
    count: usize,
    first: usize,
    out: &mut [i64],
    scratch: &mut IntegerScratch,
) -> Result<()> {
    let run_count = read_count(cursor, count)?;
    let heads = cursor.fork();
    frame::get(cursor, run_count, 0)?;
    let lengths = &mut scratch.second;
    reserve(lengths, run_count.saturating_sub(lengths.len()))?;
    lengths.resize(run_count, 0);
    frame::decode(cursor, lengths)?;

    let mut end = 0usize;
    let mut filled = 0;
    for (run, length) in lengths.iter().enumerate() {
        // Lengths are stored minus one.
        end = end.saturating_add(*length as usize).saturating_add(1);
        if end > first {
            let until = out.len().min(end - first);
            out[filled..until].fill(frame::get(&mut heads.fork(), run_count, run)?);
            filled = until;
            if filled == out.len() {
                return Ok(());
            }
        }
    }
    Err(EncodingError::inconsistent(WHAT, "runs do not cover the vector"))
}

fn read_count(cursor: &mut Cursor<'_>, limit: usize) -> Result<usize> {
    let count = usize::try_from(cursor.varint()?).ok().filter(|count| (1..=limit).contains(count));
    count.ok_or(EncodingError::inconsistent(WHAT, "list length is out of range"))
}

/// Reads a count of at most `limit`, and a frame of as many values.
fn read_list<'a>(cursor: &mut Cursor<'_>, limit: usize, list: &'a mut Vec<i64>) -> Result<&'a mut [i64]> {
    let count = read_count(cursor, limit)?;
    list.clear();
    reserve(list, count)?;
    list.resize(count, 0);
    frame::decode(cursor, list)?;
    Ok(list)
}

fn decode_runs(cursor: &mut Cursor<'_>, out: &mut [i64], scratch: &mut IntegerScratch) -> Result<()> {
    let heads = read_list(cursor, out.len(), &mut scratch.first)?;
    scratch.second.clear();
    reserve(&mut scratch.second, heads.len())?;
    scratch.second.resize(heads.len(), 0);
    frame::decode(cursor, &mut scratch.second)?;
    match expand_runs(heads, &scratch.second, out) {
        None => Err(EncodingError::inconsistent(WHAT, "run extends past the end of the vector")),
        Some(end) if end < out.len() => Err(EncodingError::inconsistent(WHAT, "runs do not cover the vector")),
        Some(_) => Ok(()),
    }
}

kernel! {
    /// Returns the number of values written, or `None` if they do not fit. Lengths are stored minus one.
    fn expand_runs(heads: &[i64], lengths: &[i64], out: &mut [i64]) -> Option<usize> {
        const SHORT: usize = 16;
        // A sparse column alternates between its default and short runs. Filling it first avoids a mispredicted loop per run.
        let is_default = |value: &i64| heads.len() >= 16 && heads.iter().filter(|head| *head == value).count() * 9 >= heads.len() * 4;
        let default = heads.iter().zip(lengths).take(6).max_by_key(|(_, length)| **length).map(|(head, _)| *head).filter(is_default);
        if let Some(default) = default {
            out.fill(default);
        }
        let mut end = 0;
        for (head, length) in heads.iter().zip(lengths) {
            let (rest, last) = (&mut out[end..], *length as usize);
            match rest.first_chunk_mut() {
                // A fixed-size store avoids a mispredicted branch per run. The next run overwrites the excess.
                Some(block) if default.is_none() && last < SHORT => *block = [*head; SHORT],
                _ if (default == Some(*head)) | (last < 2) => {
                    *rest.get_mut(last)? = *head;
                    rest[0] = *head;
                }
                _ => rest.get_mut(..=last)?.fill(*head),
            }
            end += last + 1;
        }
        Some(end)
    }
}

fn decode_dictionary(cursor: &mut Cursor<'_>, out: &mut [i64], scratch: &mut IntegerScratch) -> Result<()> {
    let entries = read_list(cursor, MAX_DISTINCT, &mut scratch.first)?;
    frame::decode(cursor, out)?;
    if greatest_code(out) >= entries.len() as u64 {
        return Err(EncodingError::inconsistent(WHAT, "dictionary code is out of range"));
    }
    // With a slot for every byte, the loop needs no bounds check.
    let mut table = [0; MAX_DISTINCT];
    table[..entries.len()].copy_from_slice(entries);
    for value in out {
        *value = table[*value as usize % MAX_DISTINCT];
    }
    Ok(())
}

kernel! {
    fn greatest_code(codes: &[i64]) -> u64 {
        codes.iter().fold(0, |greatest, code| greatest.max(*code as u64))
    }
}
