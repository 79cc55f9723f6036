//! Regular expressions with a constant pattern: `~`, `~*`, their negations, `regexp_like`, `substring` and `regexp_replace` without flags.

mod pattern;

use super::case_folding::folds_like_ascii;
use super::strings::bytewise_search;
use super::{Arguments, Kernel, kernel};
use crate::pg::pg_sys::{self, Oid};
use orochi_kernels::batch::Values;
use regex_automata::Input;
use regex_automata::meta::{Cache, Regex};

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

struct RegexCall {
    ignores_case: bool,
    function: Function,
    /// The latest pattern, compiled if it is supported.
    latest: Option<(Vec<u8>, Option<Box<Compiled>>)>,
}

pub fn of_function(function: u32, collation: Oid) -> Option<Kernel> {
    let (function, ignores_case) = match function {
        pg_sys::F_TEXTREGEXEQ | pg_sys::F_BPCHARREGEXEQ | pg_sys::F_REGEXP_LIKE_TEXT_TEXT => {
            (Function::Test(true), false)
        }
        pg_sys::F_TEXTREGEXNE | pg_sys::F_BPCHARREGEXNE => (Function::Test(false), false),
        pg_sys::F_TEXTICREGEXEQ | pg_sys::F_BPCHARICREGEXEQ => (Function::Test(true), true),
        pg_sys::F_TEXTICREGEXNE | pg_sys::F_BPCHARICREGEXNE => (Function::Test(false), true),
        pg_sys::F_SUBSTRING_TEXT_TEXT => (Function::Substring, false),
        pg_sys::F_REGEXP_REPLACE_TEXT_TEXT_TEXT => (Function::Replace, false),
        _ => return None,
    };
    bytewise_search(collation).filter(|is_utf8| *is_utf8 && (!ignores_case || folds_like_ascii(collation)))?;
    let mut call = RegexCall { ignores_case, function, latest: None };
    kernel(move |arguments| call.evaluate(arguments))
}

impl RegexCall {
    fn evaluate(&mut self, arguments: &Arguments<'_>) -> Option<Values> {
        let (texts, function) = (arguments.strings(0)?, self.function);
        let Compiled { regex, cache, requires_ascii } = self.compile(arguments.constant(1)?)?;
        let text = |row| {
            crate::pg::check_for_interrupts();
            Some(texts.get(row)).filter(|text| text.len() <= MAX_TEXT && (!*requires_ascii || text.is_ascii()))
        };
        let replacement = match function {
            Function::Test(wanted) => {
                return arguments.map_truth(|row| {
                    Some(regex.search_half_with(cache, &Input::new(text(row)?).earliest(true)).is_some() == wanted)
                });
            }
            Function::Substring => None,
            Function::Replace => Some(parse_replacement(arguments.constant(2)?, regex.captures_len())?),
        };
        let mut captures = regex.create_captures();
        arguments.map_strings(|row, output| {
            let text = text(row)?;
            regex.search_captures_with(cache, &Input::new(text), &mut captures);
            let group = |number| captures.get_group(number).map(|span| &text[span.range()]);
            match (captures.get_match(), &replacement) {
                (None, None) => arguments.null(row),
                (None, Some(_)) => output.push(text),
                (Some(_), None) => output.push(group(1).or(group(0))?),
                (Some(found), Some(parts)) => {
                    output.push(&text[..found.start()])?;
                    parts.iter().try_for_each(|part| match part {
                        Part::Byte(byte) => output.push(&[*byte]),
                        Part::Group(number) => output.push(group(*number)?),
                    })?;
                    output.push(&text[found.end()..])
                }
            }
        })
    }

    fn compile(&mut self, source: &[u8]) -> Option<&mut Compiled> {
        self.latest.take_if(|(latest, _)| latest != source);
        let needs_positions = !matches!(self.function, Function::Test(_));
        let compile = || {
            let pattern = pattern::parse(source, self.ignores_case)
                .filter(|pattern| pattern.has_same_positions || !needs_positions)?;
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
