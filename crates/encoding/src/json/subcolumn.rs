//! The footer's description of a subcolumn.

use crate::bytes::{Cursor, reserve};
use crate::types::{ColumnType, Order};
use crate::{EncodingError, Result};

/// A sequence of object keys, each followed by a NUL byte, which no key contains. The default is the whole document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyPath(Vec<u8>);

impl KeyPath {
    pub fn child(&self, key: &[u8]) -> Self {
        Self([&self.0, key, &[0]].concat())
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.0.split_inclusive(|byte| *byte == 0).map(|key| &key[..key.len() - 1])
    }

    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    pub fn starts_with(&self, prefix: &Self) -> bool {
        self.0.starts_with(&prefix.0)
    }
}

/// The values of a subcolumn. A path has a subcolumn for each kind that occurs at it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    /// Strings, as `text`.
    Text,
    /// Numbers, as `numeric`.
    Number,
    /// Booleans and arrays, as `jsonb`.
    Jsonb,
}

impl ValueKind {
    pub(crate) fn column_type(self) -> ColumnType {
        ColumnType::varlena(4, [Order::Bytes, Order::Decimal, Order::None][self as usize])
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subcolumn {
    /// The column of the documents.
    pub column: u16,
    pub path: KeyPath,
    pub kind: ValueKind,
    /// From this vector on, the residuals have no value at the path other than JSON's null.
    pub complete_from: u32,
    /// Whether they have such a null.
    pub has_json_nulls: bool,
    /// The most decimal places of a number; 255 stands for more, too.
    pub max_scale: u8,
}

impl Subcolumn {
    pub(crate) fn memory(&self) -> usize {
        size_of::<Self>() + self.path.0.len()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) -> Result<()> {
        reserve(out, self.memory())?;
        out.extend_from_slice(&self.column.to_le_bytes());
        out.extend_from_slice(&[self.kind as u8, self.has_json_nulls.into(), self.max_scale]);
        out.extend_from_slice(&self.complete_from.to_le_bytes());
        out.extend_from_slice(&(self.path.0.len() as u16).to_le_bytes());
        out.extend_from_slice(&self.path.0);
        Ok(())
    }

    pub(crate) fn decode(cursor: &mut Cursor<'_>) -> Result<Self> {
        let (column, code) = (cursor.u16()?, cursor.u8()?);
        let kind = [ValueKind::Text, ValueKind::Number, ValueKind::Jsonb].get(usize::from(code)).copied();
        let kind = kind.ok_or(EncodingError::UnknownCode { what: "subcolumn kind", code })?;
        let (has_json_nulls, max_scale, complete_from, len) =
            (cursor.u8()? != 0, cursor.u8()?, cursor.u32()?, cursor.u16()?);
        let path @ [.., 0] = cursor.bytes(len.into())? else {
            return Err(EncodingError::inconsistent("subcolumn", "path is not terminated"));
        };
        Ok(Self { column, path: KeyPath(path.to_vec()), kind, complete_from, has_json_nulls, max_scale })
    }
}
