//! Operations on deparsed SQL. Pure.

use std::collections::HashMap;

/// Splits it into string literals, possibly qualified names, and single other characters.
fn tokens(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let first = text.chars().next()?;
        let (quote, mut is_quoted) = (if first == '\'' { '\'' } else { '"' }, false);
        let end = text.find(|c: char| {
            is_quoted ^= c == quote;
            !(is_quoted || c == quote || quote == '"' && (c.is_alphanumeric() || "_.".contains(c)))
        });
        let (token, rest) = text.split_at(end.unwrap_or(text.len()).max(first.len_utf8()));
        text = rest;
        Some(token)
    })
}

/// Replaces the qualified names of relations, also before a column and in `regclass` literals.
pub fn rename(text: &str, names: &HashMap<String, String>) -> String {
    let tokens = Vec::from_iter(tokens(text));
    let replace = |index: usize, token: &str| {
        if let Some(literal) = token.strip_prefix('\'') {
            let name = names.get(&literal.strip_suffix('\'')?.replace("''", "'"))?;
            return tokens[index + 1..]
                .starts_with(&[":", ":", "regclass"])
                .then(|| format!("'{}'", name.replace('\'', "''")));
        }
        let mut ends = token.match_indices('.').map(|(end, _)| end).chain([token.len()]);
        ends.find_map(|end| Some(format!("{}{}", names.get(&token[..end])?, &token[end..])))
    };
    tokens.iter().enumerate().map(|(index, token)| replace(index, token).unwrap_or_else(|| (*token).into())).collect()
}

/// Whether one may be a restored copy of the other. Restoring moves casts and parentheses, and versions qualify columns differently.
pub fn resembles(one: &str, other: &str) -> bool {
    fn essence(text: &str) -> impl Iterator<Item = &str> {
        let mut previous = "";
        let is_kept = move |token: &&str| {
            let is_label = !previous.is_empty();
            previous = [":", "AS"].into_iter().find(|it| it == token).unwrap_or_default();
            !is_label && previous.is_empty()
        };
        let words = tokens(text).filter(|token| !token.trim().is_empty() && !["(", ")", "[", "]"].contains(token));
        words.filter(is_kept).map(|token| match token.starts_with(|c: char| c == '\'' || c.is_ascii_digit()) {
            true => token,
            false => token.rsplit('.').next().unwrap_or(token),
        })
    }
    one == other || essence(one).eq(essence(other))
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn only_names_are_replaced() {
        let names = HashMap::from([("public.t".to_owned(), "\"o'\".t".to_owned())]);
        let renamed = rename("public.t.é public.t2 'public.t' f('public.t'::regclass)", &names);
        assert_eq!(renamed, "\"o'\".t.é public.t2 'public.t' f('\"o''\".t'::regclass)");
    }

    #[test]
    fn restored_expressions_are_recognized() {
        assert!(resembles("t.a = ANY ((ARRAY['x'])::text[])", "a = ANY (ARRAY[('x')::text])"));
        assert!(!resembles("a > 1.5", "a > 2.5"));
    }
}
