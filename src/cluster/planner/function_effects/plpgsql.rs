//! Finds the SQL within a PL/pgSQL body.
//!
//! PL/pgSQL's own parser needs a call's argument types and locks the tables of `%ROWTYPE`, and its trees are private. But it finds the
//! end of each embedded expression by the core lexer's tokens alone, and this module does the same. Whatever it misjudges is a syntax
//! error in the part that it returns, which makes the body unknown.

use crate::pg::statement::lexer::{self, Token, TokenKind};
use std::ffi::{CStr, CString};

pub enum Part {
    /// One or more statements. An expression is given as a SELECT.
    Sql(CString),
    /// A word in the type of a variable.
    TypeName(CString),
    /// EXECUTE of a computed string.
    DynamicSql,
    Cursor,
    /// A condition name or an SQLSTATE in an EXCEPTION clause.
    Handler(CString),
}

/// `None` if the structure is not understood. Raises the lexer's errors.
pub fn parts(source: &CStr) -> Option<Vec<Part>> {
    let tokens = lexer::tokens(source);
    let mut rest = Span { source: source.to_bytes(), tokens: &tokens };
    let mut splitter = Splitter { parts: Vec::new(), is_in_declarations: false, has_exception_clause: false };
    while !rest.tokens.is_empty() {
        rest = splitter.next(rest)?;
    }
    Some(splitter.parts)
}

/// Consecutive tokens. `source` ends where the following token starts.
#[derive(Clone, Copy)]
struct Span<'a> {
    source: &'a [u8],
    tokens: &'a [Token],
}

fn is_word(kind: &TokenKind, words: &[&CStr]) -> bool {
    matches!(kind, TokenKind::Word(word) if words.contains(&word.as_c_str()))
}

fn is_assignment(kind: &TokenKind) -> bool {
    matches!(kind, TokenKind::ColonEquals | TokenKind::Character(b'='))
}

impl<'a> Span<'a> {
    fn kind(self, position: usize) -> &'a TokenKind {
        self.tokens.get(position).map_or(&TokenKind::Other, |token| &token.kind)
    }

    fn starts_with(self, words: &[&CStr]) -> bool {
        is_word(self.kind(0), words)
    }

    fn skip(self, count: usize) -> Self {
        Self { tokens: self.tokens.get(count..).unwrap_or_default(), ..self }
    }

    fn skip_any(self, words: &[&CStr]) -> Self {
        if self.starts_with(words) { self.skip(1) } else { self }
    }

    fn take(self, count: usize) -> Self {
        match self.tokens.get(count) {
            Some(next) => Self { source: &self.source[..next.start], tokens: &self.tokens[..count] },
            None => self,
        }
    }

    fn text(self) -> &'a [u8] {
        self.tokens.first().map_or(&[], |first| &self.source[first.start..])
    }

    /// The position of the first token outside parentheses and brackets that passes a test.
    fn find(self, test: impl Fn(&TokenKind) -> bool) -> Option<usize> {
        let mut depth = 0;
        for (position, token) in self.tokens.iter().enumerate() {
            match token.kind {
                TokenKind::Character(b'(' | b'[') => depth += 1,
                TokenKind::Character(b')' | b']') => depth -= 1,
                _ if depth == 0 && test(&token.kind) => return Some(position),
                _ => {}
            }
        }
        None
    }

    /// What precedes and follows such a token.
    fn split(self, test: impl Fn(&TokenKind) -> bool) -> Option<(Self, Self)> {
        let position = self.find(test)?;
        Some((self.take(position), self.skip(position + 1)))
    }

    fn split_or_all(self, test: impl Fn(&TokenKind) -> bool) -> (Self, Self) {
        self.split(test).unwrap_or((self, self.skip(self.tokens.len())))
    }

    fn split_at_word(self, word: &CStr) -> Option<(Self, Self)> {
        self.split(|kind| is_word(kind, &[word]))
    }

    fn split_at_character(self, character: u8) -> (Self, Self) {
        self.split_or_all(|kind| *kind == TokenKind::Character(character))
    }

    /// What precedes and follows the clause `INTO [STRICT] target, ...`.
    fn around_into(self) -> (Self, Self) {
        let is_clause = |position: &usize| {
            is_word(self.kind(*position), &[c"into"]) && !is_word(self.kind(position - 1), &[c"insert", c"merge"])
        };
        let Some(position) = (1..self.tokens.len()).find(is_clause) else {
            return (self, self.skip(self.tokens.len()));
        };
        let mut rest = self.skip(position + 1).skip_any(&[c"strict"]).skip(1);
        while matches!(rest.kind(0), TokenKind::Character(b'.' | b',')) {
            rest = rest.skip(2);
        }
        (self.take(position), rest)
    }
}

struct Splitter {
    parts: Vec<Part>,
    is_in_declarations: bool,
    has_exception_clause: bool,
}

impl Splitter {
    /// Consumes a statement, or the head of a block. Returns the tokens after it.
    fn next<'a>(&mut self, rest: Span<'a>) -> Option<Span<'a>> {
        if let TokenKind::Operator(operator) = rest.kind(0) {
            // A label, or a compiler option such as `#variable_conflict use_column`.
            return [c"<<", c"#"].contains(&operator.as_c_str()).then(|| rest.skip(3));
        }
        if rest.starts_with(&[c"declare", c"begin"]) {
            self.is_in_declarations = rest.starts_with(&[c"declare"]);
            return Some(rest.skip(1));
        }
        let (statement, after) = rest.split_at_character(b';');
        if self.is_in_declarations {
            self.declaration(statement)?;
            return Some(after);
        }
        // A variable may have the name of a keyword.
        let is_variable = is_assignment(rest.kind(1)) || matches!(rest.kind(1), TokenKind::Character(b'.' | b'['));
        if is_variable {
            let (target, value) = statement.split(is_assignment)?;
            self.expression(target)?;
            self.expression(value)?;
            return Some(after);
        }
        let TokenKind::Word(word) = rest.kind(0) else {
            self.sql(statement)?;
            return Some(after);
        };
        let arguments = rest.skip(1);
        match word.to_bytes() {
            b"else" | b"loop" => Some(arguments),
            b"exception" => {
                self.has_exception_clause = true;
                Some(arguments)
            }
            // Blocks are not tracked, so the WHEN of a later CASE counts as both.
            b"when" if self.has_exception_clause => {
                self.handler(arguments.split_at_word(c"then")?.0)?;
                self.condition(arguments, c"then")
            }
            b"if" | b"elsif" | b"elseif" | b"when" => self.condition(arguments, c"then"),
            b"while" => self.condition(arguments, c"loop"),
            b"case" => {
                let position = arguments.find(|kind| is_word(kind, &[c"when"]))?;
                self.expression(arguments.take(position))?;
                Some(arguments.skip(position))
            }
            b"foreach" => self.condition(arguments.split_at_word(c"array")?.1, c"loop"),
            b"for" => {
                let (source, body) = arguments.split_at_word(c"in")?.1.split_at_word(c"loop")?;
                self.loop_source(source)?;
                Some(body)
            }
            _ => {
                self.simple_statement(word, statement)?;
                Some(after)
            }
        }
    }

    fn simple_statement(&mut self, first_word: &CStr, statement: Span) -> Option<()> {
        let arguments = statement.skip(1);
        match first_word.to_bytes() {
            b"end" | b"null" | b"get" => Some(()),
            b"perform" | b"assert" => self.expression(arguments),
            b"exit" | b"continue" => self.expression(arguments.split_or_all(|kind| is_word(kind, &[c"when"])).1),
            b"return" if arguments.starts_with(&[c"query"]) => self.query(arguments.skip(1)),
            b"return" => self.expression(arguments.skip_any(&[c"next"])),
            b"raise" => self.raise(arguments),
            b"execute" => self.query(statement),
            b"open" => {
                self.parts.push(Part::Cursor);
                match arguments.split_at_word(c"for") {
                    Some((_, query)) => self.query(query),
                    None => self.expression(arguments),
                }
            }
            b"fetch" | b"move" | b"close" => {
                self.parts.push(Part::Cursor);
                // The direction may have a count, which is any expression.
                let (direction, _) = arguments.split_or_all(|kind| is_word(kind, &[c"from", c"in"]));
                let is_plain =
                    |token: &Token| !matches!(token.kind, TokenKind::Operator(_) | TokenKind::Character(b'('));
                direction.tokens.iter().all(is_plain).then_some(())
            }
            _ => self.sql(statement),
        }
    }

    fn declaration(&mut self, declaration: Span) -> Option<()> {
        let definition = declaration.skip(1);
        let is_cursor = definition.skip_any(&[c"no"]).skip_any(&[c"scroll"]).starts_with(&[c"cursor"]);
        let kind = if is_cursor {
            let (arguments, query) = definition.split(|kind| is_word(kind, &[c"for", c"is"]))?;
            self.sql(query)?;
            arguments
        } else {
            let (kind, value) = definition.split_or_all(|kind| is_assignment(kind) || is_word(kind, &[c"default"]));
            self.expression(value)?;
            kind
        };
        for token in kind.tokens {
            match &token.kind {
                TokenKind::Word(name) | TokenKind::QuotedIdentifier(name) => {
                    self.parts.push(Part::TypeName(name.clone()));
                }
                TokenKind::UnicodeIdentifier => return None,
                _ => {}
            }
        }
        Some(())
    }

    fn handler(&mut self, conditions: Span) -> Option<()> {
        for token in conditions.tokens {
            match &token.kind {
                TokenKind::Word(name) | TokenKind::QuotedIdentifier(name) | TokenKind::String(name) => {
                    self.parts.push(Part::Handler(name.clone()));
                }
                TokenKind::UnicodeIdentifier => return None,
                _ => {}
            }
        }
        Some(())
    }

    /// Consumes an expression and the word that ends it.
    fn condition<'a>(&mut self, rest: Span<'a>, terminator: &CStr) -> Option<Span<'a>> {
        let (condition, after) = rest.split_at_word(terminator)?;
        self.expression(condition)?;
        Some(after)
    }

    /// What stands between `FOR ... IN` and `LOOP`: a range, a query, or a cursor with its arguments.
    fn loop_source(&mut self, source: Span) -> Option<()> {
        if let Some((lower, rest)) = source.split(|kind| *kind == TokenKind::DotDot) {
            let (upper, step) = rest.split_or_all(|kind| is_word(kind, &[c"by"]));
            return [lower.skip_any(&[c"reverse"]), upper, step].into_iter().try_for_each(|it| self.expression(it));
        }
        let commands = [c"select", c"with", c"values", c"table", c"insert", c"update", c"delete", c"merge", c"execute"];
        if source.starts_with(&commands) { self.query(source) } else { self.expression(source) }
    }

    fn raise(&mut self, arguments: Span) -> Option<()> {
        let (message, mut options) = arguments.split_or_all(|kind| is_word(kind, &[c"using"]));
        self.expression(message.split_at_character(b',').1)?;
        while !options.tokens.is_empty() {
            let (option, rest) = options.split_at_character(b',');
            self.expression(option.split(is_assignment)?.1)?;
            options = rest;
        }
        Some(())
    }

    /// A statement, or `EXECUTE string [INTO ...] [USING ...]`.
    fn query(&mut self, query: Span) -> Option<()> {
        if !query.starts_with(&[c"execute"]) {
            return self.sql(query);
        }
        let (before, after) = query.around_into();
        let (command, values) = before.skip(1).split_or_all(|kind| is_word(kind, &[c"using"]));
        match command.tokens {
            [Token { kind: TokenKind::String(text), .. }] => self.parts.push(Part::Sql(text.clone())),
            _ => {
                self.parts.push(Part::DynamicSql);
                self.expression(command)?;
            }
        }
        self.expression(values)?;
        self.expression(after.skip_any(&[c"using"]))
    }

    fn sql(&mut self, statement: Span) -> Option<()> {
        let (before, after) = statement.around_into();
        self.add_text(&[before.text(), b"\n", after.text()])
    }

    /// One expression, a list of them, or none.
    fn expression(&mut self, expression: Span) -> Option<()> {
        if expression.tokens.is_empty() {
            return Some(());
        }
        self.add_text(&[b"SELECT ", expression.text()])
    }

    fn add_text(&mut self, pieces: &[&[u8]]) -> Option<()> {
        self.parts.push(Part::Sql(CString::new(pieces.concat()).ok()?));
        Some(())
    }
}
