//! How PostgreSQL's types are stored in stripes.

use crate::pg::catalog::{self, BuiltinType};
use crate::pg::executor::{Descriptor, values};
use crate::pg::pg_sys;
use crate::pg::pg_sys::Oid;
use orochi_encoding::{ColumnType, Order, Physical};

/// The stored type of each column of a row descriptor.
pub fn column_types(descriptor: Descriptor) -> Vec<ColumnType> {
    descriptor.attributes().iter().map(column_type).collect()
}

/// The stored type of one column. Dropped columns keep their physical type.
pub fn column_type(attribute: &pg_sys::FormData_pg_attribute) -> ColumnType {
    stored_type(attribute.attlen, attribute.attalign, attribute.atttypid)
}

/// The stored type for a `typlen` and `typalign`.
pub fn stored_type(len: i16, align: std::ffi::c_char, type_oid: Oid) -> ColumnType {
    let order = order(type_oid);
    match len {
        -1 => ColumnType::varlena(values::alignment(align), order),
        -2 => ColumnType { physical: Physical::CString, order },
        len => ColumnType::fixed(len as u16, order),
    }
}

/// How a type's default B-tree order follows from its bytes. For strings, that holds under the collation "C", and
/// equality under any deterministic collation.
pub fn order(type_oid: Oid) -> Order {
    use BuiltinType as Type;
    match Type::of(type_oid) {
        Some(Type::Bool) => Order::Bool,
        Some(Type::Int2 | Type::Int4 | Type::Int8 | Type::Money) => Order::Signed,
        Some(Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz) => Order::Signed,
        Some(Type::Oid | Type::Xid8 | Type::Lsn) => Order::Unsigned,
        Some(Type::Float4) => Order::Float4,
        Some(Type::Float8) => Order::Float8,
        Some(Type::Numeric) => Order::Decimal,
        Some(Type::Text | Type::Varchar | Type::Bytea | Type::Name) => Order::Bytes,
        Some(Type::Uuid | Type::Macaddr | Type::Macaddr8) => Order::Bytes,
        Some(Type::Bpchar) => Order::Padded,
        _ => Order::None,
    }
}

/// Whether a type is `jsonb` or a domain over it, and so can have subcolumns.
#[inline]
pub fn is_jsonb(type_oid: Oid) -> bool {
    BuiltinType::Jsonb.is(if catalog::is_builtin(type_oid) { type_oid } else { catalog::base_type(type_oid) })
}
