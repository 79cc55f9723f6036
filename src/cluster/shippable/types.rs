//! Which values can be sent between nodes as text.

use super::objects;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Const, Oid};
use crate::pg::{OidExt, catalog};

/// Whether every node has the type and reads its text as the same value. The text of `money` depends on `lc_monetary`, which can change after planning.
pub fn is_transferable(kind: Oid) -> bool {
    catalog::type_kind(kind) != pg_sys::TYPTYPE_PSEUDO
        && !catalog::type_contains(kind, &[pg_sys::MONEYOID])
        && objects::is_on_all_nodes((pg_sys::TypeRelationId, kind))
}

/// Whether a constant can be written in SQL.
pub fn has_literal(node: NodeRef) -> bool {
    node.cast::<Const>().is_some_and(|value| {
        value.constisnull || value.consttype == pg_sys::UNKNOWNOID || is_transferable(value.consttype)
    })
}

/// As in `to_tsvector('english', body)`.
pub fn is_builtin_search_configuration(node: NodeRef) -> bool {
    node.cast::<Const>().is_some_and(|value| {
        value.consttype == pg_sys::REGCONFIGOID && (value.constvalue.value() as u32) < pg_sys::FirstNormalObjectId
    })
}

/// Whether an expression's value is the OID of an object on the node that evaluates it.
pub fn is_local_oid(node: NodeRef) -> bool {
    catalog::contains_oid_alias(node.result_type()) && !is_builtin_search_configuration(node)
}

/// Whether the text of a type may depend on DateStyle, IntervalStyle or `extra_float_digits`.
pub fn has_styled_text(kind: Oid) -> bool {
    use pg_sys::{
        BOOLOID, BPCHAROID, INT2OID, INT4OID, INT8OID, JSONBOID, JSONOID, NUMERICOID, TEXTOID, UNKNOWNOID, UUIDOID,
        VARCHAROID,
    };
    let plain = [
        BOOLOID, BPCHAROID, INT2OID, INT4OID, INT8OID, JSONBOID, JSONOID, NUMERICOID, TEXTOID, UNKNOWNOID, UUIDOID,
        VARCHAROID,
    ];
    catalog::any_type_within(kind, &|part| {
        [pg_sys::TYPTYPE_BASE, pg_sys::TYPTYPE_PSEUDO].contains(&catalog::type_kind(part))
            && catalog::element_type(part).is_invalid()
            && !plain.contains(&part)
    })
}
