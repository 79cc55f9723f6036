//! Substrings by character position, and trimming of trailing spaces.

use super::datums::Gatherer;
use orochi_encoding::{Physical, Selection};
use orochi_kernels::batch::{Bytes, Column, Kind, unpadded};

/// What a result is held as: a text.
pub const TEXT: Kind = Kind::Bytes(Physical::Varlena { align: 4 });

/// The characters of texts from one on, which is counted from 1, as many as are wanted or all: the standard's SUBSTRING. `characters` says that they are UTF-8's, and not bytes.
/// `None` if PostgreSQL has an error to raise.
pub fn substrings(
    characters: bool,
    texts: &Column,
    first: &Column,
    count: Option<&Column>,
    rows: &Selection,
    len: usize,
) -> Option<Column> {
    let (bytes, first) = (texts.bytes()?, first.words()?);
    let count = match count {
        Some(count) => Some(count.words()?),
        None => None,
    };
    each(bytes, texts, rows, len, |row, text| {
        let (start, end) = span(first.get(row), count.map(|count| count.get(row)))?;
        let range = if characters { place(text, start)..place(text, end) } else { start..end.min(text.len()) };
        Some(text.get(range).unwrap_or_default())
    })
}

/// Texts of a `char(n)` without the blanks that fill them up.
pub fn unfilled(texts: &Column, rows: &Selection, len: usize) -> Option<Column> {
    each(texts.bytes()?, texts, rows, len, |_, text| Some(unpadded(text)))
}

/// A part of the text of each row.
fn each<'a>(
    bytes: &'a Bytes,
    texts: &Column,
    rows: &Selection,
    len: usize,
    part: impl Fn(usize, &'a [u8]) -> Option<&'a [u8]>,
) -> Option<Column> {
    let contents = bytes.contents();
    let mut gatherer = Gatherer::new(TEXT);
    for row in 0..len {
        if rows.contains(row) {
            gatherer.push_text(part(row, contents.get(bytes.entry(texts.place(row))))?).ok()?;
        } else {
            gatherer.push_null();
        }
    }
    gatherer.finish().ok()
}

/// The characters that are wanted, counted from 0; `None` if less than none are.
fn span(first: i64, count: Option<i64>) -> Option<(usize, usize)> {
    let end = match count {
        Some(count) if count < 0 => return None,
        Some(count) => first.saturating_add(count),
        None => i64::MAX,
    };
    let place = |number: i64| usize::try_from(number.saturating_sub(1)).unwrap_or(0);
    Some((place(first), place(end)))
}

/// Where a character of UTF-8 begins; the end if there are not so many.
fn place(text: &[u8], number: usize) -> usize {
    if number >= text.len() {
        return text.len();
    }
    // Most texts are of characters that take a byte.
    if text.get(..number).is_some_and(<[u8]>::is_ascii) {
        return number;
    }
    let mut begins = text.iter().enumerate().filter(|(_, byte)| **byte & 0xc0 != 0x80);
    begins.nth(number).map_or(text.len(), |(at, _)| at)
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn characters_are_found_where_they_begin() {
        let text = "aäß€x".as_bytes();
        let places: Vec<usize> = (0..7).map(|number| place(text, number)).collect();
        assert_eq!(places, [0, 1, 3, 5, 8, 9, 9]);
        assert_eq!([place(b"abc", 3), place(b"abc", 4), place(b"", 1)], [3, 3, 0]);
    }

    #[test]
    fn what_lies_before_the_text_counts() {
        assert_eq!(span(1, Some(2)), Some((0, 2)));
        assert_eq!(span(-1, Some(3)), Some((0, 1)));
        assert_eq!(span(-5, Some(3)), Some((0, 0)));
        assert_eq!(span(2, None), Some((1, i64::MAX as usize - 1)));
        assert_eq!(span(2, Some(-1)), None);
        assert_eq!(span(i64::from(i32::MAX), Some(i64::from(i32::MAX))), Some((2_147_483_646, 4_294_967_293)));
    }
}
