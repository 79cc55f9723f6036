//! Converts lists and objects into arrays, composite values and `hstore`.

use super::convert::{Converted, unfit};
use super::{ColumnType, Converter, Declared, Node, logical};
use crate::fields::fold;
use crate::json::{self, MAX_DIMENSIONS, quote_element};
use crate::record::Tag;
use crate::{MAX_MESSAGE_BYTES, Malformed};
use serde_json::Value;

/// Each level of nesting doubles the backslashes, and decoding can lengthen a value.
const MAX_LITERAL_BYTES: usize = 4 * MAX_MESSAGE_BYTES;

/// Starts an item, after `separator` unless it is the first after the opening bracket at `start`.
fn separate(out: &mut String, start: usize, separator: char) -> Result<(), Malformed> {
    out.extend((out.len() > start + 1).then_some(separator));
    if out.len() > MAX_LITERAL_BYTES { Err(Malformed::too_large()) } else { Ok(()) }
}

impl Converter {
    /// `None` if the column takes the value as JSON.
    pub(super) fn container(&self, node: Node, column: &ColumnType) -> Option<Converted<'static>> {
        let mut out = String::new();
        let result = match (column, node.is_list()) {
            (ColumnType::Array { element, delimiter }, true) => self.array(node, (element, *delimiter), 1, &mut out),
            (ColumnType::Composite(fields), false) => self.composite(node, fields, &mut out),
            (ColumnType::Hstore, false) => self.hstore(node, &mut out),
            _ => return None,
        };
        Some(result.map(|()| out.into()))
    }

    fn array(
        &self,
        node: Node,
        (element, delimiter): (&ColumnType, char),
        dimension: usize,
        out: &mut String,
    ) -> Result<(), Malformed> {
        if dimension > MAX_DIMENSIONS {
            return Err(unfit(format!("number of array dimensions exceeds the maximum allowed ({MAX_DIMENSIONS})")));
        }
        let has_list_elements = matches!(element, ColumnType::Vector | ColumnType::Array { .. });
        let takes_bare_values = matches!(
            element,
            ColumnType::Boolean | ColumnType::Integer | ColumnType::Real | ColumnType::Float | ColumnType::Other
        );
        let start = out.len();
        out.push('{');
        node.elements(&mut |item| {
            separate(out, start, delimiter)?;
            let is_embedded = matches!(item, Node::Json(_, Declared::Json));
            match item {
                _ if item.is_null() => out.push_str("NULL"),
                _ if item.is_list() && !has_list_elements && !is_embedded => {
                    self.array(item, (element, delimiter), dimension + 1, out)?
                }
                Node::Json(raw, declared)
                    if takes_bare_values && !raw.starts_with(['"', '{', '[']) && !declared.is_encoded() =>
                {
                    match self.cast(raw, declared, element) {
                        Some(cast) => out.push_str(&cast?),
                        None => out.push_str(raw),
                    }
                }
                Node::Typed(value) if takes_bare_values && (value.tag.is_number() || value.tag == Tag::Boolean) => {
                    out.push_str(&self.node(item, element)?)
                }
                // As in an array literal, a string holds the text of a JSON element.
                Node::Json(raw, Declared::Unknown) if *element == ColumnType::Json => {
                    quote_element(&self.value(raw, &Declared::String, element)?, out)
                }
                _ => quote_element(&self.node(item, element)?, out),
            }
            Ok(())
        })?;
        out.push('}');
        Ok(())
    }

    fn composite(&self, node: Node, fields: &[(String, ColumnType)], out: &mut String) -> Result<(), Malformed> {
        let mut values = vec![None; fields.len()];
        node.members(&mut |name, value| {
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
            values[index] = (!value.is_null()).then(|| self.node(value, &fields[index].1)).transpose()?;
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

    fn hstore(&self, node: Node, out: &mut String) -> Result<(), Malformed> {
        node.members(&mut |name, value| {
            if name.contains('\0') {
                return Err(crate::encoding::invalid_byte("UTF8", 0));
            }
            separate(out, 0, ',')?;
            quote_element(name, out);
            out.push_str("=>");
            match value {
                _ if value.is_null() => out.push_str("NULL"),
                Node::Json(raw, declared) if declared.natural_type(raw).is_some() => {
                    quote_element(raw.trim_matches('"'), out)
                }
                Node::Typed(item) if let Some(text) = item.notation() => quote_element(text, out),
                _ => quote_element(&self.node(value, &ColumnType::Text)?, out),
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
        (Declared::Logical(logical), _) => out = logical.decode_as_json(raw)?,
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
            Node::Json(raw, declared).members(&mut |name, value| {
                let Node::Json(value, declared) = value else { return Ok(()) };
                separate(&mut out, 0, ',')?;
                decoded_json(value, declared).map(|value| out.extend([&quoted(name), ":", &value]))
            })?;
            out.push('}');
        }
        _ => return Ok(raw.into()),
    }
    Ok(out.into())
}
