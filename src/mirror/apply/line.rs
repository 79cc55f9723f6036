//! Rows and keys as lines of COPY's text format, without the line ending. Pure.

use crate::mirror::source::pgoutput::Field;
use std::borrow::Cow;

const NULL: &str = "\\N";
/// Stands for [`Field::Unchanged`] until the value is known. No value is escaped like this.
pub const UNCHANGED: &str = "\\U";

pub fn encode<'a>(fields: impl Iterator<Item = Field<'a>> + Clone) -> String {
    let length = |field| if let Field::Text(text) = field { text.len() + 1 } else { 3 };
    let mut line = String::with_capacity(fields.clone().map(length).sum());
    for field in fields {
        match field {
            Field::Null => line.push_str(NULL),
            Field::Unchanged => line.push_str(UNCHANGED),
            Field::Text(text) => escape(text, &mut line),
        }
        line.push('\t');
    }
    line.pop();
    line
}

fn escape(mut text: &str, line: &mut String) {
    while let Some(index) = text.bytes().position(|byte| matches!(byte, b'\\' | b'\t' | b'\n' | b'\r')) {
        line.push_str(&text[..index]);
        line.push_str(match text.as_bytes()[index] {
            b'\t' => "\\t",
            b'\n' => "\\n",
            b'\r' => "\\r",
            _ => "\\\\",
        });
        text = &text[index + 1..];
    }
    line.push_str(text);
}

/// Still escaped.
pub fn fields(line: &str) -> impl Iterator<Item = &str> {
    line.split('\t')
}

/// `None` for NULL.
pub fn decode(field: &str) -> Option<Cow<'_, str>> {
    if !field.contains('\\') {
        return Some(field.into());
    }
    let mut characters = field.chars();
    let next = || match characters.next()? {
        '\\' => characters.next().map(|escaped| match escaped {
            't' => '\t',
            'n' => '\n',
            'r' => '\r',
            other => other,
        }),
        plain => Some(plain),
    };
    (field != NULL).then(|| std::iter::from_fn(next).collect())
}

pub fn has_unchanged(line: &str) -> bool {
    line.contains('\\') && fields(line).any(|field| field == UNCHANGED)
}

/// Takes the unchanged fields from the row's previous version.
pub fn complete(line: &str, previous: &str) -> String {
    Vec::from_iter(fields(line).zip(fields(previous)).map(|(new, old)| if new == UNCHANGED { old } else { new }))
        .join("\t")
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn values_never_look_like_markers() {
        let values = ["", "\\N", "\\U", "\\.", "a\tb\r\nä\\"];
        let line = encode(values.into_iter().map(Field::Text));
        assert!(!has_unchanged(&line));
        assert_eq!(Vec::from_iter(fields(&line).filter_map(decode)), values);
    }
}
