//! Detects the delimiter, the quote and the header of a CSV file whose columns are not known yet.

use super::Error;
use super::profile::{Class, Profile};
use crate::blob::Content;
use crate::csv::{Dialect, Quoting, Tokenizer};
use crate::csv_header::{HEADER_SEARCH_RECORDS, distinct_names};
use crate::options::Options;
use crate::{Encoding, Frame, is_newline, line_end};
use std::collections::BTreeMap;

/// If two fit equally well, the later one wins: commas also appear in numbers and prose.
const DELIMITERS: [u8; 4] = *b"|,;\t";
const HEAD_BYTES: usize = 1 << 20;
const HEAD_RECORDS: usize = 1000;
const YEARS: std::ops::RangeInclusive<i64> = 1800..=2200;

struct Record {
    /// Trimmed. Empty if the record is malformed.
    cells: Vec<String>,
    follows_blank_line: bool,
    has_quotes: bool,
}

impl Record {
    fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.is_empty()).count()
    }

    fn cell(&self, index: usize) -> &str {
        self.cells.get(index).map_or("", String::as_str)
    }
}

/// The first records of a file.
pub struct Head {
    pub dialect: Dialect,
    records: Vec<Record>,
    /// The most frequent number of cells.
    width: usize,
}

impl Head {
    /// Tries the dialects that the options allow. `None` if the file has no records.
    pub fn read(content: &Content, options: &Options) -> Result<Option<Self>, Error> {
        let bytes = content.read_range(0, HEAD_BYTES)?;
        let at_end = bytes.len() < HEAD_BYTES;
        let text = decode(&bytes, options, at_end)?;
        let hint = text.strip_prefix("sep=").and_then(|rest| rest.bytes().next()).filter(u8::is_ascii_punctuation);
        let given = options.character("delimiter").or(hint);
        let mut heads = Vec::new();
        for &delimiter in if given.is_some() { given.as_slice() } else { &DELIMITERS } {
            let split = |quote| Self::split(&text, Dialect { delimiter, quote }, at_end);
            let head = split(options.character("quote").unwrap_or(b'"'));
            let may_use_apostrophes = options.character("quote").is_none() && !head.has_quotes() && text.contains('\'');
            let is_better = |other: &Self| other.has_quotes() && other.is_well_formed() && other.fit() >= head.fit();
            heads.push(may_use_apostrophes.then(|| split(b'\'')).filter(is_better).unwrap_or(head));
        }
        // A single column keeps the usual delimiter, unless its values contain it.
        let best = heads.into_iter().max_by_key(|head| (head.fit(), head.width == 1 && head.dialect.delimiter == b','));
        Ok(best.filter(|head| head.records.iter().any(|record| record.filled() > 0 || record.cells.is_empty())))
    }

    fn split(text: &str, dialect: Dialect, at_end: bool) -> Self {
        let mut tokenizer = Tokenizer::default();
        let mut records = Vec::new();
        let mut from = 0;
        while records.len() < HEAD_RECORDS
            && let Frame::Message(range) = tokenizer.frame(dialect, text.as_bytes(), from, at_end)
        {
            let follows_blank_line = line_end(&text.as_bytes()[..range.start], from).is_some();
            from = range.end;
            let line = &text[range];
            let is_valid = tokenizer.split(dialect, line.as_bytes(), 0).is_ok();
            records.push(Record {
                cells: if is_valid { tokenizer.names(line) } else { Vec::new() },
                follows_blank_line,
                has_quotes: is_valid && tokenizer.cells.iter().any(|cell| cell.quoting != Quoting::Bare),
            });
        }
        let mut counts = BTreeMap::new();
        for record in records.iter().filter(|record| !record.cells.is_empty()) {
            *counts.entry(record.cells.len()).or_insert(0_usize) += 1;
        }
        // A title may be longer than a short table.
        let weight = |&(width, count): &(usize, usize)| match width {
            1 if records.last().is_some_and(|last| last.cells.len() > 1) => count.saturating_sub(HEADER_SEARCH_RECORDS),
            _ => count,
        };
        let is_table = counts.iter().any(|(width, count)| *width > 1 && *count > 1);
        let most_frequent = counts.into_iter().max_by_key(|entry| if is_table { weight(entry) } else { entry.1 });
        Self { dialect, width: most_frequent.map_or(1, |(width, _)| width), records }
    }

    fn has_quotes(&self) -> bool {
        self.records.iter().any(|record| record.has_quotes)
    }

    fn is_well_formed(&self) -> bool {
        self.records.iter().all(|record| !record.cells.is_empty())
    }

    /// Whether the dialect finds columns, and how many records per thousand have the usual width.
    fn fit(&self) -> (bool, usize) {
        let regular = self.records.iter().filter(|record| record.cells.len() == self.width).count();
        (self.width > 1, regular * 1000 / self.records.len().max(1))
    }

    /// The number of records above the table: a title, notes and comments.
    pub fn title_records(&self) -> usize {
        let candidates = &self.records[..self.records.len().min(HEADER_SEARCH_RECORDS)];
        let is_title = |record: &Record| {
            let is_comment = ["#", "sep=", "```"].iter().any(|prefix| record.cell(0).starts_with(prefix));
            let is_narrow = record.cells.len() * 2 <= self.width;
            let is_padded = self.width > 1 && record.filled() == 1 && !record.cell(0).is_empty();
            record.filled() == 0 || is_narrow || is_padded || is_comment && record.cells.len() != self.width
        };
        // A blank line ends notes of one or two cells, if the record after it has more.
        let starts_table = |at: &usize| {
            let (record, above) = (&candidates[*at], &candidates[..*at]);
            let follows_gap = record.follows_blank_line || above.last().is_some_and(|last| last.filled() == 0);
            let is_note =
                |note: &Record| note.filled() < record.filled().min(3) && note.cell(self.width - 1).is_empty();
            follows_gap && above.iter().all(is_note)
        };
        let start = (1..candidates.len()).rfind(starts_table).unwrap_or(0);
        (start..candidates.len()).find(|at| !is_title(&candidates[*at])).unwrap_or(0)
    }

    /// Whether the first record of the table names its columns, which is assumed unless it looks like the others.
    pub fn has_header(&self) -> Result<bool, Error> {
        let Some((first, rows)) = self.records[self.title_records()..].split_first() else { return Ok(true) };
        let mut fitting = Vec::new();
        for (index, cell) in first.cells.iter().enumerate() {
            let own = class_of([cell.as_str()]);
            let others = if rows.is_empty() { own } else { class_of(rows.iter().map(|row| row.cell(index))) };
            if others.is_typed() && !others.merge(own).is_typed() {
                return Ok(true);
            } else if others.is_typed() && own.is_typed() {
                fitting.push(index);
            }
        }
        let is_year = |cell: &str| cell.parse().is_ok_and(|year| YEARS.contains(&year));
        let is_label = |index: &usize| is_year(first.cell(*index)) && !rows.iter().all(|row| is_year(row.cell(*index)));
        let labels: Vec<_> = fitting.iter().map(|index| first.cell(*index)).collect();
        let is_doubtful = if fitting.is_empty() {
            let recurs = |(index, cell): (usize, &String)| rows.iter().any(|row| row.cell(index) == cell);
            let named = first.cells.iter().enumerate().filter(|(_, cell)| !cell.is_empty());
            2 * named.filter(|cell| recurs(*cell)).count() >= first.filled().max(1)
        } else if fitting.iter().all(is_label) {
            if labels.len() > 1 && (labels.is_sorted_by(|a, b| a < b) || labels.is_sorted_by(|a, b| a > b)) {
                return Ok(true);
            }
            true
        } else {
            // pandas numbers columns that have no names. And without a header, a title would be loaded as a row.
            let is_numbered = labels.iter().zip(0..).all(|(label, number)| label.parse() == Ok(number));
            is_numbered && labels.len() > 1 || self.title_records() > 0
        };
        if is_doubtful {
            return Err(Error::Ambiguous {
                detail: format!("the first record may be a header or a row: {:.200}", first.cells.join(", ")),
                hint: "Set option \"header\" to true or false.",
            });
        }
        Ok(fitting.is_empty())
    }

    /// The header's distinct names, without those of columns that have neither a name nor values.
    pub fn field_names(&self) -> Vec<String> {
        let Some((header, rows)) = self.records[self.title_records()..].split_first() else { return Vec::new() };
        let is_used = |index: usize| rows.iter().chain([header]).any(|record| !record.cell(index).is_empty());
        let names = distinct_names(&header.cells).into_iter().enumerate();
        names.filter(|(index, _)| is_used(*index)).map(|(_, name)| name).collect()
    }

    pub fn numbered_names(&self) -> Vec<String> {
        (1..=self.width).map(|number| format!("column_{number}")).collect()
    }
}

fn class_of<'a>(cells: impl IntoIterator<Item = &'a str>) -> Class {
    let mut profile = Profile::default();
    cells.into_iter().for_each(|cell| profile.add_csv(Some(cell)));
    profile.class_without_markers()
}

/// The complete lines. One with invalid bytes is left out, since the reader rejects it later.
fn decode(bytes: &[u8], options: &Options, at_end: bool) -> Result<String, Error> {
    let (mut encoding, bom) = Encoding::detect(options.text("encoding"), bytes);
    encoding.confirm(bytes);
    let mut rest = &bytes[bom..];
    let mut text = String::new();
    for view in encoding.ascii_view(rest).split_inclusive(|byte| is_newline(*byte)) {
        let (line, tail) = rest.split_at(view.len() * encoding.unit());
        rest = tail;
        if !at_end && !view.last().is_some_and(|byte| is_newline(*byte)) {
            break;
        }
        match encoding.decode(line) {
            Ok(line) => text += &line,
            Err(error) if error.blocks() || text.is_empty() => return Err(error.into()),
            Err(_) => {}
        }
    }
    Ok(text)
}
