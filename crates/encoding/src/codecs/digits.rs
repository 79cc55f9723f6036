//! Numerics that do not fit scaled 64-bit integers, such as quotients, stored one digit position at a time.
//!
//! A numeric with a one-byte varlena header is a *head* of three bytes (its length, sign, display scale and weight), followed by base-10,000 digits.
//! The heads of a vector form one list of integers, its first digits another, and so on. Decoding only interleaves these lists again.

use super::decode::ill_formed;
use super::encode::Source;
use super::integers::{self, IntegerScratch};
use super::single::Row;
use crate::bytes::{Cursor, reserve};
use crate::decoded::vector::Vector;
use crate::{EncodingError, Result};
use orochi_simd::kernel;

/// Enough for 45 decimal digits, wherever the decimal point is.
const MAX_DIGITS: usize = 12;
const HEAD_LEN: usize = 3;
/// Bytes of the longest value.
pub(crate) const MAX_LEN: usize = HEAD_LEN + 2 * MAX_DIGITS;

const WORD_LEN: usize = 8;
const DIGITS_PER_WORD: usize = WORD_LEN / 2;
/// A decoded head ends its word, so that the digits follow in whole words.
const HEAD_OFFSET: usize = WORD_LEN - HEAD_LEN;

/// Splits a value into its head and its digits. `None` if the encoding cannot hold it.
fn split(value: &[u8]) -> Option<(i64, &[[u8; 2]])> {
    let (&[length, low, high], rest) = value.split_first_chunk()?;
    let (digits, []) = rest.as_chunks() else { return None };
    if length & 1 == 0 || digits.len() > MAX_DIGITS {
        return None;
    }
    Some((u32::from_le_bytes([length, low, high, 0]).into(), digits))
}

/// Appends the values. Returns false, and appends nothing, if one is too long or the plain values are no larger.
pub(crate) fn encode(
    source: &Source<'_>,
    list: &mut Vec<i64>,
    scratch: &mut IntegerScratch,
    out: &mut Vec<u8>,
) -> Result<bool> {
    let mut numerics = Vec::new();
    reserve(&mut numerics, source.rows)?;
    // A NULL repeats its neighbor, which keeps ranges narrow and runs long.
    let Some(mut previous) = source.values().next() else { return Ok(false) };
    for value in source.all() {
        previous = value.unwrap_or(previous);
        let Some(numeric) = split(previous) else { return Ok(false) };
        numerics.push(numeric);
    }
    let positions = numerics.iter().map(|(_, digits)| digits.len()).max().unwrap_or(0);

    let start = out.len();
    out.push(positions as u8);
    list.clear();
    reserve(list, source.rows)?;
    list.extend(numerics.iter().map(|(head, _)| *head));
    integers::encode(list, scratch, out)?;
    for position in 0..positions {
        for (integer, (_, digits)) in list.iter_mut().zip(&numerics) {
            *integer = digits.get(position).map_or(0, |digit| u16::from_le_bytes(*digit).into());
        }
        integers::encode(list, scratch, out)?;
    }
    let is_smaller = out.len() - start < source.data.len();
    if !is_smaller {
        out.truncate(start);
    }
    Ok(is_smaller)
}

fn read_positions(cursor: &mut Cursor<'_>) -> Result<usize> {
    let positions = usize::from(cursor.u8()?);
    if positions > MAX_DIGITS {
        return Err(EncodingError::inconsistent("vector", "number of digits is out of range"));
    }
    Ok(positions)
}

/// Whether a head has a one-byte varlena header whose length is covered by so many digit positions.
#[inline(always)]
fn is_valid(head: i64, positions: usize) -> bool {
    let digit_bytes = (head as u64 >> 1 & 0x7f).wrapping_sub(HEAD_LEN as u64);
    (head & 1 == 1) & (digit_bytes <= 2 * positions as u64)
}

/// Buffers for decoding whole vectors.
#[derive(Debug, Default)]
pub(crate) struct DigitsDecoder {
    list: Vec<i64>,
    /// Up to four digits of each row.
    words: Vec<i64>,
}

impl DigitsDecoder {
    /// Bytes held.
    pub fn memory(&self) -> usize {
        (self.list.capacity() + self.words.capacity()) * WORD_LEN
    }

    /// Fills the data and the starts of a vector. Each row takes the same number of words.
    pub fn decode(&mut self, mut cursor: Cursor<'_>, scratch: &mut IntegerScratch, vector: &mut Vector) -> Result<()> {
        let positions = read_positions(&mut cursor)?;
        let row_words = 1 + positions.div_ceil(DIGITS_PER_WORD);
        let (out, _) = vector.data.prepare(vector.rows * row_words * WORD_LEN)?.as_chunks_mut::<WORD_LEN>();

        integers::decode_list(&mut cursor, vector.rows, &mut self.words, scratch)?;
        if !are_valid(&self.words, positions) {
            return Err(ill_formed());
        }
        for (row, head) in out.chunks_exact_mut(row_words).zip(&self.words) {
            row[0] = (head << (8 * HEAD_OFFSET)).to_le_bytes();
        }
        for word in 1..row_words {
            let digit_count = DIGITS_PER_WORD.min(positions - (word - 1) * DIGITS_PER_WORD);
            integers::decode_list(&mut cursor, vector.rows, &mut self.words, scratch)?;
            for place in 1..digit_count {
                integers::decode_list(&mut cursor, vector.rows, &mut self.list, scratch)?;
                insert_digits(&mut self.words, &self.list, 16 * place as u32);
            }
            for (row, digits) in out.chunks_exact_mut(row_words).zip(&self.words) {
                row[word] = digits.to_le_bytes();
            }
        }

        let stride = (row_words * WORD_LEN) as u32;
        reserve(&mut vector.starts, vector.rows)?;
        vector.starts.extend((0..vector.rows as u32).map(|row| row.wrapping_mul(stride) | HEAD_OFFSET as u32));
        vector.row_words = Some(row_words);
        cursor.finish()
    }
}

kernel! {
    fn are_valid(heads: &[i64], positions: usize) -> bool {
        heads.iter().fold(true, |all, head| all & is_valid(*head, positions))
    }
}

kernel! {
    fn insert_digits(words: &mut [i64], digits: &[i64], shift: u32) {
        for (word, digit) in words.iter_mut().zip(digits) {
            *word |= digit.wrapping_shl(shift);
        }
    }
}

/// Decodes one value into `out`.
pub(crate) fn get<'a>(
    mut cursor: Cursor<'_>,
    row: Row<'_>,
    scratch: &mut IntegerScratch,
    out: &'a mut [u8; MAX_LEN],
) -> Result<&'a [u8]> {
    let positions = read_positions(&mut cursor)?;
    let head = integers::get(&mut cursor, row.count, row.index, scratch)?;
    if !is_valid(head, positions) {
        return Err(ill_formed());
    }
    let value = &mut out[..usize::from(head as u8 >> 1)];
    value[..HEAD_LEN].copy_from_slice(&head.to_le_bytes()[..HEAD_LEN]);
    for digit in value[HEAD_LEN..].as_chunks_mut().0 {
        *digit = (integers::get(&mut cursor, row.count, row.index, scratch)? as u16).to_le_bytes();
    }
    Ok(value)
}
