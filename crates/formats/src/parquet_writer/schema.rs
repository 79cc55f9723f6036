//! The types that can be written, and their Parquet schema.

use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::errors::Result;
use parquet::schema::types::{SchemaDescPtr, SchemaDescriptor, Type, TypePtr};

/// Times are in microseconds, and dates and timestamps count from 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scalar {
    Boolean,
    Int16,
    Int32,
    Int64,
    Float,
    Double,
    /// A word of up to 18 digits.
    Decimal {
        precision: u8,
        scale: u8,
    },
    /// 16 big-endian bytes of up to 38 digits.
    WideDecimal {
        precision: u8,
        scale: u8,
    },
    Date,
    Time,
    Timestamp {
        is_utc: bool,
    },
    Uuid,
    String,
    Json,
    Binary,
}

/// Every value is optional and adds a definition level. A list adds another one for having elements.
#[derive(Clone)]
pub enum FieldType {
    Scalar(Scalar),
    List(Box<FieldType>),
    Struct(Vec<(String, FieldType)>),
}

impl FieldType {
    fn leaves(&self) -> usize {
        match self {
            Self::Scalar(_) => 1,
            Self::List(element) => element.leaves(),
            Self::Struct(fields) => fields.iter().map(|field| field.1.leaves()).sum(),
        }
    }

    /// Changes the number of directly nested lists, at the one that has `outer` lists around it and contains a leaf.
    fn renest(&mut self, leaf: usize, outer: u8, change: isize) {
        match self {
            Self::Struct(fields) => renest(fields, leaf, outer, change),
            Self::List(element) if outer > 0 => element.renest(leaf, outer - 1, change),
            Self::List(element) if change != 0 => {
                *self = if change < 0 { Self::clone(element) } else { Self::List(Box::new(self.clone())) };
                self.renest(leaf, 0, change - change.signum());
            }
            _ => {}
        }
    }
}

pub fn renest(fields: &mut [(String, FieldType)], mut leaf: usize, outer: u8, change: isize) {
    for (_, field) in fields {
        match leaf.checked_sub(field.leaves()) {
            Some(rest) => leaf = rest,
            None => return field.renest(leaf, outer, change),
        }
    }
}

pub fn build(fields: &[(String, FieldType)]) -> Result<SchemaDescPtr> {
    Ok(SchemaDescriptor::new(Type::group_type_builder("schema").with_fields(members(fields)?).build()?.into()).into())
}

fn members(fields: &[(String, FieldType)]) -> Result<Vec<TypePtr>> {
    fields.iter().map(|(name, kind)| field(name, kind)).collect()
}

fn field(name: &str, kind: &FieldType) -> Result<TypePtr> {
    let group = Type::group_type_builder(name).with_repetition(Repetition::OPTIONAL);
    Ok(TypePtr::new(match kind {
        FieldType::Scalar(scalar) => primitive(name, *scalar)?,
        FieldType::Struct(fields) => group.with_fields(members(fields)?).build()?,
        FieldType::List(element) => {
            let list = Type::group_type_builder("list").with_repetition(Repetition::REPEATED);
            let list = list.with_fields(vec![field("element", element)?]).build()?;
            group.with_logical_type(Some(LogicalType::List)).with_fields(vec![list.into()]).build()?
        }
    }))
}

fn primitive(name: &str, scalar: Scalar) -> Result<Type> {
    let plain = |physical| {
        let length = if physical == Physical::FIXED_LEN_BYTE_ARRAY { 16 } else { -1 };
        Type::primitive_type_builder(name, physical).with_repetition(Repetition::OPTIONAL).with_length(length)
    };
    let annotated = |physical, logical| plain(physical).with_logical_type(Some(logical));
    let decimal = |physical, precision: u8, scale: u8| {
        let (precision, scale) = (precision.into(), scale.into());
        annotated(physical, LogicalType::decimal(scale, precision)).with_precision(precision).with_scale(scale)
    };
    match scalar {
        Scalar::Boolean => plain(Physical::BOOLEAN),
        Scalar::Int16 => annotated(Physical::INT32, LogicalType::integer(16, true)),
        Scalar::Int32 => plain(Physical::INT32),
        Scalar::Int64 => plain(Physical::INT64),
        Scalar::Float => plain(Physical::FLOAT),
        Scalar::Double => plain(Physical::DOUBLE),
        Scalar::Decimal { precision: precision @ ..=9, scale } => decimal(Physical::INT32, precision, scale),
        Scalar::Decimal { precision, scale } => decimal(Physical::INT64, precision, scale),
        Scalar::WideDecimal { precision, scale } => decimal(Physical::FIXED_LEN_BYTE_ARRAY, precision, scale),
        Scalar::Date => annotated(Physical::INT32, LogicalType::Date),
        Scalar::Time => annotated(Physical::INT64, LogicalType::time(false, TimeUnit::MICROS)),
        Scalar::Timestamp { is_utc } => annotated(Physical::INT64, LogicalType::timestamp(is_utc, TimeUnit::MICROS)),
        Scalar::Uuid => annotated(Physical::FIXED_LEN_BYTE_ARRAY, LogicalType::Uuid),
        Scalar::String => annotated(Physical::BYTE_ARRAY, LogicalType::String),
        Scalar::Json => annotated(Physical::BYTE_ARRAY, LogicalType::Json),
        Scalar::Binary => plain(Physical::BYTE_ARRAY),
    }
    .build()
}
