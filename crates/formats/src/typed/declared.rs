//! The type that a schema declares for a value.

use super::Logical;
use serde::{Deserialize, Serialize};

/// Values are in the notation that the JSON of a typed record has. Any value may be null.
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
    /// Only in dead letters of version 0.5.0: a union whose strings may be instants.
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

    /// The name of an SQL type that can store its values.
    pub fn column_type(&self) -> Option<&'static str> {
        Some(match self {
            Self::Unknown | Self::TimestampUnion => return None,
            Self::Boolean => "boolean",
            Self::Integer => "bigint",
            Self::Float => "double precision",
            Self::Real => "real",
            Self::Decimal | Self::Logical(Logical::Decimal { .. } | Logical::VariableScaleDecimal) => "numeric",
            Self::Binary => "bytea",
            Self::Json | Self::List(_) | Self::Map(_) | Self::Struct(_) => "jsonb",
            Self::Uuid => "uuid",
            Self::Date | Self::Logical(Logical::Date) => "date",
            Self::Time | Self::Logical(Logical::Time(_)) => "time",
            Self::Timestamp => "timestamptz",
            Self::Logical(Logical::Timestamp(_)) => "timestamp",
            Self::Interval | Self::Duration { .. } | Self::Logical(Logical::Duration(_)) => "interval",
            Self::String | Self::Logical(_) => "text",
        })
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
