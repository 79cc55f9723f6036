//! Converts a value of a declared type into input for a column's type.

use super::{ColumnType, Declared};
use crate::{Malformed, json};
use std::borrow::Cow;

/// The conversion for one column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Converter {
    column: ColumnType,
}

impl Converter {
    pub fn new(column: ColumnType) -> Self {
        Self { column }
    }

    /// The text for the column's input function, without NUL, or `None` for NULL. `raw` is one valid JSON value.
    pub fn convert<'a>(&self, raw: &'a str, declared: &Declared) -> Result<Option<Cow<'a, str>>, Malformed> {
        Ok(Some(match (&self.column, declared) {
            _ if raw == "null" => return Ok(None),
            (ColumnType::Json, _) => raw.into(),
            (ColumnType::Array { .. }, Declared::List(_)) => {
                let mut literal = String::new();
                json::array_literal(raw, 1, &mut literal)?;
                literal.into()
            }
            _ if raw.starts_with('"') => json::string(raw)?,
            _ => raw.into(),
        }))
    }
}
