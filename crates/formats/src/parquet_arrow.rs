//! The Arrow schema that pyarrow, Polars and arrow-rs embed in a file, for types that Parquet stores as bare integers.
//!
//! It is a FlatBuffers message. Field numbers and defaults are those of Arrow's Message.fbs and Schema.fbs.

use super::MAX_NESTING;
use super::parquet_values::Logical;
use super::record::{MICROS, MILLIS, NANOS};
use base64::Engine;
use std::collections::HashMap;

pub const METADATA_KEY: &str = "ARROW:schema";

const MESSAGE_HEADER: usize = 2;
const SCHEMA_FIELDS: usize = 1;
const FIELD_NAME: usize = 0;
const FIELD_TYPE_TAG: usize = 2;
const FIELD_TYPE: usize = 3;
const FIELD_CHILDREN: usize = 5;
const TYPE_UNIT: usize = 0;
const TIMESTAMP_ZONE: usize = 1;

const DATE: u8 = 8;
const TIME: u8 = 9;
const TIMESTAMP: u8 = 10;
const DURATION: u8 = 18;
const SECOND: u8 = 0;
const MILLISECOND: u8 = 1;

/// The types of the leaves of each top-level field. `None` if the schema is malformed.
pub fn leaf_types(encoded: &str) -> Option<HashMap<String, Vec<Logical>>> {
    let framed = base64::engine::general_purpose::STANDARD.decode(encoded).ok()?;
    let bytes = framed.strip_prefix(&[0xff; 4]).unwrap_or(&framed).get(4..)?;
    let schema = Position { bytes, at: 0 }.follow()?.field(MESSAGE_HEADER)?.follow()?;
    // Fields can share their children and names, so the size of the message alone does not bound the work.
    let (mut fields, mut fuel) = (HashMap::new(), bytes.len());
    for field in schema.tables(SCHEMA_FIELDS) {
        let (name, mut leaves) = (field?.string(FIELD_NAME).unwrap_or_default(), Vec::new());
        fuel = fuel.checked_sub(name.len())?;
        collect_leaves(field?, MAX_NESTING, &mut fuel, &mut leaves)?;
        fields.insert(name.to_owned(), leaves);
    }
    Some(fields)
}

fn collect_leaves(field: Position, depth: usize, fuel: &mut usize, leaves: &mut Vec<Logical>) -> Option<()> {
    *fuel = fuel.checked_sub(size_of::<u64>())?;
    let before = leaves.len();
    for child in field.tables(FIELD_CHILDREN) {
        collect_leaves(child?, depth.checked_sub(1)?, fuel, leaves)?;
    }
    if leaves.len() == before {
        leaves.push(temporal_type(field).unwrap_or(Logical::None));
    }
    Some(())
}

fn temporal_type(field: Position) -> Option<Logical> {
    let ([tag], details) = (field.field(FIELD_TYPE_TAG)?.read()?, field.field(FIELD_TYPE)?.follow()?);
    let default = if tag == TIMESTAMP { SECOND } else { MILLISECOND };
    let [unit] = details.field(TYPE_UNIT).map_or(Some([default]), Position::read)?;
    let per_second = *[1, MILLIS, MICROS, NANOS].get(usize::from(unit))?;
    match tag {
        DURATION => Some(Logical::Duration { per_second }),
        TIME => Some(Logical::Time { per_second, is_utc: false }),
        TIMESTAMP => Some(Logical::Timestamp {
            per_second,
            is_utc: details.string(TIMESTAMP_ZONE).is_some_and(|zone| !zone.is_empty()),
        }),
        DATE if unit == MILLISECOND => Some(Logical::Timestamp { per_second, is_utc: false }),
        _ => None,
    }
}

#[derive(Clone, Copy)]
struct Position<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Position<'a> {
    fn read<const N: usize>(self) -> Option<[u8; N]> {
        self.bytes.get(self.at..)?.first_chunk().copied()
    }

    fn number(self) -> Option<usize> {
        Some(u32::from_le_bytes(self.read()?) as usize)
    }

    fn skip(self, bytes: usize) -> Self {
        Self { at: self.at + bytes, ..self }
    }

    fn follow(self) -> Option<Self> {
        Some(self.skip(self.number()?))
    }

    /// A field of the table here. `None` if it has its default.
    fn field(self, number: usize) -> Option<Self> {
        let vtable = Self { at: self.at.checked_add_signed(-(i32::from_le_bytes(self.read()?) as isize))?, ..self };
        let entry = |at| vtable.skip(at).read().map(|bytes| usize::from(u16::from_le_bytes(bytes)));
        let slot = 4 + 2 * number;
        let offset = entry(slot)?;
        (slot < entry(0)? && offset != 0).then(|| self.skip(offset))
    }

    fn string(self, field: usize) -> Option<&'a str> {
        let start = self.field(field)?.follow()?;
        std::str::from_utf8(self.bytes.get(start.at + 4..)?.get(..start.number()?)?).ok()
    }

    fn tables(self, field: usize) -> impl Iterator<Item = Option<Self>> {
        let vector = self.field(field).and_then(Self::follow);
        (1..=vector.and_then(Self::number).unwrap_or(0)).map(move |index| vector?.skip(4 * index).follow())
    }
}
