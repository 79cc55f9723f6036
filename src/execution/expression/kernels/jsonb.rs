//! `jsonb` operators. A chain such as `doc -> 'a' -> 'b' ->> 'c'` is one kernel, which copies no intermediate value.

use super::arguments::Output;
use super::arrays::{Element, elements};
use super::{Arguments, Kernel, casts, kernel};
use crate::pg::pg_sys;
use orochi_encoding::json::{Json, Type};
use orochi_kernels::batch::{Values, double_word, same_bytes};
use orochi_kernels::wide::{Rounding, Wide};

/// Limits the recursion and the work per element of `@>`.
pub const MAX_CONTAINED_BYTES: usize = 512;

/// What an operator's right operand is.
#[derive(Clone, Copy)]
pub enum Accessor {
    Key,
    Index,
    Path,
}

/// What is computed from the value at the end of a chain.
#[derive(Clone, Copy, PartialEq)]
pub enum Outcome {
    Jsonb,
    Text,
    Exists,
    Contains,
    TypeName,
    ArrayLength,
    Boolean,
    Numeric,
    Float,
    /// With the largest magnitude.
    Integer(i64),
}

pub fn classify(function: u32) -> Option<(Option<Accessor>, Outcome)> {
    Some(match function {
        pg_sys::F_JSONB_OBJECT_FIELD => (Some(Accessor::Key), Outcome::Jsonb),
        pg_sys::F_JSONB_OBJECT_FIELD_TEXT => (Some(Accessor::Key), Outcome::Text),
        pg_sys::F_JSONB_ARRAY_ELEMENT => (Some(Accessor::Index), Outcome::Jsonb),
        pg_sys::F_JSONB_ARRAY_ELEMENT_TEXT => (Some(Accessor::Index), Outcome::Text),
        pg_sys::F_JSONB_EXTRACT_PATH => (Some(Accessor::Path), Outcome::Jsonb),
        pg_sys::F_JSONB_EXTRACT_PATH_TEXT => (Some(Accessor::Path), Outcome::Text),
        pg_sys::F_JSONB_EXISTS => (None, Outcome::Exists),
        pg_sys::F_JSONB_CONTAINS => (None, Outcome::Contains),
        pg_sys::F_JSONB_TYPEOF => (None, Outcome::TypeName),
        pg_sys::F_JSONB_ARRAY_LENGTH => (None, Outcome::ArrayLength),
        pg_sys::F_BOOL_JSONB => (None, Outcome::Boolean),
        pg_sys::F_NUMERIC_JSONB => (None, Outcome::Numeric),
        pg_sys::F_FLOAT8_JSONB => (None, Outcome::Float),
        pg_sys::F_INT4_JSONB => (None, Outcome::Integer(i32::MAX.into())),
        pg_sys::F_INT8_JSONB => (None, Outcome::Integer(i64::MAX)),
        _ => return None,
    })
}

enum Step<'a> {
    Key(&'a [u8]),
    Index(i64),
    /// A key or an index, depending on the container.
    PathElement(&'a [u8]),
}

/// The arguments are the document, an operand for each accessor, and the outcome's operand if it has one.
pub fn chain(accessors: Vec<Accessor>, outcome: Outcome) -> Option<Kernel> {
    kernel(move |arguments| {
        let stored = match outcome {
            _ if !accessors.is_empty() => None,
            Outcome::Numeric => casts::stored_numerics(arguments),
            Outcome::Float => casts::stored_floats(arguments),
            Outcome::Integer(max) => casts::stored_integers(arguments, max),
            _ => None,
        };
        if stored.is_some() {
            return stored;
        }
        let mut steps = Vec::new();
        for (accessor, index) in accessors.iter().zip(1..) {
            match accessor {
                Accessor::Key => steps.push(Step::Key(arguments.constant(index)?)),
                Accessor::Index => steps.push(Step::Index(arguments.constant_word(index)?)),
                Accessor::Path => {
                    steps.extend(elements(arguments.constant(index)?, Element::Text)?.map(Step::PathElement))
                }
            }
        }
        let documents = arguments.strings(0)?;
        let found = arguments.map(|row| match follow(Json::root(documents.get(row))?, &steps)? {
            None => arguments.null(row),
            found => Some(found),
        });
        finish(arguments, &found, outcome)
    })
}

/// The inner `None` is SQL's NULL, and the outer one declines.
#[inline(always)]
fn follow<'a>(mut json: Json<'a>, steps: &[Step<'_>]) -> Option<Option<Json<'a>>> {
    for step in steps {
        // `-> 0` treats a scalar as an array.
        let Some(container) = json.container() else { return (!matches!(step, Step::Index(_))).then_some(None) };
        let element =
            |index: i64| container.child((if index < 0 { index + container.count as i64 } else { index }) as usize);
        let child = match (step, container.is_object) {
            (Step::Key(key) | Step::PathElement(key), true) => container.get(key),
            (Step::Index(index), false) => element(*index),
            (Step::PathElement(index), false) => element(str::from_utf8(index).ok()?.parse().ok()?),
            _ => None,
        };
        let Some(child) = child else { return Some(None) };
        json = child;
    }
    Some(Some(json))
}

fn number(json: Json<'_>) -> Option<Wide> {
    (json.r#type == Type::Number).then(|| Wide::parse(json.data))?
}

/// Writes the content of a `jsonb` value.
#[inline]
fn write(json: Json<'_>, output: &mut Output) -> Option<()> {
    if json.r#type != Type::Container {
        output.push(&json.scalar_header())?;
    }
    output.push(json.data)
}

/// Rows without a value are already null or declined.
fn finish(arguments: &Arguments<'_>, found: &[Option<Json<'_>>], outcome: Outcome) -> Option<Values> {
    let operand = || arguments.constant(arguments.columns.len() - 1);
    let words =
        |compute: &dyn Fn(Json<'_>) -> Option<i64>| arguments.map_words(|row| found[row].map_or(Some(0), compute));
    let truth = |test: &dyn Fn(Json<'_>) -> Option<bool>| {
        arguments.map_truth(|row| {
            crate::pg::check_for_interrupts();
            found[row].map_or(Some(false), test)
        })
    };
    match outcome {
        Outcome::Jsonb => arguments
            .map_strings(|row, output| write(found[row].unwrap_or(Json { r#type: Type::Null, data: &[] }), output)),
        Outcome::Text => arguments.map_strings(|row, output| {
            let Some(json) = found[row] else { return Some(()) };
            match json.r#type {
                Type::String => output.push(json.data),
                Type::Number => casts::write_numeric(number(json)?, output),
                Type::False => output.push(b"false"),
                Type::True => output.push(b"true"),
                Type::Null => arguments.null(row),
                Type::Container | Type::Moved | Type::Residual => None,
            }
        }),
        Outcome::TypeName => arguments.map_strings(|row, output| {
            let Some(json) = found[row] else { return Some(()) };
            output.push(match json.r#type {
                Type::String => b"string",
                Type::Number => b"number",
                Type::False | Type::True => b"boolean",
                Type::Null => b"null",
                Type::Container if json.container()?.is_object => b"object",
                Type::Container => b"array",
                Type::Moved | Type::Residual => return None,
            })
        }),
        Outcome::Exists => {
            let key = operand()?;
            let is_key = |json: Json<'_>| json.r#type == Type::String && same_bytes(json.data, key);
            truth(&|json| {
                Some(match json.container() {
                    Some(object) if object.is_object => object.get(key).is_some(),
                    Some(array) => array.children().any(is_key),
                    None => is_key(json),
                })
            })
        }
        Outcome::Contains => {
            let wanted = Json::root(operand().filter(|operand| operand.len() <= MAX_CONTAINED_BYTES)?)?;
            truth(&|json| {
                Some(match json.container() {
                    Some(array) if !array.is_object && wanted.r#type != Type::Container => {
                        array.children().any(|element| element.contains(wanted))
                    }
                    _ => json.contains(wanted),
                })
            })
        }
        Outcome::Boolean => {
            truth(&|json| matches!(json.r#type, Type::True | Type::False).then_some(json.r#type == Type::True))
        }
        Outcome::ArrayLength => words(&|json| Some(json.container().filter(|array| !array.is_object)?.count as i64)),
        Outcome::Float => words(&|json| number(json)?.to_float().map(double_word)),
        Outcome::Integer(max) => words(&|json| {
            Some(number(json)?.rounded(0, Rounding::Nearest).filter(|value| value.abs() <= max.into())? as i64)
        }),
        Outcome::Numeric => arguments.map_numerics(|row| found[row].map_or(Some(Default::default()), number)),
    }
}
