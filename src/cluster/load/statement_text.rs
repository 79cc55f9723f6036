//! Compares and redacts the texts of `pg_stat_statements` by their tokens.

use crate::pg::server;
use crate::pg::statement::lexer::{self, Token, TokenKind};
use crate::pg::transaction::subtransaction;
use std::ffi::CString;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// Stands for a constant.
const REDACTED: &str = "?";

pub struct Analysis {
    /// Ignores comments, white space and the case of keywords, as a query ID does. But it does not depend on OIDs.
    pub fingerprint: u128,
    /// Without constants and comments. `pg_stat_statements` keeps some, such as the password in ALTER ROLE.
    pub redacted: String,
}

pub fn analyze(text: &str) -> Analysis {
    let source = CString::new(text).unwrap_or_default();
    // A text that was written with other settings may not be valid with these.
    let Ok(tokens) = subtransaction::attempt(|| server::with_standard_literals(|| lexer::tokens(&source))) else {
        return Analysis { fingerprint: xxh3_128(text.as_bytes()), redacted: REDACTED.into() };
    };
    let mut hasher = Xxh3::new();
    let mut redacted = String::new();
    let ends = tokens.iter().skip(1).map(|next| next.start).chain([text.len()]);
    for (token, end) in tokens.iter().zip(ends) {
        // It includes the white space and comments that follow.
        let span = text.get(token.start..end).unwrap_or_default();
        let spelling = spelling(token, span);
        match &token.kind {
            TokenKind::Word(value) | TokenKind::QuotedIdentifier(value) => hasher.update(value.as_bytes()),
            _ => hasher.update(spelling.as_bytes()),
        }
        hasher.update(&[0]);
        redacted += if is_constant(token, spelling) { REDACTED } else { spelling };
        if spelling.len() < span.len() || span.ends_with(char::is_whitespace) {
            redacted.push(' ');
        }
    }
    Analysis { fingerprint: hasher.digest128(), redacted: redacted.trim_end().into() }
}

/// The token's part of its span. For a quoted constant, that may include a comment.
fn spelling<'a>(token: &Token, span: &'a str) -> &'a str {
    let length = match &token.kind {
        TokenKind::Word(value) | TokenKind::Operator(value) => value.as_bytes().len(),
        TokenKind::QuotedIdentifier(value) => {
            let doubled_quotes = value.as_bytes().iter().filter(|byte| **byte == b'"').count();
            value.as_bytes().len() + doubled_quotes + 2
        }
        TokenKind::String(_) | TokenKind::UnicodeIdentifier => span.trim_end().len(),
        _ => {
            let ends = [span.find(char::is_whitespace), span.find("/*"), span.find("--")];
            ends.into_iter().flatten().min().unwrap_or(span.len())
        }
    };
    &span[..span.floor_char_boundary(length)]
}

fn is_constant(token: &Token, spelling: &str) -> bool {
    match token.kind {
        TokenKind::String(_) | TokenKind::UnicodeIdentifier => true,
        // Numbers, bit strings and Unicode strings, as opposed to parameters and operators.
        TokenKind::Other => spelling.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '.'),
        _ => false,
    }
}
