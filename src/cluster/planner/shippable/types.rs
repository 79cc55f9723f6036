//! Which values can be sent between nodes as text.

use super::objects;
use crate::pg::OidExt;
use crate::pg::catalog::{self, BuiltinType, Catalog, TypeKind};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::Oid;

/// Whether every node has the type and reads its text as the same value. The text of `money` depends on `lc_monetary`, which can change after planning.
pub fn is_transferable(kind: Oid) -> bool {
    TypeKind::of(kind) != TypeKind::Pseudo
        && !catalog::type_contains(kind, &[BuiltinType::Money.oid()])
        && objects::is_on_all_nodes(Catalog::Type.object(kind))
}

/// Whether a constant can be written in SQL.
pub fn has_literal(node: NodeRef) -> bool {
    node.as_const().is_some_and(|value| {
        value.constisnull || BuiltinType::Unknown.is(value.consttype) || is_transferable(value.consttype)
    })
}

/// As in `to_tsvector('english', body)`.
pub fn is_builtin_search_configuration(node: NodeRef) -> bool {
    node.as_const().is_some_and(|value| {
        BuiltinType::Regconfig.is(value.consttype)
            && !catalog::is_user_defined((value.constvalue.value() as u32).into())
    })
}

/// Whether an expression's value is the OID of an object on the node that evaluates it.
pub fn is_local_oid(node: NodeRef) -> bool {
    catalog::contains_oid_alias(node.result_type()) && !is_builtin_search_configuration(node)
}

/// Whether the text of a type may depend on DateStyle, IntervalStyle or `extra_float_digits`.
pub fn has_styled_text(kind: Oid) -> bool {
    use BuiltinType::*;
    let plain =
        [Bool, Bpchar, Int2, Int4, Int8, Jsonb, Json, Numeric, Text, Unknown, Uuid, Varchar].map(BuiltinType::oid);
    catalog::any_type_within(kind, &|part| {
        [TypeKind::Base, TypeKind::Pseudo].contains(&TypeKind::of(part))
            && catalog::element_type(part).is_invalid()
            && !plain.contains(&part)
    })
}
