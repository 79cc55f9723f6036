//! Finds the messages of a JSON file: lines, elements of top-level arrays, or objects that span lines.
//!
//! Framing has no state, so reading can resume at any checkpoint.

use super::{Frame, is_newline, line_end};
use serde::de::IgnoredAny;

/// A value is first parsed within this many bytes.
const FIRST_WINDOW: usize = 4 << 10;
/// In a value with more open levels, a line that starts an unindented object begins the next message.
const MAX_UNINDENTED_NESTING: usize = 256;

pub fn is_json_lines(head: &[u8]) -> bool {
    let head = head.trim_ascii_start();
    head.starts_with(b"{") && line_end(head, 0).is_some_and(|end| head[..end].trim_ascii_end().ends_with(b"}"))
}

/// Finds the next message. `at_end`: nothing will follow `text`.
pub(crate) fn frame(text: &[u8], mut from: usize, lines: bool, at_end: bool) -> Frame {
    // NUL bytes fill the start of a log that was truncated under its writer; 0x1e separates records in RFC 7464.
    let is_separator =
        |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b',' | b']' | 0 | 0x1e) || *byte == b'[' && !lines;
    while let Some(skipped) = text[from..].iter().position(|byte| !is_separator(byte)) {
        let start = from + skipped;
        let is_comment = text[start..].starts_with(b"//") || text[start..].starts_with(b"```");
        let end = if is_comment { line_end(text, start) } else { message_end(text, start, lines, at_end) };
        match end.or(at_end.then_some(text.len())) {
            None => return Frame::Incomplete(start),
            Some(end) if is_comment => from = end,
            Some(end) => return Frame::Message(start..end),
        }
    }
    Frame::Blank
}

fn message_end(text: &[u8], start: usize, lines: bool, at_end: bool) -> Option<usize> {
    if !matches!(text[start], b'{' | b'[') {
        return if lines { line_end(text, start) } else { damaged_end(text, start) };
    }
    let line = if lines { line_end(text, start) } else { None };
    if line.is_some_and(|end| matches!(text[start..end].trim_ascii_end(), [b'{', .., b'}'] | [b'[', .., b']'])) {
        return line;
    }
    let end = value_end(text, start, at_end)?;
    match line {
        // Text after the value may show that the line is damaged, so a line is never split.
        Some(line) => Some(end.max(line)),
        None if lines && !at_end => None,
        None => Some(end),
    }
}

/// The end of an object or array. Lines such as `{"a":` nest into each other without a syntax error, and parsing from each to the
/// end of the file would take quadratic time. So the window grows in steps, with a check of the nesting at each.
fn value_end(text: &[u8], start: usize, at_end: bool) -> Option<usize> {
    let (rest, mut length) = (&text[start..], FIRST_WINDOW);
    loop {
        let window = rest.get(..length).unwrap_or(rest);
        let mut values = serde_json::Deserializer::from_slice(window).into_iter::<IgnoredAny>();
        let Err(error) = values.next()? else { return Some(start + values.byte_offset()) };
        if !error.is_eof() && !ends_within_number(window, &error) {
            return damaged_end(text, start);
        } else if rest.len() < length {
            return if at_end { damaged_end(text, start) } else { None };
        }
        let mut skipper = ValueSkipper::default();
        skipper.feed(window);
        if skipper.depth > MAX_UNINDENTED_NESTING
            && let Some(end) = damaged_end(&text[..start + length], start)
        {
            return Some(end);
        }
        length *= 4;
    }
}

/// The parser reports input that ends after a sign, decimal point or exponent marker as an invalid number, not as incomplete.
fn ends_within_number(text: &[u8], error: &serde_json::Error) -> bool {
    let last_line = text.len() - memchr::memrchr(b'\n', text).map_or(0, |at| at + 1);
    matches!(text.last(), Some(b'-' | b'+' | b'.' | b'e' | b'E'))
        && error.column() == last_line
        && error.line() == memchr::memchr_iter(b'\n', text).count() + 1
}

/// The end of an invalid value: where its brackets balance, or before the next line that starts an object without being
/// indented deeper. Quotes are ignored, since one may be missing.
fn damaged_end(text: &[u8], start: usize) -> Option<usize> {
    let is_indent = |byte: &&u8| matches!(byte, b' ' | b'\t');
    let indent = text[..start].iter().rev().take_while(|byte| is_indent(byte) || **byte == b'[').count();
    let mut depth = 0_usize;
    for (at, byte) in text.iter().enumerate().skip(start) {
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.saturating_sub(1),
            b',' if depth == 0 && *text[at + 1..].trim_ascii_start().first()? == b'{' => return Some(at),
            byte if is_newline(*byte) => {
                let next = &text[at + 1..];
                if depth == 0 || *next.get(next.iter().take(indent).take_while(is_indent).count())? == b'{' {
                    return Some(at);
                }
            }
            _ => {}
        }
    }
    None
}

/// Finds the end of a value that is too large to buffer.
#[derive(Default)]
pub struct ValueSkipper {
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl ValueSkipper {
    /// Consumes the next part of the value, and returns the offset after its end if that is in this part.
    pub fn feed(&mut self, part: &[u8]) -> Option<usize> {
        let last = part.iter().position(|byte| {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' => self.escaped = true,
                b'"' => self.in_string = !self.in_string,
                b'\n' => self.in_string = false,
                b'{' | b'[' if !self.in_string => self.depth += 1,
                b'}' | b']' if !self.in_string => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            self.depth == 0
        });
        last.map(|last| last + 1)
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn a_value_is_incomplete_wherever_it_is_cut() {
        let tail = "\",\n\"b\": [\n{\"c\": [-1.5e+3, true, null, \"\\ud834\\udd1e\"]}]}";
        for padding in FIRST_WINDOW - tail.len() - 10..FIRST_WINDOW {
            let text = format!("{{\"a\": \"{}{tail}", "x".repeat(padding)).into_bytes();
            assert_eq!(value_end(&text, 0, false), Some(text.len()));
            assert!((padding..text.len()).all(|cut| value_end(&text[..cut], 0, false).is_none()));
        }
    }

    #[test]
    fn unclosed_lines_are_framed_without_the_rest_of_the_file() {
        assert_eq!(value_end("{\"a\":\n".repeat(FIRST_WINDOW).as_bytes(), 0, false), Some(5));
    }
}
