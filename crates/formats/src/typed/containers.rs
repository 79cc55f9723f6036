//! Converts JSON arrays and objects into arrays, composite values and `hstore`.

use super::convert::{Converted, unfit};
use super::{ColumnType, Converter, Declared, Logical, logical};
use crate::fields::fold;
use crate::json::{self, MAX_DIMENSIONS, quote_element};
use crate::{MAX_MESSAGE_BYTES, Malformed};
use serde_json::Value;

/// Each level of nesting doubles the backslashes, and decoding can lengthen a value.
const MAX_LITERAL_BYTES: usize = 4 * MAX_MESSAGE_BYTES;

/// Starts an item, after `separator` unless it is the first after the opening bracket at `start`.
fn separate(out: &mut String, start: usize, separator: char) -> Result<(), Malformed> {
    out.extend((out.len() > start + 1).then_some(separator));
    if out.len() > MAX_LITERAL_BYTES { Err(Malformed::too_large()) } else { Ok(()) }
}

fn try_members<'a>(
    raw: &'a str,
    each: &mut dyn FnMut(&str, &'a str) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let mut result = Ok(());
    json::members(raw, |name, value| {
        if result.is_ok() {
            result = each(name, value);
        }
    })?;
    result
}

impl Converter {
    pub(super) fn container<'a>(&self, raw: &'a str, declared: &Declared, column: &ColumnType) -> Converted<'a> {
        let mut out = String::new();
        match (column, raw.starts_with('[')) {
            (ColumnType::Array { element, delimiter }, true) => {
                self.array(raw, declared.child(""), (element, *delimiter), 1, &mut out)?
            }
            (ColumnType::Composite(fields), false) => self.composite(raw, declared, fields, &mut out)?,
            (ColumnType::Hstore, false) => self.hstore(raw, declared, &mut out)?,
            _ => return decoded_json(raw, declared),
        }
        Ok(out.into())
    }

    fn array(
        &self,
        raw: &str,
        declared: &Declared,
        (element, delimiter): (&ColumnType, char),
        dimension: usize,
        out: &mut String,
    ) -> Result<(), Malformed> {
        if dimension > MAX_DIMENSIONS {
            return Err(unfit(format!("number of array dimensions exceeds the maximum allowed ({MAX_DIMENSIONS})")));
        }
        let has_list_elements =
            matches!(element, ColumnType::Vector | ColumnType::Array { .. }) || *declared == Declared::Json;
        // As in an array literal, a string holds the text of a JSON element.
        let leaf =
            if (element, declared) == (&ColumnType::Json, &Declared::Unknown) { &Declared::String } else { declared };
        let start = out.len();
        out.push('{');
        json::leading_array::<Malformed>(raw, &mut |item| {
            separate(out, start, delimiter)?;
            match item {
                "null" => out.push_str("NULL"),
                _ if item.starts_with('[') && !has_list_elements => {
                    self.array(item, declared.child(""), (element, delimiter), dimension + 1, out)?
                }
                _ if matches!(
                    element,
                    ColumnType::Boolean
                        | ColumnType::Integer
                        | ColumnType::Real
                        | ColumnType::Float
                        | ColumnType::Other
                ) && !item.starts_with(['"', '{', '['])
                    && !declared.is_encoded() =>
                {
                    match self.cast(item, declared, element) {
                        Some(cast) => out.push_str(&cast?),
                        None => out.push_str(item),
                    }
                }
                _ => quote_element(&self.value(item, leaf, element)?, out),
            }
            Ok(())
        })?;
        out.push('}');
        Ok(())
    }

    fn composite(
        &self,
        raw: &str,
        declared: &Declared,
        fields: &[(String, ColumnType)],
        out: &mut String,
    ) -> Result<(), Malformed> {
        let mut values = vec![None; fields.len()];
        try_members(raw, &mut |name, value| {
            let similar = || fields.iter().position(|field| fold(&field.0) == fold(name));
            let Some(index) = fields
                .iter()
                .position(|field| field.0 == name)
                .or_else(similar)
                .filter(|index| values[*index].is_none())
            else {
                return Err(unfit(format!(
                    "the composite type has no attribute for field {:.200}",
                    Value::from(name).to_string()
                )));
            };
            values[index] =
                (value != "null").then(|| self.value(value, declared.child(name), &fields[index].1)).transpose()?;
            Ok(())
        })?;
        out.push('(');
        for (index, value) in values.iter().enumerate() {
            out.extend((index > 0).then_some(','));
            value.iter().for_each(|text| quote_element(text, out));
        }
        out.push(')');
        if out.len() > MAX_LITERAL_BYTES { Err(Malformed::too_large()) } else { Ok(()) }
    }

    fn hstore(&self, raw: &str, declared: &Declared, out: &mut String) -> Result<(), Malformed> {
        try_members(raw, &mut |name, value| {
            if name.contains('\0') {
                return Err(crate::encoding::invalid_byte("UTF8", 0));
            }
            separate(out, 0, ',')?;
            quote_element(name, out);
            out.push_str("=>");
            match value {
                "null" => out.push_str("NULL"),
                _ if declared.child(name).natural_type(value).is_some() => quote_element(value.trim_matches('"'), out),
                _ => quote_element(&self.value(value, declared.child(name), &ColumnType::Text)?, out),
            }
            Ok(())
        })
    }
}

/// The JSON value with the encodings of Kafka Connect decoded. Recursion is bounded by the nesting of its type.
pub(super) fn decoded_json<'a>(raw: &'a str, declared: &Declared) -> Converted<'a> {
    let (mut out, quoted) = (String::new(), |text: &str| Value::from(text).to_string());
    match (declared, raw.as_bytes().first()) {
        _ if raw == "null" || !declared.is_encoded() => return Ok(raw.into()),
        (Declared::Logical(number @ (Logical::Decimal { .. } | Logical::VariableScaleDecimal)), _) => {
            out = number.decode(raw)?
        }
        (Declared::Logical(other), _) => out = quoted(&other.decode(raw)?),
        (Declared::Binary, Some(b'"')) => {
            out =
                logical::bytes(&json::string(raw)?).map_or_else(|| raw.into(), |bytes| quoted(&logical::bytea(&bytes)))
        }
        (Declared::List(element), Some(b'[')) => {
            out.push('[');
            json::leading_array::<Malformed>(raw, &mut |item| {
                separate(&mut out, 0, ',')?;
                decoded_json(item, element).map(|item| out.push_str(&item))
            })?;
            out.push(']');
        }
        (_, Some(b'{')) => {
            out.push('{');
            try_members(raw, &mut |name, value| {
                separate(&mut out, 0, ',')?;
                decoded_json(value, declared.child(name)).map(|value| out.extend([&quoted(name), ":", &value]))
            })?;
            out.push('}');
        }
        _ => return Ok(raw.into()),
    }
    Ok(out.into())
}
