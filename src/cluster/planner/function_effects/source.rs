//! Lexical analysis of a function's source, in any language. Strings are scanned like code, because they may be dynamic SQL.

use std::collections::BTreeSet;

/// A set of settings by their lowercase names. `None` stands for any setting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings(pub BTreeSet<Option<String>>);

impl Settings {
    pub fn any() -> Self {
        Self([None].into())
    }

    pub fn add(&mut self, other: &Self) {
        self.0.extend(other.0.iter().cloned());
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.iter().any(|one| other.0.iter().any(|other| one.is_none() || other.is_none() || one == other))
    }

    /// Whether all have a dot in their name, unlike PostgreSQL's own.
    pub fn are_custom(&self) -> bool {
        self.0.iter().all(|name| name.as_ref().is_some_and(|name| name.contains('.')))
    }
}

#[derive(Default)]
pub struct Mentions {
    /// Possible names of relations, and keywords.
    pub words: BTreeSet<String>,
    /// Those that precede a parenthesis.
    pub calls: BTreeSet<String>,
    pub read_settings: Settings,
    pub changed_settings: Settings,
}

fn is_word(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_' || !character.is_ascii()
}

/// Splits off a word or a dotted name.
fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(|character| !is_word(character) && character != '.').unwrap_or(text.len()))
}

/// The first argument of a call, if it is a plain literal.
fn literal_argument(arguments: &str) -> Option<String> {
    let (name, rest) = split_name(arguments.strip_prefix('(')?.trim_start().strip_prefix('\'')?);
    let rest = rest.strip_prefix('\'')?.trim_start_matches("::text").trim_start();
    rest.starts_with([',', ')']).then(|| name.to_ascii_lowercase())
}

/// The custom setting that follows SET or RESET.
fn assigned_setting(text: &str) -> Option<String> {
    let (mut name, mut rest) = split_name(text);
    if ["local", "session"].iter().any(|scope| name.eq_ignore_ascii_case(scope)) {
        (name, rest) = split_name(rest.trim_start());
    }
    (name.contains('.') && rest.starts_with([' ', '=', ';'])).then(|| name.to_ascii_lowercase())
}

pub fn scan(source: &str) -> Mentions {
    let (mut found, mut rest, mut is_in_update) = (Mentions::default(), source, false);
    while let Some(start) = rest.find(is_word) {
        let (skipped, text) = rest.split_at(start);
        let length = text.find(|character| !is_word(character)).unwrap_or(text.len());
        let word = text[..length].to_ascii_lowercase();
        rest = text[length..].trim_start();
        is_in_update &= !skipped.contains(';');
        match word.as_str() {
            "update" => is_in_update = !rest.starts_with('\''),
            "set" if is_in_update => is_in_update = false,
            "set" | "reset" if !is_in_line_comment(&source[..source.len() - text.len()]) => {
                found.changed_settings.0.insert(assigned_setting(rest));
            }
            "set_config" => _ = found.changed_settings.0.insert(literal_argument(rest)),
            "current_setting" => _ = found.read_settings.0.insert(literal_argument(rest)),
            "show" => _ = found.read_settings.0.insert(None),
            _ => {}
        }
        let quoted = skipped.ends_with('"').then(|| text.split_once('"')).flatten();
        for (name, after) in quoted.into_iter().chain([(word.as_str(), rest)]) {
            found.calls.extend(after.trim_start().starts_with('(').then(|| name.to_owned()));
            found.words.insert(name.to_owned());
        }
    }
    found
}

fn is_in_line_comment(preceding: &str) -> bool {
    let line = preceding.rsplit('\n').next().unwrap_or_default();
    line.split_once("--").is_some_and(|(code, _)| !code.contains(['\'', '"', '$']))
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn finds_names() {
        let found = scan(r#"SELECT Total (x), "Net"(y) FROM app."Order Lines" JOIN Äpfel; EXECUTE 'TABLE t'"#);
        assert!(["Order Lines", "Äpfel", "t", "execute"].iter().all(|word| found.words.contains(*word)));
        assert_eq!(found.calls, ["Net".into(), "total".into()].into());
    }

    #[test]
    fn finds_changed_settings() {
        let named = || Settings([Some("app.x".into())].into());
        for (source, expected) in [
            ("UPDATE t SET a = 1; -- set the time", Settings::default()),
            ("PERFORM set_config( 'App.x', v, true)", named()),
            ("IF TG_OP = 'UPDATE' THEN SET LOCAL app.x = 1; END IF", named()),
            ("SELECT FROM t FOR UPDATE; RESET app.x;", named()),
            ("PERFORM set_config('app.' || n, v, true)", Settings::any()),
            ("EXECUTE format('SET app.%s = 1', n)", Settings::any()),
            ("SET TIME ZONE 'UTC'", Settings::any()),
        ] {
            assert_eq!(scan(source).changed_settings, expected, "{source}");
        }
    }
}
