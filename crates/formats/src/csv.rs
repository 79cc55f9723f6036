//! CSV tokenizer. Fields without escapes are borrowed from the input; `csv-core` decodes the others.
//!
//! `csv-core` accepts any input, so its result is checked: text after a closing quote shows that the opening quote was
//! stray. The record then ends with its first line, and the following lines are records of their own.

use super::{Frame, Malformed, after_newline, is_newline, line_end};
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Fields per record: as many as a spreadsheet has columns.
const MAX_FIELDS: usize = 16_384;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dialect {
    pub delimiter: u8,
    pub quote: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quoting {
    Bare,
    Quoted,
    /// The range refers to the tokenizer's buffer instead of the input.
    Escaped,
}

#[derive(Debug, Clone)]
pub struct Cell {
    pub range: Range<usize>,
    pub quoting: Quoting,
}

#[derive(Debug, PartialEq, Eq)]
pub enum SyntaxError {
    Unterminated,
    TextAfterQuote,
    TooManyFields,
}

impl From<SyntaxError> for Malformed {
    fn from(error: SyntaxError) -> Self {
        match error {
            SyntaxError::Unterminated => Self::Invalid("unterminated CSV quoted field".into()),
            SyntaxError::TextAfterQuote => Self::Invalid("unescaped quote in CSV quoted field".into()),
            SyntaxError::TooManyFields => Self::LimitExceeded(format!("CSV record has more than {MAX_FIELDS} fields")),
        }
    }
}

/// Splits records into fields, reusing its buffers.
#[derive(Default)]
pub struct Tokenizer {
    pub cells: Vec<Cell>,
    unescaped: Vec<u8>,
    reader: Option<(Dialect, Box<Reader>)>,
}

impl Tokenizer {
    /// Finds the next record that is not blank. `at_end`: nothing will follow `text`.
    pub(crate) fn frame(&mut self, dialect: Dialect, text: &[u8], from: usize, at_end: bool) -> Frame {
        let mut start = from;
        for (at, byte) in text.iter().enumerate().skip(from) {
            if is_newline(*byte) {
                start = at + 1;
            } else if !byte.is_ascii_whitespace() {
                let end = self.record_end(dialect, text, start, at_end).or(at_end.then_some(text.len()));
                return end.map_or(Frame::Incomplete(start), |end| Frame::Message(start..end));
            }
        }
        Frame::Blank
    }

    fn record_end(&mut self, dialect: Dialect, text: &[u8], start: usize, at_end: bool) -> Option<usize> {
        let special = start + memchr::memchr3(b'\n', b'\r', dialect.quote, &text[start..])?;
        if is_newline(text[special]) {
            return Some(after_newline(text, special));
        }
        match self.split(dialect, text, start) {
            Ok(end) => is_newline(text[end - 1]).then_some(end),
            Err(SyntaxError::Unterminated) if !at_end => None,
            Err(_) => line_end(text, start),
        }
    }

    /// Splits the record at `start` into `cells`, and returns the offset of the next record.
    pub fn split(&mut self, dialect: Dialect, text: &[u8], mut start: usize) -> Result<usize, SyntaxError> {
        self.cells.clear();
        self.unescaped.clear();
        while self.cells.len() < MAX_FIELDS {
            let mut first = start;
            while text.get(first) == Some(&b' ') && dialect.delimiter != b' ' {
                first += 1;
            }
            let end = if text.get(first) == Some(&dialect.quote) {
                self.quoted_field(dialect, text, first)?
            } else {
                let length = memchr::memchr3(dialect.delimiter, b'\n', b'\r', &text[start..]);
                let end = length.map_or(text.len(), |length| start + length);
                self.cells.push(Cell { range: start..end, quoting: Quoting::Bare });
                end
            };
            match text.get(end) {
                None => return Ok(end),
                Some(byte) if *byte == dialect.delimiter => start = end + 1,
                Some(_) => return Ok(after_newline(text, end)),
            }
        }
        Err(SyntaxError::TooManyFields)
    }

    /// Adds the field whose opening quote is at `start`, and returns the offset of its terminator.
    fn quoted_field(&mut self, dialect: Dialect, text: &[u8], start: usize) -> Result<usize, SyntaxError> {
        let Dialect { delimiter, quote } = dialect;
        let next = start + 1 + memchr::memchr(quote, &text[start + 1..]).ok_or(SyntaxError::Unterminated)?;
        if text.get(next + 1).is_none_or(|byte| *byte == delimiter || is_newline(*byte)) {
            self.cells.push(Cell { range: start + 1..next, quoting: Quoting::Quoted });
            return Ok(next + 1);
        }
        self.reader.take_if(|(built_for, _)| *built_for != dialect);
        let build = || (dialect, Box::new(ReaderBuilder::new().delimiter(delimiter).quote(quote).build()));
        let (_, reader) = self.reader.get_or_insert_with(build);
        reader.reset();
        let (first, mut end, mut output) = (self.unescaped.len(), start, [0; 256]);
        while end < text.len() {
            let (result, read, written) = reader.read_field(&text[end..], &mut output);
            self.unescaped.extend_from_slice(&output[..written]);
            end += read;
            if matches!(result, ReadFieldResult::Field { .. }) {
                end -= 1;
                break;
            }
        }
        // A well-formed field is its value with each quote doubled, between two quotes.
        let (raw, value) = (&text[start..end], &self.unescaped[first..]);
        let padding = raw.iter().rev().take_while(|byte| **byte == b' ').count();
        let expected = value.len() + memchr::memchr_iter(quote, value).count() + 2;
        if raw.len() != expected || !raw[..raw.len() - padding].ends_with(&[quote]) {
            return Err(if end == text.len() { SyntaxError::Unterminated } else { SyntaxError::TextAfterQuote });
        }
        self.cells.push(Cell { range: first..self.unescaped.len() - padding, quoting: Quoting::Escaped });
        Ok(end)
    }

    /// The value of a cell of the record last split from `text`.
    #[inline]
    pub fn text<'a>(&'a self, text: &'a str, cell: &Cell) -> &'a str {
        match cell.quoting {
            // Removing ASCII quotes leaves UTF-8 valid.
            Quoting::Escaped => std::str::from_utf8(&self.unescaped[cell.range.clone()]).unwrap_or_default(),
            _ => &text[cell.range.clone()],
        }
    }

    /// The cells as header names.
    pub fn names(&self, text: &str) -> Vec<String> {
        self.cells.iter().map(|cell| self.text(text, cell).trim().to_owned()).collect()
    }
}
