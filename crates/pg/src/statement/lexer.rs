//! PostgreSQL's core lexer, which SQL and PL/pgSQL share.

use crate::pg_sys;
use std::ffi::{CStr, CString, c_int};

/// The token codes that parser/scanner.h fixes. Lower ones are single characters, and higher ones are keywords.
const IDENT: c_int = 258;
const UIDENT: c_int = 259;
const SCONST: c_int = 261;
const OP: c_int = 265;
const DOT_DOT: c_int = 269;
const COLON_EQUALS: c_int = 270;
const NOT_EQUALS: c_int = 274;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// A keyword or an unquoted identifier, in lowercase.
    Word(CString),
    QuotedIdentifier(CString),
    /// `U&"..."`, whose escapes only the parser resolves.
    UnicodeIdentifier,
    /// The value of a string literal without Unicode escapes.
    String(CString),
    /// An operator that is no token of its own, such as `<<` or `#`.
    Operator(CString),
    Character(u8),
    DotDot,
    ColonEquals,
    Other,
}

#[derive(Clone, Debug)]
pub struct Token {
    pub kind: TokenKind,
    /// The offset of its first byte.
    pub start: usize,
}

/// Skips comments. Raises a syntax error for an unterminated literal or comment.
pub fn tokens(source: &CStr) -> Vec<Token> {
    let mut state = pg_sys::core_yy_extra_type::default();
    let mut found = Vec::new();
    // SAFETY: the scanner copies the source, and `state` outlives it. It sets the union's string for the codes that read it here.
    unsafe {
        let keyword_codes = (&raw const pg_sys::ScanKeywordTokens).cast();
        let scanner =
            pg_sys::scanner_init(source.as_ptr(), &raw mut state, &raw const pg_sys::ScanKeywords, keyword_codes);
        loop {
            let mut value = pg_sys::core_YYSTYPE::default();
            let mut location = 0;
            let code = pg_sys::core_yylex(&raw mut value, &raw mut location, scanner);
            let start = location as usize;
            let text = || CStr::from_ptr(value.keyword).to_owned();
            let kind = match code {
                0 => break,
                IDENT if source.to_bytes().get(start) == Some(&b'"') => TokenKind::QuotedIdentifier(text()),
                IDENT => TokenKind::Word(text()),
                UIDENT => TokenKind::UnicodeIdentifier,
                SCONST => TokenKind::String(text()),
                OP => TokenKind::Operator(text()),
                DOT_DOT => TokenKind::DotDot,
                COLON_EQUALS => TokenKind::ColonEquals,
                _ if code > NOT_EQUALS => TokenKind::Word(text()),
                _ => u8::try_from(code).map_or(TokenKind::Other, TokenKind::Character),
            };
            found.push(Token { kind, start });
        }
        pg_sys::scanner_finish(scanner);
    }
    found
}
