//! What the source of one function names, before any name is looked up.

use super::plpgsql::{self, Part};
use crate::pg::catalog::{expressions, lookup};
use crate::pg::error::capture;
use crate::pg::pg_sys::Oid;
use crate::pg::server::function_language;
use crate::pg::statement::raw_syntax::{self, Mention, Name};
use pgrx::PgSqlErrorCode;
use std::collections::BTreeSet;
use std::ffi::{CStr, CString};

#[derive(Default)]
pub struct Body {
    pub mentions: Vec<Mention>,
    /// Why the function may do more than its mentions show.
    pub unknown: Option<&'static str>,
    /// The words in the strings of an unknown body, of which its statements are probably made. They can only add to its effects.
    pub hints: BTreeSet<CString>,
    /// The condition names and SQLSTATEs in its EXCEPTION clauses.
    pub handled_conditions: Vec<CString>,
}

impl Body {
    /// For a function that is defined by a string, in any language but C.
    pub fn parse(function: Oid) -> Self {
        let mut body = Self::without_hints(function);
        if body.unknown.is_some() {
            body.hints = words_in_literals(&body.mentions);
        }
        body
    }

    fn without_hints(function: Oid) -> Self {
        let source = expressions::function_source(function);
        if !function_language::is_sql_or_plpgsql(function) {
            return Self::unreadable(source, "another language than SQL or PL/pgSQL");
        }
        // A body need not be valid until it runs. The lexer and the parser hold only memory.
        let parsed = capture::unless_invalid(is_caused_by_source, || match function_language::is_sql(function) {
            true => Some(Self { mentions: raw_syntax::mentions(&source), ..Self::default() }),
            false => Self::parse_plpgsql(&source),
        });
        parsed.flatten().unwrap_or_else(|| Self::unreadable(source, "syntax that could not be analyzed"))
    }

    fn parse_plpgsql(source: &CStr) -> Option<Self> {
        let mut body = Self::default();
        for part in plpgsql::parts(source)? {
            match part {
                Part::Sql(text) => body.mentions.extend(raw_syntax::mentions(&text)),
                Part::TypeName(name) => body.mentions.push(Mention::Type(Name { schema: None, name })),
                Part::DynamicSql => body.unknown = Some("dynamic SQL"),
                Part::Cursor => body.mentions.push(Mention::Cursor),
                Part::Handler(condition) => body.handled_conditions.push(condition),
            }
        }
        Some(body)
    }

    fn unreadable(source: CString, reason: &'static str) -> Self {
        Self { mentions: vec![Mention::Literal(source)], unknown: Some(reason), ..Self::default() }
    }

    /// Those that its own statements may insert into, update or delete from.
    pub fn written_relations(&self) -> Vec<Oid> {
        let mut found = Vec::new();
        for mention in &self.mentions {
            if let Mention::Target(name) = mention {
                found.extend(relations_named(name));
            }
        }
        if self.hints.contains(c"insert") || self.hints.contains(c"update") {
            found.extend(self.hints.iter().flat_map(|hint| lookup::relations_named(hint)));
        }
        found
    }

    /// The names by which it may find a temporary relation: in its statements, or in a string, as with `to_regclass`.
    pub fn possible_relation_names(&self) -> BTreeSet<CString> {
        let mut found = self.hints.clone();
        for mention in &self.mentions {
            match mention {
                Mention::Relation(name) | Mention::Target(name)
                    if name.schema.as_deref().is_none_or(|schema| schema == c"pg_temp") =>
                {
                    found.insert(name.name.clone());
                }
                _ => {}
            }
        }
        let looks_up = |name: &CString| {
            ["pg_", "to_reg", "regclass", "information_schema"]
                .iter()
                .any(|prefix| name.to_string_lossy().starts_with(prefix))
        };
        if self.names().iter().any(looks_up) {
            found.extend(words_in_literals(&self.mentions));
        }
        found
    }

    /// All its identifiers and hints.
    pub fn names(&self) -> BTreeSet<CString> {
        let mut found = self.hints.clone();
        for mention in &self.mentions {
            match mention {
                Mention::Identifier(name) | Mention::Field(name) => _ = found.insert(name.clone()),
                Mention::Relation(name) | Mention::Type(name) | Mention::Call { function: name, .. } => {
                    found.insert(name.name.clone());
                    // The parser adds this schema to the names of standard SQL.
                    found.extend(name.schema.clone().filter(|schema| schema.as_c_str() != c"pg_catalog"));
                }
                _ => {}
            }
        }
        found
    }
}

pub(super) fn relations_named(name: &Name) -> Vec<Oid> {
    match &name.schema {
        Some(schema) if schema.as_c_str() != c"pg_temp" => Vec::from_iter(lookup::relation(schema, &name.name)),
        _ => lookup::relations_named(&name.name),
    }
}

/// A cheap test that spares the parser most functions. If it is false, no identifier in the source contains one of these lowercase names.
pub fn may_have_name<'a>(source: &str, mut names: impl Iterator<Item = &'a str>) -> bool {
    let source = source.to_ascii_lowercase();
    // Unicode escapes can spell any name.
    names.any(|name| source.contains(name)) || source.contains("u&\"")
}

fn words_in_literals(mentions: &[Mention]) -> BTreeSet<CString> {
    let is_separator = |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'_';
    let mut found = BTreeSet::new();
    for mention in mentions {
        let Mention::Literal(text) = mention else { continue };
        for word in text.as_bytes().split(is_separator).filter(|word| !word.is_empty()) {
            found.extend(CString::new(word));
            found.extend(CString::new(word.to_ascii_lowercase()));
        }
    }
    found
}

fn is_caused_by_source(sqlstate: PgSqlErrorCode) -> bool {
    use PgSqlErrorCode::{ERRCODE_INSUFFICIENT_RESOURCES, ERRCODE_OPERATOR_INTERVENTION, ERRCODE_TRANSACTION_ROLLBACK};
    let unrelated = [ERRCODE_INSUFFICIENT_RESOURCES, ERRCODE_OPERATOR_INTERVENTION, ERRCODE_TRANSACTION_ROLLBACK];
    unrelated.iter().all(|class| *class as i32 != capture::class(sqlstate as i32))
}
