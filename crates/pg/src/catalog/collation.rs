//! Byte-level properties of collations.

use super::types;
use crate::compat;
use crate::pg_sys::Oid;

/// Whether equality under a collation is bytewise. False for an indeterminate collation, which PostgreSQL's functions report.
pub fn equal_by_bytes(collation: Oid, type_oid: Oid) -> bool {
    match collation {
        Oid::INVALID => !types::is_collatable(type_oid),
        _ => super::is_deterministic(collation),
    }
}

/// Whether a collation sorts values of a type by their bytes.
pub fn sorted_by_bytes(collation: Oid, type_oid: Oid) -> bool {
    match collation {
        Oid::INVALID => !types::is_collatable(type_oid),
        // SAFETY: a catalog lookup by a valid OID, which raises an error for an unknown collation.
        _ => unsafe { compat::collation_is_c(collation) },
    }
}
