//! String functions that count characters, in UTF-8 and single-byte encodings.

use super::{Arguments, Kernel, kernel};
use crate::execution::expression::native::utf8_or_single_byte;
use crate::pg::pg_sys;
use orochi_kernels::batch::{Values, unpadded};

pub fn of_function(function: u32) -> Option<Kernel> {
    let compute: fn(&Arguments<'_>, bool) -> Option<Values> = match function {
        pg_sys::F_OCTET_LENGTH_TEXT => return kernel(|arguments| length(arguments, false)),
        pg_sys::F_TEXT_BPCHAR => {
            return kernel(|arguments| {
                let texts = arguments.strings(0)?;
                arguments.map_strings(|row, output| output.push(unpadded(texts.get(row))))
            });
        }
        pg_sys::F_TEXTLEN | pg_sys::F_LENGTH_TEXT | pg_sys::F_CHAR_LENGTH_TEXT | pg_sys::F_CHARACTER_LENGTH_TEXT => {
            length
        }
        pg_sys::F_SUBSTRING_TEXT_INT4
        | pg_sys::F_SUBSTRING_TEXT_INT4_INT4
        | pg_sys::F_SUBSTR_TEXT_INT4
        | pg_sys::F_SUBSTR_TEXT_INT4_INT4 => substring,
        pg_sys::F_LEFT => |arguments, is_utf8| side(arguments, is_utf8, true),
        pg_sys::F_RIGHT => |arguments, is_utf8| side(arguments, is_utf8, false),
        pg_sys::F_LPAD_TEXT_INT4_TEXT => |arguments, is_utf8| pad(arguments, is_utf8, true),
        pg_sys::F_RPAD_TEXT_INT4_TEXT => |arguments, is_utf8| pad(arguments, is_utf8, false),
        _ => return None,
    };
    let is_utf8 = utf8_or_single_byte()?;
    kernel(move |arguments| compute(arguments, is_utf8))
}

#[inline(always)]
pub fn character_count(is_utf8: bool, text: &[u8]) -> i64 {
    (if is_utf8 && !is_ascii(text) { text.iter().filter(|byte| **byte & 0xc0 != 0x80).count() } else { text.len() })
        as i64
}

/// Unlike the standard library, it has no loop over the last bytes, whose number is unpredictable.
#[inline(always)]
fn is_ascii(text: &[u8]) -> bool {
    const HIGH_BITS: u128 = u128::from_ne_bytes([0x80; 16]);
    let Some(last) = text.last_chunk() else { return text.is_ascii() };
    let blocks = text.as_chunks().0.iter().map(|block| u128::from_ne_bytes(*block));
    blocks.fold(u128::from_ne_bytes(*last), |bits, block| bits | block) & HIGH_BITS == 0
}

#[inline(always)]
fn offset(is_utf8: bool, text: &[u8], characters: usize) -> usize {
    if is_utf8 { place(text, characters) } else { characters.min(text.len()) }
}

fn length(arguments: &Arguments<'_>, is_utf8: bool) -> Option<Values> {
    let texts = arguments.strings(0)?;
    arguments.map_words(|row| Some(character_count(is_utf8, texts.get(row))))
}

fn substring(arguments: &Arguments<'_>, is_utf8: bool) -> Option<Values> {
    let (texts, first, count) = (arguments.strings(0)?, arguments.words(1)?, arguments.words(2));
    arguments.map_strings(|row, output| {
        let (text, (start, end)) = (texts.get(row), span(first.get(row), count.map(|count| count.get(row)))?);
        output.push(text.get(offset(is_utf8, text, start)..offset(is_utf8, text, end))?)
    })
}

/// `left` and `right`. A negative count drops characters from the other end.
fn side(arguments: &Arguments<'_>, is_utf8: bool, is_left: bool) -> Option<Values> {
    let (texts, counts) = (arguments.strings(0)?, arguments.words(1)?);
    arguments.map_strings(|row, output| {
        let (text, count) = (texts.get(row), counts.get(row));
        let distance = i64::from((count as i32).checked_abs()?);
        let before =
            if is_left == (count >= 0) { distance } else { (character_count(is_utf8, text) - distance).max(0) };
        let (left, right) = text.split_at(offset(is_utf8, text, before as usize));
        output.push(if is_left { left } else { right })
    })
}

/// `lpad` and `rpad` to a constant width, with an ASCII fill.
fn pad(arguments: &Arguments<'_>, is_utf8: bool, is_left: bool) -> Option<Values> {
    let (texts, width) =
        (arguments.strings(0)?, arguments.constant_word(1).filter(|width| (0..=1024).contains(width))?);
    let fill = arguments.constant(2).filter(|fill| fill.is_ascii() && !fill.is_empty())?;
    let padding: Vec<u8> = fill.iter().copied().cycle().take(width as usize).collect();
    arguments.map_strings(|row, output| {
        let text = texts.get(row);
        let text = &text[..offset(is_utf8, text, width as usize)];
        let padding = padding.get(..(width - character_count(is_utf8, text)) as usize)?;
        output.push(if is_left { padding } else { text })?;
        output.push(if is_left { text } else { padding })
    })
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

/// The byte offset of a UTF-8 character, or the end of a shorter string.
fn place(text: &[u8], number: usize) -> usize {
    if number >= text.len() {
        return text.len();
    }
    // Most strings are ASCII.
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
