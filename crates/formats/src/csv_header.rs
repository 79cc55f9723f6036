//! CSV options, and detection of a file's header and delimiter.

use super::csv::{Dialect, Tokenizer};
use super::options::Options;
use super::{Encoding, Fields, Frame, Malformed, line_end};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::HashMap;

const DELIMITERS: [u8; 4] = *b",;\t|";
/// The header is among this many records; a title and notes may precede it.
pub const HEADER_SEARCH_RECORDS: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Csv {
    pub dialect: Dialect,
    /// Empty if each message has a header that names its fields.
    pub names: Vec<String>,
    /// Whether each message starts with a header.
    pub inline_header: bool,
    /// Whether the header has a space after each delimiter, which then is not part of the values either.
    pub padded: bool,
    #[serde(skip)]
    pub null: String,
    #[serde(skip)]
    pub decimal: Option<char>,
}

/// A record that may be the header.
struct Candidate {
    csv: Csv,
    end: usize,
    /// The number of non-empty cells, and of those that match a field.
    filled: usize,
    known: usize,
    error: Option<Malformed>,
}

impl Candidate {
    /// Whether the records directly above can be a title. If they look like a table, this record is one of its rows.
    fn can_follow(&self, above: &[(usize, usize)]) -> bool {
        let mut as_wide = above.iter().filter(|(filled, _)| *filled >= self.filled);
        match (as_wide.next(), as_wide.next()) {
            (None, _) => true,
            (Some((_, 0)), None) => self.known > 1,
            _ => false,
        }
    }
}

impl Csv {
    pub fn from_options(options: &Options, fields: &Fields) -> Self {
        let inline_header = options.flag("header") == Some(true);
        let default_names = || if inline_header { Vec::new() } else { fields.positional_names() };
        Self {
            dialect: Dialect {
                delimiter: options.character("delimiter").unwrap_or(b','),
                quote: options.character("quote").unwrap_or(b'"'),
            },
            names: options.list("columns").unwrap_or_else(default_names),
            inline_header,
            padded: false,
            null: options.text("null").unwrap_or_default().into(),
            decimal: options.character("decimal").map(char::from),
        }
    }

    /// Whether the options name the fields, so that no header is needed.
    pub fn is_named_by(options: &Options) -> bool {
        options.list("columns").is_some() || options.flag("header") == Some(false)
    }

    /// The layout of a file that starts with `head`, and the offset of its first row. `None` if no header is found.
    pub fn detect(
        options: &Options,
        fields: &Fields,
        encoding: &Encoding,
        head: &[u8],
        at_end: bool,
    ) -> Result<Option<(Self, usize)>, Malformed> {
        let mut csv = Self::from_options(options, fields);
        let has_header = std::mem::take(&mut csv.inline_header);
        let view = encoding.ascii_view(head);
        if Self::is_named_by(options) {
            return Ok(match Tokenizer::default().frame(csv.dialect, &view, 0, at_end) {
                _ if !has_header => Some((csv, 0)),
                Frame::Message(header) => Some((csv, header.end * encoding.unit())),
                _ => None,
            });
        }
        let hint = view.strip_prefix(b"sep=").and_then(|rest| rest.first().copied()).filter(u8::is_ascii_punctuation);
        let given = options.character("delimiter").or(hint);
        let mut candidates = Vec::new();
        csv.names.clear();
        for delimiter in if given.is_some() { given.as_slice() } else { &DELIMITERS } {
            csv.dialect.delimiter = *delimiter;
            candidates.extend(csv.candidates(fields, encoding, head, &view, at_end));
        }
        // If only the whole row is wanted, no name identifies the header: it is the first record.
        candidates.retain(|candidate| candidate.known > 0 || !fields.whole.is_empty() || candidate.error.is_some());
        // The first record that consists mostly of known names settles the delimiter. With another one, quotes are misread,
        // and a line within a later value could pass for the header.
        let convincing = candidates.iter().filter(|found| found.known > 1 && 2 * found.known > found.filled);
        if let Some((end, dialect)) =
            convincing.min_by_key(|found| found.end).map(|found| (found.end, found.csv.dialect))
        {
            candidates.retain(|found| found.end <= end || found.csv.dialect == dialect);
        }
        match candidates.into_iter().min_by_key(|found| (Reverse(found.known), found.end, Reverse(found.filled))) {
            Some(Candidate { error: Some(error), .. }) => Err(error),
            best => Ok(best.map(|best| (best.csv, best.end))),
        }
    }

    fn candidates(
        &self,
        fields: &Fields,
        encoding: &Encoding,
        head: &[u8],
        view: &[u8],
        at_end: bool,
    ) -> Vec<Candidate> {
        let (mut tokenizer, mut from, unit) = (Tokenizer::default(), 0, encoding.unit());
        let (mut candidates, mut above) = (Vec::new(), Vec::new());
        for _ in 0..HEADER_SEARCH_RECORDS {
            let Frame::Message(record) = tokenizer.frame(self.dialect, view, from, at_end) else { break };
            let follows_blank_line = line_end(&view[..record.start], from).is_some();
            from = record.end;
            let (line, error) = match encoding.decode(&head[record.start * unit..record.end * unit]) {
                Ok(line) => (line, None),
                Err(error) => (String::from_utf8_lossy(&view[record]), Some(error)),
            };
            if tokenizer.split(self.dialect, line.as_bytes(), 0).is_err() {
                continue;
            }
            let names = tokenizer.names(&line);
            let filled = names.iter().filter(|name| !name.is_empty()).count();
            let known = names.iter().filter(|name| !fields.matches(name).is_empty()).count();
            if (follows_blank_line || filled == 0) && above.iter().all(|(_, known)| *known == 0) {
                above.clear();
            }
            if filled == 0 || known == 0 && ["#", "sep=", "```"].iter().any(|prefix| line.starts_with(prefix)) {
                continue;
            }
            let padded = names.len() > 1
                && line.split(char::from(self.dialect.delimiter)).skip(1).all(|cell| cell.starts_with(' '));
            let is_wanted = |alias: &str| !fields.matches(alias).is_empty();
            let aliased = distinct_names(&names).into_iter().zip(names);
            let names = aliased.map(|(alias, name)| if is_wanted(&alias) { alias } else { name }).collect();
            let csv = Self { names, padded, ..self.clone() };
            let candidate = Candidate { csv, end: from * unit, filled, known, error };
            if candidate.can_follow(&above) {
                candidates.push(candidate);
            }
            if known > 0 && known >= fields.slots.len() {
                break;
            }
            above.push((filled, known));
        }
        candidates
    }
}

/// The names by which paths reach all fields of a header: `#3` if the third has none, and `a#2` for the second `a`.
pub fn distinct_names(names: &[String]) -> Vec<String> {
    let mut counts = HashMap::new();
    let distinct = |(name, position): (&String, usize)| {
        let count = counts.entry(name.clone()).and_modify(|count| *count += 1).or_insert(1_usize);
        match *count {
            _ if name.is_empty() => format!("#{position}"),
            1 => name.clone(),
            count => format!("{name}#{count}"),
        }
    };
    names.iter().zip(1..).map(distinct).collect()
}
