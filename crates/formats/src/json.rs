//! Walks JSON with `serde_json` without building a tree. Values stay slices of the input, so numbers keep all digits and
//! deep nesting needs no stack.

use super::Malformed;
use super::encoding::invalid_byte;
use serde::de::{self, DeserializeSeed, Deserializer as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// PostgreSQL's limit for arrays (`MAXDIM`).
pub const MAX_DIMENSIONS: usize = 6;

fn invalid(error: serde_json::Error) -> Malformed {
    Malformed::Invalid(format!("invalid JSON: {:.200}", error.to_string()))
}

/// Calls `each` with the name and raw value of every member of an object.
pub fn members<'a>(object: &'a str, each: impl FnMut(&str, &'a str)) -> Result<(), Malformed> {
    let length = leading_object(object, each)?;
    Deserializer::from_str(&object[length..]).end().map_err(invalid)
}

/// Like [`members`] for the object at the start of `text`. Returns its length.
pub fn leading_object<'a>(text: &'a str, each: impl FnMut(&str, &'a str)) -> Result<usize, Malformed> {
    let mut input = Deserializer::from_str(text);
    input.deserialize_map(Members(each)).map_err(invalid)?;
    Ok(input.into_iter::<IgnoredAny>().byte_offset())
}

/// Calls `each` with every raw element of the array at the start of `text`, until it fails. Returns the array's length.
pub fn leading_array<'a, E: From<Malformed>>(
    text: &'a str,
    each: &mut dyn FnMut(&'a str) -> Result<(), E>,
) -> Result<usize, E> {
    let (mut input, mut result) = (Deserializer::from_str(text), Ok(()));
    let visit = |element| {
        if result.is_ok() {
            result = each(element);
        }
    };
    input.deserialize_seq(Elements(visit)).map_err(invalid)?;
    result.map(|()| input.into_iter::<IgnoredAny>().byte_offset())
}

/// The value at a path of keys and array indexes. Everything below null is null.
pub fn descend<'a>(mut value: &'a str, path: &[String]) -> Result<Option<&'a str>, Malformed> {
    for step in path {
        let mut found = (value == "null").then_some(value);
        if value.starts_with('{') {
            members(value, |name, member| found = (name == step).then_some(member).or(found))?;
        } else if let (true, Ok(wanted)) = (value.starts_with('['), step.parse::<usize>()) {
            let mut indexes = 0..;
            leading_array::<Malformed>(value, &mut |element| {
                found = found.or((indexes.next() == Some(wanted)).then_some(element));
                Ok(())
            })?;
        }
        let Some(found) = found else { return Ok(None) };
        value = found;
    }
    Ok(Some(value))
}

/// The value of a raw string literal. Only escapes allocate.
#[inline]
pub fn string(raw: &str) -> Result<Cow<'_, str>, Malformed> {
    if !raw.as_bytes().contains(&b'\\') {
        return Ok(Cow::Borrowed(&raw[1..raw.len() - 1]));
    }
    let text: String = serde_json::from_str(raw).map_err(invalid)?;
    if text.contains('\0') { Err(invalid_byte("UTF8", 0)) } else { Ok(Cow::Owned(text)) }
}

/// Appends an element of an array, composite or `hstore` literal.
pub fn quote_element(text: &str, out: &mut String) {
    out.push('"');
    for c in text.chars() {
        out.extend(matches!(c, '"' | '\\').then_some('\\'));
        out.push(c);
    }
    out.push('"');
}

struct Members<F>(F);

impl<'a, F: FnMut(&str, &'a str)> Visitor<'a> for Members<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key_seed(Key)? {
            self.0(&name, map.next_value::<&RawValue>()?.get());
        }
        Ok(())
    }
}

struct Elements<F>(F);

impl<'a, F: FnMut(&'a str)> Visitor<'a> for Elements<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut array: A) -> Result<(), A::Error> {
        while let Some(element) = array.next_element::<&RawValue>()? {
            self.0(element.get());
        }
        Ok(())
    }
}

/// Deserializes a key, borrowing it unless it has escapes.
struct Key;

impl<'a> DeserializeSeed<'a> for Key {
    type Value = Cow<'a, str>;

    fn deserialize<D: de::Deserializer<'a>>(self, input: D) -> Result<Self::Value, D::Error> {
        input.deserialize_str(self)
    }
}

impl<'a> Visitor<'a> for Key {
    type Value = Cow<'a, str>;

    fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_borrowed_str<E>(self, key: &'a str) -> Result<Self::Value, E> {
        Ok(Cow::Borrowed(key))
    }

    fn visit_str<E>(self, key: &str) -> Result<Self::Value, E> {
        Ok(Cow::Owned(key.into()))
    }
}
