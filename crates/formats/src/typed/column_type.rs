//! The type of a column, as far as it affects the notation that its input function needs.

/// A domain has the variant of its base type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ColumnType {
    /// `text`, `varchar` and other string types.
    Text,
    Bytea,
    Json,
    Array {
        element: Box<ColumnType>,
        delimiter: char,
    },
    Boolean,
    Integer,
    Real,
    Float,
    Numeric {
        scale: Option<i32>,
        is_money: bool,
    },
    Date,
    Time {
        precision: Option<i32>,
    },
    TimeTz,
    Timestamp {
        has_zone: bool,
        precision: Option<i32>,
    },
    Interval,
    Uuid,
    Bits {
        length: Option<i32>,
    },
    Point,
    /// The other geometric types. Before version 3.7, Debezium sends them like an opaque one.
    Shape,
    /// PostGIS.
    Geometry,
    Hstore,
    Vector,
    SparseVector,
    Composite(Vec<(String, ColumnType)>),
    /// A type that Debezium does not know, and sends as the bytes of its text.
    Opaque,
    Other,
}

impl ColumnType {
    /// The type of an array's elements, or else the type itself.
    #[inline]
    pub fn scalar(&self) -> &Self {
        if let Self::Array { element, .. } = self { element } else { self }
    }

    #[inline]
    pub fn is_temporal(&self) -> bool {
        matches!(self, Self::Date | Self::Time { .. } | Self::Timestamp { .. } | Self::Interval)
    }

    pub fn is_number(&self) -> bool {
        matches!(self, Self::Integer | Self::Real | Self::Float | Self::Numeric { .. })
    }
}
