//! Regular expressions with a constant pattern: `~`, `!~`, `regexp_like`, `substring` and `regexp_replace` without flags.

mod pattern;

use super::datums::Gatherer;
use super::native::characters_are_known;
use super::substring::TEXT;
use crate::pg::catalog::collation::equal_by_bytes;
use crate::pg::check_for_interrupts;
use crate::pg::pg_sys::{self, Oid};
use orochi_encoding::Selection;
use orochi_kernels::batch::Column;
use regex_automata::Input;
use regex_automata::meta::{Cache, Regex};
use std::rc::Rc;

/// A search cannot be interrupted, so PostgreSQL handles longer strings.
const MAX_TEXT: usize = 16 << 10;
const MAX_REPLACEMENT: usize = 256;
/// For the compiled pattern, and for each of its caches.
const MAX_MEMORY: usize = 256 << 10;

#[derive(Clone, Copy)]
enum Function {
    /// With the result for a string that matches.
    Test(bool),
    Substring,
    Replace,
}

struct Compiled {
    regex: Regex,
    cache: Cache,
    requires_ascii: bool,
}

pub struct RegexCall {
    function: Function,
    /// The latest pattern, compiled if it is supported.
    latest: Option<(Vec<u8>, Option<Box<Compiled>>)>,
}

impl RegexCall {
    /// # Safety
    /// Must be called inside a transaction.
    pub unsafe fn new(function: Oid, collation: Oid) -> Option<Self> {
        let function = match function.to_u32() {
            pg_sys::F_TEXTREGEXEQ | pg_sys::F_BPCHARREGEXEQ | pg_sys::F_REGEXP_LIKE_TEXT_TEXT => Function::Test(true),
            pg_sys::F_TEXTREGEXNE | pg_sys::F_BPCHARREGEXNE => Function::Test(false),
            pg_sys::F_SUBSTRING_TEXT_TEXT => Function::Substring,
            pg_sys::F_REGEXP_REPLACE_TEXT_TEXT_TEXT => Function::Replace,
            _ => return None,
        };
        // SAFETY: a catalog lookup, inside the caller's transaction.
        let is_supported =
            characters_are_known() == Some(true) && unsafe { equal_by_bytes(collation, pg_sys::TEXTOID) };
        is_supported.then_some(Self { function, latest: None })
    }

    /// The results for rows without a null argument; `None` if PostgreSQL has to compute them.
    pub fn evaluate(&mut self, arguments: &[Rc<Column>], rows: &Selection, len: usize) -> Option<Column> {
        let constant = |index: usize| {
            let bytes = arguments.get(index).filter(|column| column.same)?.bytes()?;
            Some(bytes.content(bytes.entry(0)))
        };
        let (bytes, function) = (arguments.first().filter(|column| !column.same)?.bytes()?, self.function);
        let Compiled { regex, cache, requires_ascii } = self.compile(constant(1)?)?;
        let contents = bytes.contents();
        let text = |row| {
            check_for_interrupts();
            contents.get(bytes.entry(row))
        };
        if rows.iter().map(text).any(|text| text.len() > MAX_TEXT || (*requires_ascii && !text.is_ascii())) {
            return None;
        }
        let replacement = match function {
            Function::Test(wanted) => {
                let found = rows.filter(|row| {
                    regex.search_half_with(cache, &Input::new(text(row)).earliest(true)).is_some() == wanted
                });
                return Some(Column::truth(found, Selection::none()));
            }
            Function::Substring => None,
            Function::Replace => Some(parse_replacement(constant(2)?, regex.captures_len())?),
        };
        let (mut results, mut captures, mut buffer) = (Gatherer::new(TEXT), regex.create_captures(), Vec::new());
        for row in 0..len {
            if !rows.contains(row) {
                results.push_null();
                continue;
            }
            let text = text(row);
            regex.search_captures_with(cache, &Input::new(text), &mut captures);
            let group = |number| captures.get_group(number).map(|span| &text[span.range()]);
            match (captures.get_match(), &replacement) {
                (None, None) => results.push_null(),
                (None, Some(_)) => results.push_text(text).ok()?,
                (Some(_), None) => results.push_text(group(1).or(group(0))?).ok()?,
                (Some(found), Some(parts)) => {
                    buffer.clear();
                    buffer.extend_from_slice(&text[..found.start()]);
                    for part in parts {
                        match part {
                            Part::Byte(byte) => buffer.push(*byte),
                            Part::Group(number) => buffer.extend_from_slice(group(*number)?),
                        }
                    }
                    buffer.extend_from_slice(&text[found.end()..]);
                    results.push_text(&buffer).ok()?;
                }
            }
        }
        results.finish().ok()
    }

    fn compile(&mut self, source: &[u8]) -> Option<&mut Compiled> {
        self.latest.take_if(|(latest, _)| latest != source);
        let needs_positions = !matches!(self.function, Function::Test(_));
        let compile = || {
            let pattern = pattern::parse(source).filter(|pattern| pattern.has_same_positions || !needs_positions)?;
            let config = Regex::config()
                .nfa_size_limit(Some(MAX_MEMORY))
                .onepass_size_limit(Some(MAX_MEMORY))
                .hybrid_cache_capacity(MAX_MEMORY);
            let regex = Regex::builder().configure(config).build_from_hir(&pattern.hir).ok()?;
            Some(Box::new(Compiled { cache: regex.create_cache(), regex, requires_ascii: pattern.requires_ascii }))
        };
        self.latest.get_or_insert_with(|| (source.to_vec(), compile())).1.as_deref_mut()
    }
}

enum Part {
    Byte(u8),
    Group(usize),
}

fn parse_replacement(source: &[u8], groups: usize) -> Option<Vec<Part>> {
    let (mut bytes, mut parts) = (source.iter().copied(), Vec::new());
    while let Some(byte) = bytes.next() {
        parts.push(match byte {
            _ if source.len() > MAX_REPLACEMENT => return None,
            b'\\' => match bytes.next()? {
                b'\\' => Part::Byte(byte),
                b'&' => Part::Group(0),
                digit @ b'1'..=b'9' if usize::from(digit - b'0') < groups => Part::Group((digit - b'0').into()),
                _ => return None,
            },
            _ => Part::Byte(byte),
        });
    }
    Some(parts)
}
