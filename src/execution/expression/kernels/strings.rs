//! Concatenation, searching, splitting and trimming of strings.

use super::substring::character_count;
use super::{Arguments, Kernel, kernel};
use crate::execution::expression::native::utf8_or_single_byte;
use crate::pg::catalog::BuiltinType;
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::pg_sys::{self, Oid};
use memchr::memmem::Finder;
use orochi_kernels::batch::{Values, same_bytes};

/// If a search for bytes finds the same substrings as PostgreSQL under this collation: whether the encoding is UTF-8.
pub fn bytewise_search(collation: Oid) -> Option<bool> {
    utf8_or_single_byte().filter(|_| equal_by_bytes(collation, BuiltinType::Text.oid()))
}

pub fn of_function(function: u32, collation: Oid) -> Option<Kernel> {
    match function {
        pg_sys::F_TEXTCAT => kernel(|arguments| {
            let (left, right) = (arguments.strings(0)?, arguments.strings(1)?);
            arguments.map_strings(|row, output| output.push(left.get(row)).and_then(|()| output.push(right.get(row))))
        }),
        pg_sys::F_BTRIM_TEXT | pg_sys::F_BTRIM_TEXT_TEXT => trim(true, true),
        pg_sys::F_LTRIM_TEXT | pg_sys::F_LTRIM_TEXT_TEXT => trim(true, false),
        pg_sys::F_RTRIM_TEXT | pg_sys::F_RTRIM_TEXT_TEXT => trim(false, true),
        pg_sys::F_SPLIT_PART => bytewise_search(collation).and(kernel(split_part)),
        pg_sys::F_REPLACE => bytewise_search(collation).and(kernel(replace)),
        pg_sys::F_STARTS_WITH => bytewise_search(collation).and(kernel(|arguments| {
            let (texts, prefix) = (arguments.strings(0)?, arguments.constant(1)?);
            arguments.map_truth(|row| {
                Some(texts.get(row).get(..prefix.len()).is_some_and(|start| same_bytes(start, prefix)))
            })
        })),
        pg_sys::F_STRPOS | pg_sys::F_POSITION_TEXT_TEXT => {
            let is_utf8 = bytewise_search(collation)?;
            kernel(move |arguments| {
                let (texts, needle) = (arguments.strings(0)?, Needle::of(arguments)?);
                arguments.map_words(|row| {
                    Some(needle.split(texts.get(row)).map_or(0, |(before, _)| character_count(is_utf8, before) + 1))
                })
            })
        }
        _ => None,
    }
}

/// A constant, nonempty second argument to search for.
struct Needle<'a>(Finder<'a>);

impl<'a> Needle<'a> {
    fn of(arguments: &Arguments<'a>) -> Option<Self> {
        arguments.constant(1).filter(|needle| !needle.is_empty()).map(|needle| Self(Finder::new(needle)))
    }

    /// The text before and after the first occurrence.
    #[inline(always)]
    fn split<'t>(&self, text: &'t [u8]) -> Option<(&'t [u8], &'t [u8])> {
        let needle = self.0.needle();
        // The library has no SIMD search for short strings.
        let mut start = if text.len() > 64 { self.0.find(text)? } else { find_byte(text, needle[0])? };
        while needle.len() > 1 && !same_bytes(text.get(start..start + needle.len())?, needle) {
            start += 1 + find_byte(&text[start + 1..], needle[0])?;
        }
        Some((&text[..start], &text[start + needle.len()..]))
    }
}

/// Searches eight bytes at a time, without a call.
#[inline(always)]
fn find_byte(text: &[u8], byte: u8) -> Option<usize> {
    const ONES: u64 = u64::MAX / 255;
    let (words, rest) = text.as_chunks();
    for (index, word) in words.iter().enumerate() {
        let difference = u64::from_le_bytes(*word) ^ (ONES * u64::from(byte));
        let zeros = difference.wrapping_sub(ONES) & !difference & (ONES << 7);
        if zeros != 0 {
            return Some(index * 8 + zeros.trailing_zeros() as usize / 8);
        }
    }
    Some(words.len() * 8 + rest.iter().position(|other| *other == byte)?)
}

fn split_part(arguments: &Arguments<'_>) -> Option<Values> {
    let (texts, needle) = (arguments.strings(0)?, Needle::of(arguments)?);
    let number = arguments.constant_word(2).filter(|number| *number != 0)?;
    arguments.map_strings(|row, output| {
        let (text, next) = (texts.get(row), |text| Some(needle.split(text)?.1));
        let count = || std::iter::successors(Some(text), |rest| next(rest)).count() as i64;
        let skipped = if number > 0 { number - 1 } else { count() + number };
        match (0..skipped).try_fold(text, |rest, _| next(rest)) {
            Some(rest) if skipped >= 0 => output.push(needle.split(rest).map_or(rest, |(field, _)| field)),
            _ => Some(()),
        }
    })
}

fn replace(arguments: &Arguments<'_>) -> Option<Values> {
    let (texts, needle, replacement) = (arguments.strings(0)?, Needle::of(arguments)?, arguments.constant(2)?);
    arguments.map_strings(|row, output| {
        let mut rest = texts.get(row);
        while let Some((before, after)) = needle.split(rest) {
            output.push(before)?;
            output.push(replacement)?;
            rest = after;
        }
        output.push(rest)
    })
}

/// No server encoding has ASCII bytes inside its multibyte characters.
fn trim(leading: bool, trailing: bool) -> Option<Kernel> {
    kernel(move |arguments| {
        let set = if arguments.columns.len() > 1 { arguments.constant(1).filter(|set| set.is_ascii())? } else { b" " };
        let (texts, mut members) = (arguments.strings(0)?, [false; 256]);
        set.iter().for_each(|byte| members[usize::from(*byte)] = true);
        arguments.map_strings(|row, output| {
            let text = texts.get(row);
            let text = &text[text.iter().take_while(|byte| leading && members[usize::from(**byte)]).count()..];
            let excess = text.iter().rev().take_while(|byte| trailing && members[usize::from(**byte)]).count();
            output.push(&text[..text.len() - excess])
        })
    })
}

/// `concat` or `concat_ws` of text arguments.
pub fn concat(has_separator: bool) -> Option<Kernel> {
    kernel(move |arguments| {
        let separator = if has_separator { Some(arguments.constant(0)?) } else { None };
        let part = |index| Some((arguments.strings(index)?, arguments.columns[index].null_rows()));
        let parts = (usize::from(has_separator)..arguments.columns.len()).map(part).collect::<Option<Vec<_>>>()?;
        arguments.map_strings(|row, output| {
            for (index, (texts, _)) in parts.iter().filter(|(_, nulls)| !nulls.contains(row)).enumerate() {
                if let (Some(separator), 1..) = (separator, index) {
                    output.push(separator)?;
                }
                output.push(texts.get(row))?;
            }
            Some(())
        })
    })
}
