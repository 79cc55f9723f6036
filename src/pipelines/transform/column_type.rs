//! Classifies PostgreSQL types for the conversion of typed records.

use crate::pg::catalog::columns::{Category, Type};
use crate::pg::catalog::{BuiltinType, TypeKind};
use crate::pg::{catalog, pg_sys};
use orochi_formats::typed::ColumnType;

/// More deeply nested types accept only their text form.
const MAX_NESTING: usize = 16;
/// Debezium's default `money.fraction.digits`.
const MONEY_SCALE: i32 = 2;

pub fn column_type(kind: Type) -> ColumnType {
    classify(kind, 0)
}

fn classify(kind: Type, depth: usize) -> ColumnType {
    let (base, modifier) = (kind.base(), kind.modifier());
    match BuiltinType::of(base.oid) {
        Some(BuiltinType::Json | BuiltinType::Jsonb) => ColumnType::Json,
        Some(BuiltinType::Bytea) => ColumnType::Bytea,
        Some(BuiltinType::Int2 | BuiltinType::Int4 | BuiltinType::Int8) => ColumnType::Integer,
        Some(BuiltinType::Bool) => ColumnType::Boolean,
        Some(BuiltinType::Float4) => ColumnType::Real,
        Some(BuiltinType::Float8) => ColumnType::Float,
        // The scale is the signed low 11 bits.
        Some(BuiltinType::Numeric) => ColumnType::Numeric {
            scale: modifier.map(|bits| (bits - pg_sys::VARHDRSZ as i32) << 21 >> 21),
            is_money: false,
        },
        Some(BuiltinType::Money) => ColumnType::Numeric { scale: Some(MONEY_SCALE), is_money: true },
        Some(BuiltinType::Date) => ColumnType::Date,
        Some(BuiltinType::Time) => ColumnType::Time { precision: modifier },
        Some(BuiltinType::TimeTz) => ColumnType::TimeTz,
        Some(BuiltinType::Timestamp) => ColumnType::Timestamp { has_zone: false, precision: modifier },
        Some(BuiltinType::TimestampTz) => ColumnType::Timestamp { has_zone: true, precision: modifier },
        Some(BuiltinType::Interval) => ColumnType::Interval,
        Some(BuiltinType::Uuid) => ColumnType::Uuid,
        Some(BuiltinType::Bit | BuiltinType::Varbit) => ColumnType::Bits { length: modifier },
        Some(BuiltinType::Point) => ColumnType::Point,
        Some(
            BuiltinType::Char
            | BuiltinType::Oid
            | BuiltinType::Xml
            | BuiltinType::Tsvector
            | BuiltinType::Macaddr
            | BuiltinType::Macaddr8,
        ) => ColumnType::Other,
        _ if depth >= MAX_NESTING => ColumnType::Other,
        _ => match (kind.element(), TypeKind::of(base.oid), base.category()) {
            (Some(element), ..) => ColumnType::Array {
                element: Box::new(classify(element, depth + 1)),
                delimiter: catalog::delimiter(element.oid).into(),
            },
            (_, TypeKind::Composite, _) => ColumnType::Composite(
                base.attributes().into_iter().map(|(name, kind)| (name, classify(kind, depth + 1))).collect(),
            ),
            (_, TypeKind::Range, _) if catalog::is_builtin(base.oid) => ColumnType::Other,
            (.., Category::String) => ColumnType::Text,
            (.., Category::Enum | Category::Network) => ColumnType::Other,
            // The types of extensions have no fixed OIDs.
            _ => match base.sql_name().rsplit('.').next().unwrap_or_default() {
                "hstore" => ColumnType::Hstore,
                "vector" | "halfvec" => ColumnType::Vector,
                "sparsevec" => ColumnType::SparseVector,
                "geometry" | "geography" => ColumnType::Geometry,
                "line" | "lseg" | "box" | "path" | "polygon" | "circle" if catalog::is_builtin(base.oid) => {
                    ColumnType::Shape
                }
                "ltree" | "isbn" => ColumnType::Other,
                _ => ColumnType::Opaque,
            },
        },
    }
}
