//! Validation of `sparsevec` values, their text format `{1:0.5,7:2}/9` and their binary format. Free of PostgreSQL.

use super::sparse::Sparse;
use super::text::{self, Fault, trim};
use std::num::IntErrorKind;

pub const TYPE: &str = "sparsevec";
pub const MAX_DIMENSIONS: usize = 1_000_000_000;
const MAX_NON_ZERO: usize = 16_000;
const TOO_MANY_ELEMENTS: Fault = Fault::TooLong { name: TYPE, limit: MAX_NON_ZERO, what: "non-zero elements" };

/// An owned, validated sparse vector.
pub struct SparseBuf {
    dimensions: u32,
    indices: Vec<u32>,
    values: Vec<f32>,
}

impl SparseBuf {
    /// `entries` have one-based, ascending indices. Zeros are dropped.
    pub fn new(dimensions: usize, entries: impl Iterator<Item = (i64, f32)>) -> Result<Self, Fault> {
        text::check_dimensions(TYPE, MAX_DIMENSIONS, dimensions)?;
        let (mut indices, mut values, mut previous) = (Vec::new(), Vec::new(), 0);
        for (index, value) in entries.filter(|entry| entry.1 != 0.0) {
            if !(1..=dimensions as i64).contains(&index) {
                return Err(Fault::IndexRange { index, dimensions });
            } else if index <= previous {
                return Err(Fault::IndexOrder(index));
            } else if indices.len() == MAX_NON_ZERO {
                return Err(TOO_MANY_ELEMENTS);
            }
            previous = index;
            indices.push(index as u32 - 1);
            values.push(text::finite(TYPE, value)?);
        }
        Ok(Self { dimensions: dimensions as u32, indices, values })
    }

    /// The dimensions and indices of `shape`, with other values.
    pub fn with_values(shape: Sparse, values: impl Iterator<Item = f32>) -> Result<Self, Fault> {
        Self::new(shape.dimensions as usize, shape.indices.iter().map(|index| i64::from(*index) + 1).zip(values))
    }

    pub fn view(&self) -> Sparse<'_> {
        Sparse { dimensions: self.dimensions, indices: &self.indices, values: &self.values }
    }
}

/// Saturates, so that a huge number fails the range check instead of being a syntax error.
fn parse_integer(text: &str) -> Option<i64> {
    match trim(text).parse::<i64>() {
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => Some(i64::MAX),
        Err(error) if *error.kind() == IntErrorKind::NegOverflow => Some(i64::MIN),
        parsed => parsed.ok(),
    }
}

/// Parses the text format, whose entries may be in any order.
pub fn parse(text: &str) -> Result<SparseBuf, Fault> {
    let detail = "The format is {index:value,...}/dimensions, as in {1:0.5,7:2}/9.";
    let syntax = || Fault::Syntax { name: TYPE, text: text.to_owned(), detail };
    let (inner, rest) = trim(text).strip_prefix('{').and_then(|rest| rest.split_once('}')).ok_or_else(syntax)?;
    let is_empty = trim(inner).is_empty();
    let mut entries = Vec::new();
    for entry in inner.split(',').filter(|_| !is_empty) {
        let (index, number) = entry.split_once(':').ok_or_else(syntax)?;
        let index = parse_integer(index).ok_or_else(syntax)?;
        let value = text::parse_number(TYPE, trim(number))?.ok_or_else(syntax)?;
        let mut mantissa = number.chars().take_while(|c| !matches!(c, 'e' | 'E'));
        if value == 0.0 && mantissa.any(|digit| matches!(digit, '1'..='9')) {
            return Err(Fault::Range { name: TYPE, text: trim(number).to_owned() });
        } else if entries.len() == MAX_NON_ZERO {
            return Err(TOO_MANY_ELEMENTS);
        }
        entries.push((index, value));
    }
    let dimensions = trim(rest).strip_prefix('/').and_then(parse_integer).ok_or_else(syntax)?;
    entries.sort_unstable_by_key(|entry| entry.0);
    SparseBuf::new(usize::try_from(dimensions).unwrap_or(0), entries.into_iter())
}

/// Produces the text format.
pub fn print(vector: Sparse) -> String {
    let entries: Vec<_> =
        vector.entries().map(|(index, value)| format!("{}:{}", index + 1, text::number(value))).collect();
    format!("{{{}}}/{}", entries.join(","), vector.dimensions)
}

/// Produces the binary format: the stored words in network byte order.
pub fn send(vector: Sparse) -> Vec<u8> {
    vector.to_words().into_iter().flat_map(u32::to_be_bytes).collect()
}

/// Parses the binary format.
pub fn receive(message: &[u8]) -> Result<SparseBuf, Fault> {
    let (words, rest) = message.as_chunks();
    let words: Vec<u32> = words.iter().map(|word| u32::from_be_bytes(*word)).collect();
    match Sparse::from_bytes(bytemuck::cast_slice(&words)) {
        Some(vector) if rest.is_empty() && words[2] == 0 && !vector.values.contains(&0.0) => {
            SparseBuf::with_values(vector, vector.values.iter().copied())
        }
        _ => Err(Fault::Binary { name: TYPE }),
    }
}
