//! Regular expressions with a constant pattern: `~`, `~*`, their negations, `substring` and the scalar `regexp_` functions.

mod pattern;

use super::arguments::Output;
use super::case_folding::folds_like_ascii;
use super::strings::bytewise_search;
use super::{Arguments, Kernel, kernel};
use crate::pg::catalog::BuiltinType;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::types::varlena;
use orochi_kernels::batch::Values;
use regex_automata::Input;
use regex_automata::meta::{Cache, Regex};
use regex_automata::util::captures::Captures;

/// A search cannot be interrupted, so PostgreSQL handles longer strings.
const MAX_TEXT: usize = 16 << 10;
const MAX_REPLACEMENT: usize = 256;
/// For the compiled pattern, and for each of its caches.
const MAX_MEMORY: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq)]
enum Function {
    /// With the result for a string that matches.
    Test(bool),
    /// The first group, or else the whole match.
    Substring,
    WholeMatch,
    /// An array of all groups, or else of the whole match.
    Groups,
    Count,
    Position,
    Replace,
}

struct Compiled {
    regex: Regex,
    cache: Cache,
    requires_ascii: bool,
    has_same_positions: bool,
}

struct RegexCall {
    ignores_case: bool,
    function: Function,
    collation: Oid,
    /// The latest pattern and whether it ignores case, compiled if it is supported.
    latest: Option<(Vec<u8>, bool, Option<Box<Compiled>>)>,
}

pub fn of_function(function: u32, collation: Oid) -> Option<Kernel> {
    let (function, ignores_case) = match function {
        pg_sys::F_TEXTREGEXEQ
        | pg_sys::F_BPCHARREGEXEQ
        | pg_sys::F_REGEXP_LIKE_TEXT_TEXT
        | pg_sys::F_REGEXP_LIKE_TEXT_TEXT_TEXT => (Function::Test(true), false),
        pg_sys::F_TEXTREGEXNE | pg_sys::F_BPCHARREGEXNE => (Function::Test(false), false),
        pg_sys::F_TEXTICREGEXEQ | pg_sys::F_BPCHARICREGEXEQ => (Function::Test(true), true),
        pg_sys::F_TEXTICREGEXNE | pg_sys::F_BPCHARICREGEXNE => (Function::Test(false), true),
        pg_sys::F_SUBSTRING_TEXT_TEXT => (Function::Substring, false),
        pg_sys::F_REGEXP_SUBSTR_TEXT_TEXT => (Function::WholeMatch, false),
        pg_sys::F_REGEXP_MATCH_TEXT_TEXT | pg_sys::F_REGEXP_MATCH_TEXT_TEXT_TEXT => (Function::Groups, false),
        pg_sys::F_REGEXP_COUNT_TEXT_TEXT => (Function::Count, false),
        pg_sys::F_REGEXP_INSTR_TEXT_TEXT => (Function::Position, false),
        pg_sys::F_REGEXP_REPLACE_TEXT_TEXT_TEXT | pg_sys::F_REGEXP_REPLACE_TEXT_TEXT_TEXT_TEXT => {
            (Function::Replace, false)
        }
        _ => return None,
    };
    bytewise_search(collation).filter(|is_utf8| *is_utf8)?;
    let mut call = RegexCall { ignores_case, function, collation, latest: None };
    kernel(move |arguments| call.evaluate(arguments))
}

impl Compiled {
    /// Searches from an offset. `None` if there is a match, and PostgreSQL might choose another.
    fn find(&mut self, text: &[u8], start: usize, captures: &mut Captures) -> Option<bool> {
        let input = Input::new(text).range(start..);
        if !self.has_same_positions {
            return (!self.is_match(input)).then_some(false);
        }
        self.regex.search_captures_with(&mut self.cache, &input, captures);
        Some(captures.is_match())
    }

    #[inline]
    fn is_match(&mut self, input: Input<'_>) -> bool {
        self.regex.search_half_with(&mut self.cache, &input.earliest(true)).is_some()
    }

    /// Passes the first match, or all, to `visit` with the text since the previous one. Returns the rest of the text.
    fn for_each_match<'a>(
        &mut self,
        text: &'a [u8],
        is_global: bool,
        captures: &mut Captures,
        mut visit: impl FnMut(&[u8], &Captures) -> Option<()>,
    ) -> Option<&'a [u8]> {
        let mut start = 0;
        while self.find(text, start, captures)? {
            // PostgreSQL has its own rules for continuing after an empty match.
            let found = captures.get_match().filter(|found| !is_global || !found.is_empty())?;
            visit(&text[start..found.start()], captures)?;
            start = found.end();
            if !is_global {
                break;
            }
            crate::pg::check_for_interrupts();
        }
        Some(&text[start..])
    }
}

impl RegexCall {
    fn evaluate(&mut self, arguments: &Arguments<'_>) -> Option<Values> {
        let (texts, function) = (arguments.strings(0)?, self.function);
        let required = if function == Function::Replace { 3 } else { 2 };
        let flags = if arguments.columns.len() > required { arguments.constant(required)? } else { &[] };
        if !flags.iter().all(|flag| *flag == b'i' || (*flag == b'g' && function == Function::Replace)) {
            return None;
        }
        let compiled = match arguments.constant(1)? {
            [b'(', b'?', b'i', b')', source @ ..] => self.compile(source, true)?,
            source => self.compile(source, self.ignores_case || flags.contains(&b'i'))?,
        };
        let (requires_ascii, groups, captures) =
            (compiled.requires_ascii, compiled.regex.captures_len(), &mut compiled.regex.create_captures());
        let text = |row| {
            crate::pg::check_for_interrupts();
            Some(texts.get(row)).filter(|text| text.len() <= MAX_TEXT && (!requires_ascii || text.is_ascii()))
        };
        match function {
            Function::Test(wanted) => {
                arguments.map_truth(|row| Some(compiled.is_match(Input::new(text(row)?)) == wanted))
            }
            Function::Count | Function::Position => arguments.map_words(|row| {
                let mut result = 0;
                compiled.for_each_match(text(row)?, function == Function::Count, captures, |before, _| {
                    result +=
                        1 + if function == Function::Count { 0 } else { str::from_utf8(before).ok()?.chars().count() };
                    Some(())
                })?;
                Some(result as i64)
            }),
            Function::Replace => {
                let parts = parse_replacement(arguments.constant(2)?, groups)?;
                arguments.map_strings(|row, output| {
                    let text = text(row)?;
                    let rest = compiled.for_each_match(text, flags.contains(&b'g'), captures, |before, captures| {
                        output.push(before)?;
                        parts.iter().try_for_each(|part| match part {
                            Part::Byte(byte) => output.push(&[*byte]),
                            Part::Group(number) => output.push(&text[captures.get_group(*number)?.range()]),
                        })
                    })?;
                    output.push(rest)
                })
            }
            Function::Substring | Function::WholeMatch | Function::Groups => arguments.map_strings(|row, output| {
                let text = text(row)?;
                if !compiled.find(text, 0, captures)? {
                    return arguments.null(row);
                }
                let group = |number| captures.get_group(number).map(|span| &text[span.range()]);
                let first = usize::from(groups > 1 && function != Function::WholeMatch);
                if function == Function::Groups {
                    write_array((first..groups).map(group), output)
                } else {
                    output.push(group(first)?)
                }
            }),
        }
    }

    fn compile(&mut self, source: &[u8], ignores_case: bool) -> Option<&mut Compiled> {
        self.latest.take_if(|latest| (&latest.0[..], latest.1) != (source, ignores_case));
        let compile = || {
            let pattern::Pattern { hir, requires_ascii, has_same_positions } =
                pattern::parse(source, ignores_case, &|name| class_members(name, self.collation))
                    .filter(|_| !ignores_case || folds_like_ascii(self.collation))?;
            let config = Regex::config()
                .nfa_size_limit(Some(MAX_MEMORY))
                .onepass_size_limit(Some(MAX_MEMORY))
                .hybrid_cache_capacity(MAX_MEMORY);
            let regex = Regex::builder().configure(config).build_from_hir(&hir).ok()?;
            Some(Box::new(Compiled { cache: regex.create_cache(), regex, requires_ascii, has_same_positions }))
        };
        self.latest.get_or_insert_with(|| (source.to_vec(), ignores_case, compile())).2.as_deref_mut()
    }
}

/// Asks PostgreSQL for the ASCII characters of a POSIX class under a collation.
fn class_members(name: &str, collation: Oid) -> Vec<u8> {
    let (ascii, others) = (Vec::from_iter(1..128u8), format!("[^[:{name}:]]+"));
    let [text, pattern, replacement, flags] =
        [&ascii[..], others.as_bytes(), b"", b"g"].map(|content| varlena::value(&[content]));
    let function = pg_sys::F_REGEXP_REPLACE_TEXT_TEXT_TEXT_TEXT.into();
    // SAFETY: the function takes four texts and returns one, which is copied at once.
    unsafe { varlena::bytes(pg_sys::OidFunctionCall4Coll(function, collation, text, pattern, replacement, flags)) }
        .to_vec()
}

/// Writes the content of a `text[]` value. `None` if an element is missing.
fn write_array<'a>(mut elements: impl ExactSizeIterator<Item = Option<&'a [u8]>>, output: &mut Output) -> Option<()> {
    // One dimension, no null bitmap, the element type, the length and the lower bound.
    output.push(bytemuck::bytes_of(&[1, 0, BuiltinType::Text.oid().to_u32(), elements.len() as u32, 1]))?;
    elements.try_for_each(|element| {
        let element = element?;
        output.push(&((element.len() as u32 + 4) << 2).to_le_bytes())?;
        output.push(element)?;
        output.push(&[0; 3][..element.len().wrapping_neg() % 4])
    })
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
