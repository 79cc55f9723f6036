//! The type that a schema declares for a value.

use super::Logical;
use serde::{Deserialize, Serialize};

/// Values are in the notation of the `JsonWriter` method of the same name. Any value may be null.
///
/// Dead letters store this type, so released variants keep their names.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Declared {
    /// No schema, or a union of several types.
    #[default]
    Unknown,
    Boolean,
    Integer,
    /// Double precision.
    Float,
    /// Single or half precision.
    Real,
    Decimal,
    String,
    /// Bytes without an annotation, which some writers use for strings. Kafka Connect has them in base64.
    Binary,
    /// An embedded JSON value.
    Json,
    Uuid,
    Date,
    Time,
    Timestamp,
    /// A union with a timestamp. For a date or time column, its strings in the notation of an instant are instants.
    TimestampUnion,
    Interval,
    Duration {
        per_second: i64,
    },
    List(Box<Declared>),
    /// A JSON object with values of this type.
    Map(Box<Declared>),
    Struct(Vec<(String, Declared)>),
    /// Still in the encoding of Kafka Connect.
    Logical(Logical),
}

impl Declared {
    /// Whether a value may contain something in the encoding of Kafka Connect.
    pub(super) fn is_encoded(&self) -> bool {
        match self {
            Self::Struct(fields) => fields.iter().any(|field| field.1.is_encoded()),
            Self::List(inner) | Self::Map(inner) => inner.is_encoded(),
            other => matches!(other, Self::Logical(_) | Self::Binary),
        }
    }

    pub fn is_number(&self) -> bool {
        matches!(self, Self::Integer | Self::Float | Self::Real | Self::Decimal)
    }

    /// The type of a struct's field, a map's value or a list's element.
    pub fn child(&self, name: &str) -> &Self {
        match self {
            Self::Struct(fields) => {
                fields.iter().find(|field| field.0 == name).map_or(&Self::Unknown, |field| &field.1)
            }
            Self::List(inner) | Self::Map(inner) => inner,
            _ => &Self::Unknown,
        }
    }
}
