//! Which values can be sent between nodes as text.

use super::objects;
use crate::pg::catalog;
use crate::pg::node::NodeRef;
use pgrx::pg_sys::{self, Const, Oid};

/// Their text is a name, and their value differs between nodes.
const OID_ALIASES: [Oid; 11] = [
    pg_sys::REGCLASSOID,
    pg_sys::REGCOLLATIONOID,
    pg_sys::REGCONFIGOID,
    pg_sys::REGDICTIONARYOID,
    pg_sys::REGNAMESPACEOID,
    pg_sys::REGOPEROID,
    pg_sys::REGOPERATOROID,
    pg_sys::REGPROCOID,
    pg_sys::REGPROCEDUREOID,
    pg_sys::REGROLEOID,
    pg_sys::REGTYPEOID,
];

/// Whether every node has the type and reads its text as the same value. The text of `money` depends on the server's locale.
pub fn is_transferable(kind: Oid) -> bool {
    catalog::type_kind(kind) != pg_sys::TYPTYPE_PSEUDO
        && !contains(kind, &[pg_sys::MONEYOID])
        && objects::is_on_all_nodes((pg_sys::TypeRelationId, kind))
}

/// Whether the text of a type's values depends on `search_path`.
pub fn contains_oid_alias(kind: Oid) -> bool {
    contains(kind, &OID_ALIASES)
}

/// Looks through domains, arrays and composite types.
fn contains(kind: Oid, wanted: &[Oid]) -> bool {
    crate::pg::stack::check_depth();
    wanted.contains(&kind)
        || match catalog::type_kind(kind) {
            pg_sys::TYPTYPE_DOMAIN => contains(catalog::base_type(kind), wanted),
            pg_sys::TYPTYPE_COMPOSITE => catalog::field_types(kind).into_iter().any(|field| contains(field, wanted)),
            _ => Some(catalog::element_type(kind))
                .is_some_and(|element| element != pg_sys::InvalidOid && contains(element, wanted)),
        }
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
    contains_oid_alias(node.result_type()) && !is_builtin_search_configuration(node)
}
