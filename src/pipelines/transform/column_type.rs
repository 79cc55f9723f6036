//! Classifies PostgreSQL types for the conversion of typed records.

use crate::pg::catalog::columns::Type;
use crate::pg::{catalog, pg_sys};
use orochi_formats::typed::ColumnType;

pub fn column_type(kind: Type) -> ColumnType {
    let base = kind.base();
    let element = catalog::element_type(base.oid);
    match base.oid {
        pg_sys::JSONOID | pg_sys::JSONBOID => ColumnType::Json,
        pg_sys::BYTEAOID => ColumnType::Bytea,
        _ if element != pg_sys::InvalidOid => {
            ColumnType::Array { element: Box::new(column_type(Type::of(element))), delimiter: ',' }
        }
        _ if base.category() == pg_sys::TYPCATEGORY_STRING => ColumnType::Text,
        _ => ColumnType::Other,
    }
}
