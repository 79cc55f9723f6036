//! Recognizes equality operators.

use super::{operators, types};
use crate::pg_sys::Oid;

/// Whether an operator is the equality of a type's default hash operator family.
pub fn is_default_equality(operator: Oid, type_oid: Oid) -> bool {
    let family = types::hash_family(type_oid);
    family != Oid::INVALID && operators::is_in_family(operator, family)
}
