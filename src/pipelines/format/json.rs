//! JSON: an object is a row, an array of objects several. Numbers keep all their digits.

use super::{Malformed, Row, line_end};
use crate::pipelines::columns::{Columns, Kind};
use crate::pipelines::options::Options;
use serde::de::IgnoredAny;
use std::borrow::Cow;

/// PostgreSQL's limit for arrays (`MAXDIM`).
const MAX_DIMENSIONS: usize = 6;

/// How JSON is laid out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Json {
    lines: bool,
    /// Fields without a column are errors.
    strict: bool,
}

impl Json {
    /// Of messages that come one by one.
    pub fn of_messages(options: &Options) -> Self {
        Self { lines: false, strict: options.text("extra_fields") == Some("error") }
    }

    /// Of a file: a message for each line, or an array or objects that stretch over lines.
    pub fn of_file(options: &Options, head: &[u8]) -> Self {
        let start = head.iter().position(|byte| !byte.is_ascii_whitespace()).unwrap_or(0);
        let line = head[start..line_end(head, start).unwrap_or(head.len())].trim_ascii_end();
        let goes_on = line.ends_with(b"{") || line.ends_with(b",") || line.ends_with(b"[");
        Self { lines: !line.starts_with(b"[") && !goes_on, ..Self::of_messages(options) }
    }

    pub fn has_lines(self) -> bool {
        self.lines
    }

    /// Where messages end; see [`super::Layout::ends`].
    pub fn ends(self, text: &[u8], at_end: bool) -> Vec<usize> {
        let (mut ends, mut from) = (Vec::new(), 0);
        while let Some(start) = text[from..].iter().position(|byte| !self.separates(*byte)).map(|at| from + at) {
            let end = if self.lines { line_end(text, start) } else { value_end(text, start) };
            match end {
                Some(end) => from = end,
                None if at_end => from = text.len(),
                None => break,
            }
            ends.push(from);
        }
        ends
    }

    fn separates(self, byte: u8) -> bool {
        byte.is_ascii_whitespace() || !self.lines && matches!(byte, b',' | b'[' | b']')
    }

    /// The rows in a message.
    pub fn rows(self, text: &str, columns: &Columns) -> Result<Vec<Row>, Malformed> {
        // What comes before an element of an array that stretches over lines.
        let text = text.trim_start_matches('\u{feff}').trim();
        let text = if text.starts_with([',', ']']) {
            text.trim_start_matches([',', ']', '[', ' ', '\t', '\r', '\n'])
        } else {
            text
        };
        let text = match serde_json::from_str::<IgnoredAny>(text) {
            Ok(_) => text,
            // The first element has the bracket of its array before it.
            Err(error) => match text.strip_prefix('[').map(str::trim_start) {
                Some(element) if serde_json::from_str::<IgnoredAny>(element).is_ok() => element,
                _ => return Err(Malformed::Text(format!("invalid JSON: {error}"))),
            },
        };
        match text.as_bytes().first() {
            Some(b'{') => Ok(vec![self.row(text, columns)?]),
            Some(b'[') => items(text).map(|item| self.row(item, columns)).collect(),
            _ => Err(Malformed::Text("the message is no JSON object".into())),
        }
    }

    fn row(self, object: &str, columns: &Columns) -> Result<Row, Malformed> {
        if !object.starts_with('{') {
            return Err(Malformed::Text("the message is no JSON object".into()));
        }
        let mut row = Row::new();
        let mut parts = items(object);
        while let (Some(name), Some(value)) = (parts.next(), parts.next()) {
            let name = string(name)?;
            match columns.find(&name) {
                Some(column) => row.push((column, text_for(columns.kind(column), value)?)),
                None if self.strict => {
                    return Err(Malformed::Text(format!("the target has no column for field \"{name}\"")));
                }
                None => {}
            }
        }
        if row.is_empty() {
            return Err(Malformed::Text("the target has no column for any field of the message".into()));
        }
        row.sort_by_key(|(column, _)| *column);
        match row.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            Some(pair) => Err(Malformed::Text(format!("two fields are for column \"{}\"", columns.name(pair[0].0)))),
            None => Ok(row),
        }
    }
}

/// Where a value ends that begins at `start`. One that is neither object nor text ends with its line at the latest.
fn value_end(text: &[u8], start: usize) -> Option<usize> {
    let (mut depth, mut at) = (0_usize, start);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at)? - 1,
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth > 1 => depth -= 1,
            b'}' | b']' if depth == 1 => return Some(at + 1),
            b',' | b'\n' | b'\r' | b'}' | b']' if depth == 0 => return Some(at.max(start + 1)),
            _ => {}
        }
        at += 1;
    }
    None
}

/// Where a string ends whose quote is at `start`.
fn string_end(text: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    loop {
        at += memchr::memchr2(b'"', b'\\', text.get(at..)?)?;
        if text[at] == b'"' {
            return Some(at + 1);
        }
        at += 2;
    }
}

/// The values in an array, or names and values of an object in turn, as they are written. The text must be valid.
fn items(text: &str) -> impl Iterator<Item = &str> {
    let bytes = text.as_bytes();
    let mut from = 1;
    std::iter::from_fn(move || {
        let separates = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b',' | b':');
        let start = from + bytes.get(from..)?.iter().position(|byte| !separates(byte))?;
        from = match bytes[start] {
            b'}' | b']' => return None,
            b'"' => string_end(bytes, start)?,
            b'{' | b'[' => value_end(bytes, start)?,
            _ => {
                let ends = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b',' | b'}' | b']');
                start + bytes[start..].iter().position(ends)?
            }
        };
        Some(&text[start..from])
    })
}

/// What a string says.
fn string(written: &str) -> Result<Cow<'_, str>, Malformed> {
    if !written.contains('\\') {
        return Ok(Cow::Borrowed(written.trim_matches('"')));
    }
    serde_json::from_str(written).map(Cow::Owned).map_err(|error| Malformed::Text(format!("invalid JSON: {error}")))
}

/// The text from which a column's type makes its value.
fn text_for(kind: Kind, written: &str) -> Result<Option<String>, Malformed> {
    Ok(match (kind, written.as_bytes().first()) {
        _ if written == "null" => None,
        (Kind::Json, _) => Some(written.into()),
        (Kind::Array, Some(b'[')) => Some(array(written, 1)?),
        (_, Some(b'"')) => Some(string(written)?.into_owned()),
        _ => Some(written.into()),
    })
}

/// An array as PostgreSQL writes it. `dimension` is its nesting level, counted from 1.
fn array(written: &str, dimension: usize) -> Result<String, Malformed> {
    if dimension > MAX_DIMENSIONS {
        return Err(Malformed::Text(format!(
            "number of array dimensions exceeds the maximum allowed ({MAX_DIMENSIONS})"
        )));
    }
    let mut elements = Vec::new();
    for item in items(written) {
        elements.push(match item.as_bytes().first() {
            Some(b'[') => array(item, dimension + 1)?,
            _ if item == "null" => "NULL".into(),
            Some(b'"') => quoted(&string(item)?),
            _ => quoted(item),
        });
    }
    Ok(format!("{{{}}}", elements.join(",")))
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod unit {
    use super::*;

    fn columns() -> Columns {
        Columns::of(&[
            ("id", Kind::Plain),
            ("customer_name", Kind::Plain),
            ("tags", Kind::Array),
            ("extra", Kind::Json),
        ])
    }

    fn split(text: &str, at_end: bool) -> (Json, Vec<&str>) {
        let json = Json::of_file(&Options::default(), text.as_bytes());
        let mut from = 0;
        let parts =
            json.ends(text.as_bytes(), at_end).into_iter().map(|end| &text[std::mem::replace(&mut from, end)..end]);
        (json, parts.collect())
    }

    #[test]
    fn every_layout_has_the_same_rows() {
        let expected = vec![vec![(0, Some("1".into()))], vec![(0, Some("2.50".into())), (1, Some("a\"b".into()))]];
        for text in [
            "{\"id\": 1}\n{\"id\": 2.50, \"customerName\": \"a\\\"b\"}\n",
            "\r\n{\"ID\":1}\r\n\r\n{\"id\":2.50,\"Customer Name\":\"a\\\"b\"}",
            "[{\"id\": 1}, {\"id\": 2.50, \"customer_name\": \"a\\\"b\"}]",
            "[\n  {\n    \"id\": 1\n  },\n  {\n    \"id\": 2.50,\n    \"customer_name\": \"a\\\"b\"\n  }\n]\n",
            "{\n  \"id\": 1\n}\n{\n  \"id\": 2.50,\n  \"customer_name\": \"a\\\"b\"\n}\n",
        ] {
            let (json, parts) = split(text, true);
            let rows: Result<Vec<_>, _> = parts.iter().map(|part| json.rows(part, &columns())).collect();
            assert_eq!(rows.map(|rows| rows.concat()), Ok(expected.clone()), "{text}");
        }
    }

    #[test]
    fn what_is_not_complete_waits() {
        assert_eq!(split("{\"id\": 1}\n{\"id\": 2}", false).1, ["{\"id\": 1}\n"]);
        assert_eq!(split("{\"id\": 1}\n{\"id\": 2}", true).1.len(), 2);
        assert_eq!(split("[{\"id\": 1}, {\"id\": ", false).1, ["[{\"id\": 1}"]);
    }

    #[test]
    fn values_are_texts_for_their_types() {
        let json = Json::of_messages(&Options::default());
        let text = r#"{"id": 12345678901234567890.123, "tags": ["a", "b\"c", null, [1]], "extra": {"x": "[}"}, "other": 1, "customer_name": null}"#;
        let row = vec![
            (0, Some("12345678901234567890.123".into())),
            (1, None),
            (2, Some(r#"{"a","b\"c",NULL,{"1"}}"#.into())),
            (3, Some(r#"{"x": "[}"}"#.into())),
        ];
        assert_eq!(json.rows(text, &columns()), Ok(vec![row]));
    }

    #[test]
    fn what_is_no_row_is_an_error() {
        let json = Json::of_messages(&Options::default());
        for text in [
            "",
            "1",
            "{",
            "{\"id\": 1,}",
            "{}",
            "{\"x\": 1}",
            "[1]",
            "{\"id\": 1, \"ID\": 2}",
            "{\"id\": 1} {\"id\": 2}",
        ] {
            assert!(json.rows(text, &columns()).is_err(), "{text}");
        }
        assert_eq!(json.rows("[]", &columns()), Ok(vec![]));
    }
}
