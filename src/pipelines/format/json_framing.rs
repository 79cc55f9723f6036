//! Finds the messages of a JSON file: lines, elements of top-level arrays, or objects that span lines.
//!
//! Framing has no state, so reading can resume at any checkpoint.

use super::{Frame, is_newline, line_end};
use serde::de::IgnoredAny;

pub fn is_json_lines(head: &[u8]) -> bool {
    let head = head.trim_ascii_start();
    head.starts_with(b"{") && line_end(head, 0).is_some_and(|end| head[..end].trim_ascii_end().ends_with(b"}"))
}

/// Finds the next message. `at_end`: nothing will follow `text`.
pub(super) fn frame(text: &[u8], mut from: usize, lines: bool, at_end: bool) -> Frame {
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
    let mut values = serde_json::Deserializer::from_slice(&text[start..]).into_iter::<IgnoredAny>();
    let end = match values.next()? {
        Ok(_) => start + values.byte_offset(),
        Err(error) if error.is_eof() && !at_end => return None,
        Err(_) => damaged_end(text, start)?,
    };
    match line {
        // Text after the value may show that the line is damaged, so a line is never split.
        Some(line) => Some(end.max(line)),
        None if lines && !at_end => None,
        None => Some(end),
    }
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
