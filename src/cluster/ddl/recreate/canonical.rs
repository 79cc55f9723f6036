//! A form of deparsed DDL in which nodes can compare it.
//!
//! A definition that was created from another node's text can print differently, because the parser flattens `(a AND b) AND c`, which
//! BETWEEN produces, and moves the cast of an array into its elements, as for `varchar_column IN ('a', 'b')`.

/// The sorted statements, with both rewrites applied.
pub fn statements(all: &[String]) -> Vec<String> {
    let mut all = Vec::from_iter(all.iter().map(|statement| text(statement)));
    all.sort_unstable();
    all
}

pub fn text(mut rest: &str) -> String {
    let (mut output, mut starts, mut quote) = (String::new(), Vec::new(), None);
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        let is_syntax = !is_quoted(&mut quote, next);
        if is_syntax
            && next == ')'
            && let Some(start) = starts.pop()
        {
            let group = output.split_off(start);
            output += &cast_elements(&group[1..], &mut rest).unwrap_or_else(|| flatten(&group[1..]));
        } else {
            starts.extend((is_syntax && next == '(').then_some(output.len()));
            output.push(next);
        }
    }
    output
}

/// Tracks literals and quoted names.
fn is_quoted(quote: &mut Option<char>, next: char) -> bool {
    if matches!(next, '\'' | '"') && quote.is_none_or(|open| open == next) {
        *quote = quote.xor(Some(next));
    }
    quote.is_some()
}

/// The offsets of a separator outside quotes, parentheses and brackets.
fn separators(text: &str, separator: &str) -> Vec<usize> {
    let (mut depth, mut quote) = (0, None);
    let unquoted = text.char_indices().filter(|(_, next)| !is_quoted(&mut quote, *next));
    let found = unquoted.filter(|(offset, next)| {
        depth += i32::from(matches!(next, '(' | '[')) - i32::from(matches!(next, ')' | ']'));
        depth == 0 && text[*offset..].starts_with(separator)
    });
    found.map(|(offset, _)| offset).collect()
}

/// Parenthesizes an expression, and merges its first operand if that has the same Boolean operator.
fn flatten(inner: &str) -> String {
    if inner.starts_with('(')
        && let Some(&end) = separators(inner, ")").first()
    {
        let (first, rest) = (&inner[1..end], &inner[end + 1..]);
        if [" AND ", " OR "]
            .iter()
            .any(|operator| rest.starts_with(operator) && !separators(first, operator).is_empty())
        {
            return format!("({first}{rest})");
        }
    }
    format!("({inner})")
}

/// Rewrites an array constructor if `rest` starts with a cast, which is consumed.
fn cast_elements(inner: &str, rest: &mut &str) -> Option<String> {
    let list = inner.strip_circumfix("ARRAY[", ']').filter(|_| separators(inner, "]").len() == 1)?;
    let (kind, after) = rest.strip_prefix("::")?.split_once("[]").filter(|(kind, _)| !kind.contains([')', '\'']))?;
    *rest = after;
    let mut start = 0;
    let elements = separators(list, ", ").into_iter().chain([list.len()]);
    let elements = elements.map(|end| format!("({})::{kind}", &list[std::mem::replace(&mut start, end + 2)..end]));
    Some(format!("ARRAY[{}]", Vec::from_iter(elements).join(", ")))
}

#[cfg(test)]
mod unit {
    use super::text;

    #[test]
    fn follows_the_parser() {
        assert_eq!(
            text("ANY ((ARRAY['é, )'::bpchar, f(a, b)])::text[])"),
            "ANY (ARRAY[('é, )'::bpchar)::text, (f(a, b))::text])"
        );
        assert_eq!(text("((((a > 1) AND (a < 3)) AND b) AND c)"), "((a > 1) AND (a < 3) AND b AND c)");
    }

    #[test]
    fn keeps_real_differences() {
        for same in [
            "((a OR b) AND c)",
            "'((a AND b) AND c)'",
            "((a = ' AND ') AND c)",
            "(ARRAY[a] || ARRAY[b])::text[]",
            "))(",
        ] {
            assert_eq!(text(same), same);
        }
    }
}
