//! Converts the values of typed records into input for a column's type.

use super::convert::{Converted, binary_input, is_json};
use super::node::Node;
use super::{ColumnType, Converter, Declared, cast, temporal};
use crate::Malformed;
use crate::encoding::invalid_byte;
use crate::record::{Annotation, Item, Tag, corrupt};
use std::borrow::Cow;

/// The content of a scalar, for an input function.
#[inline]
fn literal(item: Item<'_>) -> Result<&str, Malformed> {
    if item.content.contains(&0) { Err(invalid_byte("UTF8", 0)) } else { item.text() }
}

impl Converter {
    /// Like [`Self::convert`], for a value of either kind.
    #[inline]
    pub(crate) fn convert_node<'a>(&self, node: Node<'a>) -> Result<Option<Cow<'a, str>>, Malformed> {
        match node {
            Node::Json("null", Declared::Json) => self.convert(crate::record::EMBEDDED_NULL, &Declared::Json),
            _ if node.is_null() => Ok(None),
            _ => self.node(node, &self.column).map(Some),
        }
    }

    #[inline]
    pub(super) fn node<'a>(&self, node: Node<'a>, column: &ColumnType) -> Converted<'a> {
        if self.is_exact() {
            crate::exact::check_node(node, column)?;
        }
        match node {
            Node::Json(raw, declared) => self.value(raw, declared, column),
            Node::Typed(item) => self.item(item, column),
        }
    }

    fn item<'a>(&self, item: Item<'a>, column: &ColumnType) -> Converted<'a> {
        match (item.tag, column) {
            (Tag::Invalid, _) => Err(corrupt()),
            (Tag::Binary, _) => binary_input(item.content, column),
            (Tag::Annotated, _) => self.annotated(item, column),
            (Tag::String, ColumnType::Json) => {
                // In a union, the string "1" must stay distinct from the number.
                let text = item.text()?;
                let may_be_json = !item.is_mixed || self.is_debezium() || text.trim_start().starts_with(['{', '[']);
                if may_be_json && is_json(text) { Ok(text.into()) } else { item.to_json() }
            }
            (_, ColumnType::Json) => item.to_decoded_json(),
            (Tag::Object, ColumnType::Point | ColumnType::Shape | ColumnType::Geometry | ColumnType::SparseVector) => {
                self.unnamed_struct(item, column)
            }
            (Tag::Object, _) if column.is_number() => self.unnamed_struct(item, column),
            (Tag::List | Tag::Object, _) => match self.container(Node::Typed(item), column) {
                Some(literal) => literal,
                None => item.to_decoded_json(),
            },
            (Tag::Boolean, ColumnType::Bits { .. }) => Ok(if item.content == b"true" { "1" } else { "0" }.into()),
            _ => self.scalar(item, column),
        }
    }

    #[inline]
    fn scalar<'a>(&self, item: Item<'a>, column: &ColumnType) -> Converted<'a> {
        let text = literal(item)?;
        let is_number = item.tag.is_number();
        // The scalars of a union of several types share a column as their text, unless that would lose a time zone.
        let is_cast = if column.is_temporal() { !is_number } else { !item.is_mixed };
        // The casts of a float to these types may drop digits, which its literal has.
        if self.is_exact()
            && matches!(item.tag, Tag::Real | Tag::Float)
            && matches!(column, ColumnType::Numeric { is_money: false, .. } | ColumnType::Text)
        {
            return Ok(text.into());
        }
        match (self.casts.as_deref(), item.tag.natural_type()) {
            (Some(casts), Some(from)) if is_cast => cast::assign(casts, text, from, column),
            _ if item.is_mixed && self.is_debezium() => self.through_json(item, &Declared::Unknown, column),
            _ => self.untyped(text.into(), is_number && !item.is_mixed, column),
        }
    }

    fn annotated<'a>(&self, item: Item<'a>, column: &ColumnType) -> Converted<'a> {
        match item.annotated()? {
            (Annotation::Connect(logical), value) => self.through_json(value, &Declared::Logical(logical), column),
            (Annotation::Duration { per_second }, value) if column.is_number() => {
                let text = literal(value)?;
                Ok(temporal::ticks(text, per_second.into()).map_or(text.into(), Cow::Owned))
            }
            (Annotation::Duration { .. }, value) => self.item(value, column),
        }
    }

    /// One of Debezium's structs, if its schema does not name it.
    fn unnamed_struct<'a>(&self, item: Item<'a>, column: &ColumnType) -> Converted<'a> {
        if self.is_debezium() { self.through_json(item, &Declared::Unknown, column) } else { item.to_decoded_json() }
    }

    /// The encodings of Kafka Connect have one decoder, which reads them as its JSON converter writes them.
    fn through_json<'a>(&self, item: Item<'a>, declared: &Declared, column: &ColumnType) -> Converted<'a> {
        match item.to_json()? {
            Cow::Borrowed(raw) => self.value(raw, declared, column),
            Cow::Owned(raw) => Ok(self.value(&raw, declared, column)?.into_owned().into()),
        }
    }
}
