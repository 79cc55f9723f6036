//! Validation of vector values, and the text format of dense vectors: `[1,2.5,-3]`. Free of PostgreSQL.

use super::element::Element;

/// Maximum dimensions of `vector` and `halfvec`.
pub const MAX_DIMENSIONS: usize = 16_000;

/// Why a value is not a valid vector. `name` is the SQL type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("invalid input syntax for type {name}: \"{text}\"")]
    Syntax { name: &'static str, text: String, detail: &'static str },
    #[error("invalid binary value of type {name}")]
    Binary { name: &'static str },
    #[error("\"{text}\" is out of range for type {name}")]
    Range { name: &'static str, text: String },
    #[error("type {name} cannot hold {what}")]
    NotFinite { name: &'static str, what: &'static str },
    #[error("type {name} requires at least 1 dimension")]
    Empty { name: &'static str },
    #[error("type {name} is limited to {limit} {what}")]
    TooLong { name: &'static str, limit: usize, what: &'static str },
    #[error("expected {expected} dimensions, not {found}")]
    Dimensions { expected: usize, found: usize },
    #[error("different numbers of dimensions: {0} and {1}")]
    Different(usize, usize),
    #[error("sparsevec index {index} is not between 1 and {dimensions}")]
    IndexRange { index: i64, dimensions: usize },
    #[error("sparsevec index {0} is repeated or out of order")]
    IndexOrder(i64),
}

/// Rejects NaN and infinity.
pub fn finite(name: &'static str, value: f32) -> Result<f32, Fault> {
    match value.is_finite() {
        true => Ok(value),
        false => Err(Fault::NotFinite { name, what: if value.is_nan() { "NaN" } else { "an infinite number" } }),
    }
}

/// Rounds a number to the element type.
pub fn element<E: Element>(value: f32) -> Result<E, Fault> {
    let element = E::of(finite(E::TYPE, value)?);
    if element.get().is_finite() { Ok(element) } else { Err(Fault::Range { name: E::TYPE, text: number(value) }) }
}

/// Checks a number of dimensions against the limit of a type.
pub fn check_dimensions(name: &'static str, limit: usize, found: usize) -> Result<(), Fault> {
    match found {
        0 => Err(Fault::Empty { name }),
        _ if found > limit => Err(Fault::TooLong { name, limit, what: "dimensions" }),
        _ => Ok(()),
    }
}

/// Checks a number of dimensions against a type modifier, which is negative if none was declared.
pub fn check_typmod(found: usize, typmod: i32) -> Result<(), Fault> {
    match usize::try_from(typmod) {
        Ok(expected) if expected != found => Err(Fault::Dimensions { expected, found }),
        _ => Ok(()),
    }
}

/// Removes what C's `isspace` accepts from both ends.
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_ascii_whitespace() || c == '\x0b')
}

/// Parses one element; `None` for a syntax error.
pub fn parse_number(name: &'static str, text: &str) -> Result<Option<f32>, Fault> {
    match text.parse::<f32>() {
        Ok(value) if value.is_infinite() && text.bytes().any(|byte| byte.is_ascii_digit()) => {
            Err(Fault::Range { name, text: text.to_owned() })
        }
        parsed => Ok(parsed.ok()),
    }
}

/// Parses the text format.
pub fn parse<E: Element>(text: &str) -> Result<Vec<E>, Fault> {
    let syntax = |detail| Fault::Syntax { name: E::TYPE, text: text.to_owned(), detail };
    let inner = trim(text).strip_circumfix('[', ']');
    let inner = inner.ok_or_else(|| syntax("The value must be enclosed in square brackets, as in [1,2,3]."))?;
    if trim(inner).is_empty() {
        return Err(Fault::Empty { name: E::TYPE });
    }
    let mut elements = Vec::new();
    for part in inner.split(',') {
        check_dimensions(E::TYPE, MAX_DIMENSIONS, elements.len() + 1)?;
        let value = parse_number(E::TYPE, trim(part))?.ok_or_else(|| syntax("Each element must be a number."))?;
        elements.push(element(value)?);
    }
    Ok(elements)
}

/// Formats a number as PostgreSQL formats a `real`: with the fewest digits that round-trip.
pub fn number(value: f32) -> String {
    if value == 0.0 || (1e-4..1e6).contains(&value.abs()) {
        return value.to_string();
    }
    let scientific = format!("{value:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else { return scientific };
    format!("{digits}e{:+03}", exponent.parse::<i32>().unwrap_or(0))
}

/// Produces the text format.
pub fn print<E: Element>(elements: &[E]) -> String {
    let numbers: Vec<String> = elements.iter().map(|element| number(element.get())).collect();
    format!("[{}]", numbers.join(","))
}

#[cfg(test)]
mod unit {
    use super::*;
    use half::f16;
    use proptest::prelude::*;

    #[test]
    fn texts_are_read_and_written() {
        assert_eq!(parse::<f32>(" [ 1, 2.5 ,-3e2] "), Ok(vec![1.0, 2.5, -300.0]));
        assert_eq!(print(&[1.0f32, -0.0, 1e6, 123456.0, 1e-5, 0.0001, 1.1]), "[1,-0,1e+06,123456,1e-05,0.0001,1.1]");
        for wrong in ["", "1,2", "[1,2", "[1,2]x", "[1,,2]", "[1,]", "[a]", "[[1]]", "{1}"] {
            assert!(matches!(parse::<f32>(wrong), Err(Fault::Syntax { .. })), "{wrong}");
        }
        assert!(matches!(parse::<f32>("[]"), Err(Fault::Empty { .. })));
        assert!(matches!(parse::<f32>("[1e400]"), Err(Fault::Range { .. })));
        assert!(matches!(parse::<f16>("[65520]"), Err(Fault::Range { .. })));
        assert!(matches!(parse::<f32>("[NaN]"), Err(Fault::NotFinite { .. })));
        assert!(matches!(parse::<f32>("[-inf]"), Err(Fault::NotFinite { .. })));
    }

    proptest! {
        #[test]
        fn any_vector_comes_back(values in prop::collection::vec(any::<f32>().prop_filter("finite", |v| v.is_finite()), 1..50)) {
            prop_assert_eq!(parse::<f32>(&print(&values)).unwrap(), values);
        }

        #[test]
        fn any_text_is_safe(text in "\\PC{0,40}") {
            let _ = parse::<f32>(&text);
        }
    }
}
