//! Classifies PostgreSQL types for the conversion of typed records.

use crate::pg::catalog::columns::Type;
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
    match base.oid {
        pg_sys::JSONOID | pg_sys::JSONBOID => ColumnType::Json,
        pg_sys::BYTEAOID => ColumnType::Bytea,
        pg_sys::INT2OID | pg_sys::INT4OID | pg_sys::INT8OID => ColumnType::Integer,
        pg_sys::FLOAT4OID | pg_sys::FLOAT8OID => ColumnType::Float,
        // The scale is the signed low 11 bits.
        pg_sys::NUMERICOID => {
            ColumnType::Numeric { scale: modifier.map(|bits| (bits - pg_sys::VARHDRSZ as i32) << 21 >> 21) }
        }
        pg_sys::MONEYOID => ColumnType::Numeric { scale: Some(MONEY_SCALE) },
        pg_sys::DATEOID => ColumnType::Date,
        pg_sys::TIMEOID => ColumnType::Time { precision: modifier },
        pg_sys::TIMESTAMPOID | pg_sys::TIMESTAMPTZOID => ColumnType::Timestamp { precision: modifier },
        pg_sys::INTERVALOID => ColumnType::Interval,
        pg_sys::UUIDOID => ColumnType::Uuid,
        pg_sys::BITOID | pg_sys::VARBITOID => ColumnType::Bits { length: modifier },
        pg_sys::POINTOID => ColumnType::Point,
        pg_sys::BOOLOID
        | pg_sys::CHAROID
        | pg_sys::OIDOID
        | pg_sys::TIMETZOID
        | pg_sys::XMLOID
        | pg_sys::TSVECTOROID
        | pg_sys::MACADDROID
        | pg_sys::MACADDR8OID => ColumnType::Other,
        _ if depth >= MAX_NESTING => ColumnType::Other,
        _ => match (kind.element(), catalog::type_kind(base.oid), base.category()) {
            (Some(element), ..) => ColumnType::Array {
                element: Box::new(classify(element, depth + 1)),
                delimiter: catalog::delimiter(element.oid).into(),
            },
            (_, pg_sys::TYPTYPE_COMPOSITE, _) => ColumnType::Composite(
                base.attributes().into_iter().map(|(name, kind)| (name, classify(kind, depth + 1))).collect(),
            ),
            (_, pg_sys::TYPTYPE_RANGE, _) if catalog::is_builtin(base.oid) => ColumnType::Other,
            (.., pg_sys::TYPCATEGORY_STRING) => ColumnType::Text,
            (.., pg_sys::TYPCATEGORY_ENUM | pg_sys::TYPCATEGORY_NETWORK) => ColumnType::Other,
            // The types of extensions have no fixed OIDs.
            _ => match base.sql_name().rsplit('.').next().unwrap_or_default() {
                "hstore" => ColumnType::Hstore,
                "vector" | "halfvec" => ColumnType::Vector,
                "sparsevec" => ColumnType::SparseVector,
                "geometry" | "geography" => ColumnType::Geometry,
                "ltree" | "isbn" => ColumnType::Other,
                _ => ColumnType::Opaque,
            },
        },
    }
}
