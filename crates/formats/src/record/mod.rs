//! Typed records: the form in which Parquet and Avro values travel from their reader to the columns.
//!
//! Every value starts with its own type, so nothing is looked up in a schema later, when the branch of a union is no
//! longer known. A value is a tag, the length of its content, and the content:
//!
//! | kind | content |
//! |---|---|
//! | `Binary` | the bytes |
//! | other scalars | UTF-8 that PostgreSQL's input function of the natural type reads without loss |
//! | `List` | its elements |
//! | `Object` | names and values in turn |
//! | `Annotated` | an [`Annotation`] and one value |
//!
//! A length is one byte, or [`LONG_LENGTH`] and four. Dead letters store records, so released tags keep their numbers,
//! and reading tolerates any bytes.

mod json;
mod notation;
mod writer;

pub use json::EMBEDDED_NULL;
pub(crate) use notation::Date;
pub use notation::{MICROS, MILLIS, NANOS};
pub use writer::RecordWriter;

use crate::typed::epoch::Unit;
use crate::typed::{Declared, Logical, SqlType};
use crate::{MAX_NESTING, Malformed};

const LONG_LENGTH: u8 = u8::MAX;
/// The bit of a tag that marks a branch of a union of several types.
const MIXED: u8 = 0x80;
/// A repeated Parquet group is a list of objects, and an annotation adds another level.
const MAX_DEPTH: usize = 2 * MAX_NESTING + 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Tag {
    /// What a reader could not decode.
    Invalid = 0,
    Null = 1,
    Boolean = 2,
    Integer = 3,
    Real = 4,
    Float = 5,
    Decimal = 6,
    String = 7,
    Binary = 8,
    Json = 9,
    Uuid = 10,
    Date = 11,
    Time = 12,
    TimeTz = 13,
    Timestamp = 14,
    TimestampTz = 15,
    Interval = 16,
    List = 17,
    /// A struct, record or map.
    Object = 18,
    Annotated = 19,
}

impl Tag {
    #[inline]
    fn from_byte(byte: u8) -> Self {
        use Tag::*;
        const ALL: [Tag; 20] = [
            Invalid,
            Null,
            Boolean,
            Integer,
            Real,
            Float,
            Decimal,
            String,
            Binary,
            Json,
            Uuid,
            Date,
            Time,
            TimeTz,
            Timestamp,
            TimestampTz,
            Interval,
            List,
            Object,
            Annotated,
        ];
        ALL.get(usize::from(byte & !MIXED)).copied().unwrap_or(Invalid)
    }

    /// Strings have none: like an untyped literal, they are input for any type.
    #[inline]
    pub(crate) fn natural_type(self) -> Option<SqlType> {
        Some(match self {
            Self::Boolean => SqlType::Boolean,
            Self::Integer => SqlType::Integer,
            Self::Real => SqlType::Float4,
            Self::Float => SqlType::Float8,
            Self::Decimal => SqlType::Numeric,
            Self::Uuid => SqlType::Uuid,
            Self::Date => SqlType::Date,
            Self::Time => SqlType::Time,
            Self::TimeTz => SqlType::TimeTz,
            Self::Timestamp => SqlType::Timestamp,
            Self::TimestampTz => SqlType::TimestampTz,
            Self::Interval => SqlType::Interval,
            _ => return None,
        })
    }

    #[inline]
    pub(crate) fn is_number(self) -> bool {
        matches!(self, Self::Integer | Self::Real | Self::Float | Self::Decimal)
    }
}

/// What a value means beyond its tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Annotation {
    /// An interval that was stored as a number of ticks.
    Duration { per_second: i32 },
    /// The value is still in the encoding of Kafka Connect.
    Connect(Logical),
}

const UNITS: [Unit; 3] = [Unit::Milliseconds, Unit::Microseconds, Unit::Nanoseconds];

impl Annotation {
    /// A code and its parameter.
    fn encode(self) -> (u8, i32) {
        let index = |unit| UNITS.iter().position(|known| *known == unit).map_or(-1, |index| index as i32);
        match self {
            Self::Duration { per_second } => (0, per_second),
            Self::Connect(Logical::Date) => (1, 0),
            Self::Connect(Logical::Time(unit)) => (2, index(unit)),
            Self::Connect(Logical::Timestamp(unit)) => (3, index(unit)),
            Self::Connect(Logical::Duration(unit)) => (4, index(unit)),
            Self::Connect(Logical::Decimal { scale }) => (5, scale),
            Self::Connect(Logical::VariableScaleDecimal) => (6, 0),
            Self::Connect(Logical::Bits { length }) => (7, length),
            Self::Connect(Logical::Point) => (8, 0),
            Self::Connect(Logical::Geometry) => (9, 0),
            Self::Connect(Logical::SparseVector) => (10, 0),
            Self::Connect(Logical::Shape) => (11, 0),
        }
    }

    fn decode(code: u8, parameter: i32) -> Option<Self> {
        let unit = || UNITS.get(usize::try_from(parameter).ok()?).copied();
        Some(Self::Connect(match code {
            0 => return Some(Self::Duration { per_second: parameter }),
            1 => Logical::Date,
            2 => Logical::Time(unit()?),
            3 => Logical::Timestamp(unit()?),
            4 => Logical::Duration(unit()?),
            5 => Logical::Decimal { scale: parameter },
            6 => Logical::VariableScaleDecimal,
            7 => Logical::Bits { length: parameter },
            8 => Logical::Point,
            9 => Logical::Geometry,
            10 => Logical::SparseVector,
            11 => Logical::Shape,
            _ => return None,
        }))
    }
}

/// One value of a record.
#[derive(Debug, Clone, Copy)]
pub struct Item<'a> {
    pub tag: Tag,
    /// Whether it is a branch of a union of several types.
    pub(crate) is_mixed: bool,
    pub(crate) content: &'a [u8],
}

#[cold]
pub(crate) fn corrupt() -> Malformed {
    Malformed::Invalid("the record has a value that could not be decoded".into())
}

/// Consecutive values.
#[derive(Clone)]
pub(crate) struct Items<'a>(&'a [u8]);

impl<'a> Iterator for Items<'a> {
    type Item = Item<'a>;

    /// A truncated value ends with the bytes.
    #[inline]
    fn next(&mut self) -> Option<Item<'a>> {
        let (tag, length, rest) = match *self.0 {
            [tag, LONG_LENGTH, a, b, c, d, ref rest @ ..] => (tag, u32::from_le_bytes([a, b, c, d]) as usize, rest),
            [tag, length, ref rest @ ..] => (tag, usize::from(length), rest),
            _ => return None,
        };
        let (content, rest) = rest.split_at(length.min(rest.len()));
        self.0 = rest;
        Some(Item { tag: Tag::from_byte(tag), is_mixed: tag & MIXED != 0, content })
    }
}

impl<'a> Item<'a> {
    /// The value that a [`RecordWriter`] has written.
    #[inline]
    pub fn new(record: &'a [u8]) -> Self {
        Items(record).next().unwrap_or(Self { tag: Tag::Invalid, is_mixed: false, content: &[] })
    }

    /// The content of a scalar other than `Binary`.
    #[inline]
    pub(crate) fn text(self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.content).map_err(|_| corrupt())
    }

    /// The literal of a value that has a natural type.
    pub(crate) fn notation(self) -> Option<&'a str> {
        let value = match self.tag {
            Tag::Annotated => self.annotated().ok().filter(|parts| matches!(parts.0, Annotation::Duration { .. }))?.1,
            _ => self,
        };
        value.tag.natural_type()?;
        value.text().ok().filter(|text| !text.contains('\0'))
    }

    /// The elements of a list.
    #[inline]
    pub(crate) fn elements(self) -> Items<'a> {
        Items(self.content)
    }

    /// The names and values of an object.
    #[inline]
    pub(crate) fn members(self) -> impl Iterator<Item = (&'a str, Self)> {
        let mut items = self.elements();
        std::iter::from_fn(move || Some((items.next()?.text().ok()?, items.next()?)))
    }

    /// The parts of an `Annotated` value.
    pub(crate) fn annotated(self) -> Result<(Annotation, Self), Malformed> {
        let [code, a, b, c, d, ref value @ ..] = *self.content else { return Err(corrupt()) };
        let annotation = Annotation::decode(code, i32::from_le_bytes([a, b, c, d])).ok_or_else(corrupt)?;
        let value = Self::new(value);
        if value.tag == Tag::Annotated { Err(corrupt()) } else { Ok((annotation, value)) }
    }

    /// A member by its name, or an element by its index. Everything below null is null.
    pub fn child(self, step: &str) -> Option<Self> {
        match self.tag {
            Tag::Null => Some(self),
            Tag::Object => self.members().filter(|(name, _)| *name == step).last().map(|(_, value)| value),
            Tag::List => self.elements().nth(step.parse().ok()?),
            Tag::Annotated => self.annotated().ok()?.1.child(step),
            _ => None,
        }
    }

    /// The type of this very value, for a reader of its JSON.
    pub fn declared(self) -> Declared {
        self.declared_at(0)
    }

    fn declared_at(self, depth: usize) -> Declared {
        match self.tag {
            _ if depth > MAX_DEPTH => Declared::Unknown,
            Tag::Invalid | Tag::Null => Declared::Unknown,
            Tag::Boolean => Declared::Boolean,
            Tag::Integer => Declared::Integer,
            Tag::Real => Declared::Real,
            Tag::Float => Declared::Float,
            Tag::Decimal => Declared::Decimal,
            Tag::String => Declared::String,
            Tag::Binary => Declared::Binary,
            Tag::Json => Declared::Json,
            Tag::Uuid => Declared::Uuid,
            Tag::Date => Declared::Date,
            Tag::Time | Tag::TimeTz => Declared::Time,
            Tag::Timestamp | Tag::TimestampTz => Declared::Timestamp,
            Tag::Interval => Declared::Interval,
            Tag::List => {
                let values = self.elements().filter(|element| element.tag != Tag::Null);
                let types = values.map(|element| element.declared_at(depth + 1));
                let common = types.reduce(|first, next| if first == next { first } else { Declared::Unknown });
                Declared::List(Box::new(common.unwrap_or_default()))
            }
            Tag::Object => Declared::Struct(
                self.members().map(|(name, value)| (name.into(), value.declared_at(depth + 1))).collect(),
            ),
            Tag::Annotated => match self.annotated() {
                Ok((Annotation::Connect(logical), _)) => Declared::Logical(logical),
                Ok((Annotation::Duration { per_second }, _)) => Declared::Duration { per_second: per_second.into() },
                Err(_) => Declared::Unknown,
            },
        }
    }

    /// The name of an SQL type that can store values like this one. `None` for null.
    pub(crate) fn column_type(self) -> Option<&'static str> {
        match self.tag {
            Tag::Null => None,
            Tag::List | Tag::Object => Some("jsonb"),
            _ if self.is_mixed => Some("text"),
            Tag::TimeTz => Some("timetz"),
            Tag::Timestamp => Some("timestamp"),
            _ => self.declared().column_type(),
        }
    }
}
