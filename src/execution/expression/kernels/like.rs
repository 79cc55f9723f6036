//! LIKE and ILIKE as a substring search for the literals between `%` wildcards.

use super::case_folding::{fold, folds_like_ascii};
use super::strings::bytewise_search;
use super::{Arguments, Kernel, kernel};
use crate::pg::check_for_interrupts;
use crate::pg::pg_sys::{self, Oid};
use memchr::memmem::Finder;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Bytes, Values, same_bytes};

pub fn of_function(function: u32, collation: Oid) -> Option<Kernel> {
    let (wanted, ignores_case) = match function {
        pg_sys::F_TEXTLIKE | pg_sys::F_LIKE_TEXT_TEXT | pg_sys::F_BPCHARLIKE => (true, false),
        pg_sys::F_TEXTNLIKE | pg_sys::F_NOTLIKE_TEXT_TEXT | pg_sys::F_BPCHARNLIKE => (false, false),
        pg_sys::F_TEXTICLIKE | pg_sys::F_BPCHARICLIKE => (true, true),
        pg_sys::F_TEXTICNLIKE | pg_sys::F_BPCHARICNLIKE => (false, true),
        _ => return None,
    };
    let is_utf8 = bytewise_search(collation).filter(|_| !ignores_case || folds_like_ascii(collation))?;
    kernel(move |arguments| {
        let pattern = arguments.constant(1).filter(|pattern| !ignores_case || pattern.is_ascii())?;
        let matching = if ignores_case {
            let Values::Bytes(texts) = fold(arguments, <[u8]>::make_ascii_lowercase)? else { return None };
            matching_rows(arguments, &texts, &pattern.to_ascii_lowercase(), false)?
        } else {
            // A constant string with a constant pattern is evaluated as row 0.
            matching_rows(arguments, arguments.columns[0].bytes()?, pattern, is_utf8)?
        };
        Some(Values::Truth(if wanted { matching } else { arguments.rows.and_not(&matching) }))
    })
}

fn matching_rows(arguments: &Arguments<'_>, texts: &Bytes, source: &[u8], is_utf8: bool) -> Option<Selection> {
    // With `%` for each `_`, the pattern matches a superset.
    let (mut tokens, mut relaxed, mut bytes) = (Vec::new(), Vec::new(), source.iter());
    while let Some(byte) = bytes.next() {
        let token = match byte {
            b'%' => Token::AnyString,
            b'_' => Token::AnyCharacter,
            b'\\' => Token::Byte(*bytes.next()?),
            _ => Token::Byte(*byte),
        };
        relaxed.extend(if let Token::Byte(byte) = token { [b'\\', byte] } else { *b"%%" });
        tokens.push(token);
    }
    let (pattern, contents) = (Pattern::parse(&relaxed)?, texts.contents());
    let literal = pattern.longest_inner_literal().filter(|_| texts.codes.is_none());
    let candidates = literal.map_or(*arguments.rows, |literal| contents.may_contain(arguments.rows, literal));
    let matching = candidates.filter(|row| {
        check_for_interrupts();
        pattern.matches(contents.get(texts.entry(row)))
    });
    if !tokens.contains(&Token::AnyCharacter) {
        return Some(matching);
    }
    Some(matching.filter(|row| matches_tokens(&tokens, contents.get(texts.entry(row)), is_utf8)))
}

#[derive(Clone, Copy, PartialEq)]
enum Token {
    Byte(u8),
    AnyCharacter,
    AnyString,
}

/// After a mismatch, only the latest `%` needs to take another character.
fn matches_tokens(tokens: &[Token], text: &[u8], is_utf8: bool) -> bool {
    let width = |byte: u8| if is_utf8 { byte.leading_ones().max(1) as usize } else { 1 };
    let (mut token, mut offset, mut retry) = (0, 0, None);
    loop {
        match (tokens.get(token), text.get(offset)) {
            (Some(Token::AnyString), _) if token + 1 == tokens.len() => return true,
            (Some(Token::AnyString), _) => retry = Some((token, offset)),
            (next, None) => return next.is_none(),
            (Some(Token::AnyCharacter), Some(byte)) => offset += width(*byte),
            (Some(Token::Byte(wanted)), Some(byte)) if wanted == byte => offset += 1,
            _ => {
                let Some((wildcard, start)) = retry else { return false };
                check_for_interrupts();
                (token, offset) = (wildcard, start + width(text[start]));
                retry = Some((token, offset));
            }
        }
        token += 1;
    }
}

/// A pattern without underscores.
#[derive(Debug)]
pub enum Pattern {
    /// Without per cent signs.
    Whole(Vec<u8>),
    /// A prefix, a suffix, and the substrings between them.
    Parts { start: Vec<u8>, end: Vec<u8>, middle: Vec<Finder<'static>> },
}

impl Pattern {
    /// `None` if the pattern has an underscore or a trailing backslash. The encoding must be self-synchronizing, like UTF-8.
    pub fn parse(pattern: &[u8]) -> Option<Self> {
        let mut parts = vec![Vec::new()];
        let mut bytes = pattern.iter();
        while let Some(byte) = bytes.next() {
            let plain = match byte {
                b'_' => return None,
                b'%' => {
                    parts.push(Vec::new());
                    continue;
                }
                b'\\' => bytes.next()?,
                other => other,
            };
            parts.last_mut()?.push(*plain);
        }
        let end = parts.pop()?;
        if parts.is_empty() {
            return Some(Self::Whole(end));
        }
        let start = parts.remove(0);
        let middle = parts.iter().filter(|part| !part.is_empty()).map(|part| Finder::new(part).into_owned()).collect();
        Some(Self::Parts { start, end, middle })
    }

    /// The longest literal of a pattern that starts and ends with `%`. For others, the prefix or suffix is the cheaper test.
    pub fn longest_inner_literal(&self) -> Option<&Finder<'static>> {
        let Self::Parts { start, end, middle } = self else { return None };
        middle.iter().max_by_key(|part| part.needle().len()).filter(|_| start.is_empty() && end.is_empty())
    }

    /// Whether a text is like the pattern.
    #[inline]
    pub fn matches(&self, text: &[u8]) -> bool {
        let (start, end, middle) = match self {
            Self::Whole(whole) => return same_bytes(text, whole),
            Self::Parts { start, end, middle } => (start, end, middle),
        };
        let Some(middle_len) = text.len().checked_sub(start.len() + end.len()) else { return false };
        let (head, rest) = text.split_at(start.len());
        let (mut rest, tail) = rest.split_at(middle_len);
        if !same_bytes(head, start) || !same_bytes(tail, end) {
            return false;
        }
        for part in middle {
            match part.find(rest) {
                Some(place) => rest = rest.get(place + part.needle().len()..).unwrap_or_default(),
                None => return false,
            }
        }
        true
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use proptest::prelude::*;

    /// By the definition, character by character.
    fn like(text: &[u8], pattern: &[u8]) -> bool {
        match pattern {
            [] => text.is_empty(),
            [b'%', rest @ ..] => (0..=text.len()).any(|skipped| like(&text[skipped..], rest)),
            [b'\\', plain, rest @ ..] | [plain, rest @ ..] => {
                text.split_first().is_some_and(|(first, text)| first == plain && like(text, rest))
            }
        }
    }

    proptest! {
        #[test]
        fn patterns_match_as_defined(text in "[ab%\\\\é]{0,12}", pattern in "(a|b|%|é|\\\\%|\\\\\\\\){0,7}") {
            let found = Pattern::parse(pattern.as_bytes()).expect("no underscore").matches(text.as_bytes());
            prop_assert_eq!(found, like(text.as_bytes(), pattern.as_bytes()));
        }
    }

    #[test]
    fn parts_do_not_overlap() {
        let matches =
            |pattern: &str, text: &str| Pattern::parse(pattern.as_bytes()).map(|p| p.matches(text.as_bytes()));
        assert_eq!([matches("ab%ba", "aba"), matches("ab%ba", "abba")], [Some(false), Some(true)]);
        assert_eq!([matches("%aa%aa%", "aaa"), matches("%aa%aa%", "xaaaa")], [Some(false), Some(true)]);
        assert_eq!([matches("", ""), matches("%", ""), matches("", "a")], [Some(true), Some(true), Some(false)]);
    }

    #[test]
    fn the_rest_is_left_to_others() {
        assert!(["a_b", "a\\", "%\\"].iter().all(|pattern| Pattern::parse(pattern.as_bytes()).is_none()));
        assert!(Pattern::parse(b"a\\_b").is_some_and(|pattern| pattern.matches(b"a_b") && !pattern.matches(b"axb")));
    }
}
