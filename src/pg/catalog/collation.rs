//! Byte-level properties of collations.

use crate::pg::compat;
use crate::pg::pg_sys::{self, Oid};

/// Whether values of a type are equal under a collation where their bytes are. Where the collation of a text is not known it is for PostgreSQL's functions to
/// say so.
///
/// # Safety
/// Must be called inside a transaction.
pub unsafe fn equal_by_bytes(collation: Oid, type_oid: Oid) -> bool {
    // SAFETY: the caller's promise; catalog look-ups.
    unsafe {
        match collation {
            pg_sys::InvalidOid => !pg_sys::type_is_collatable(type_oid),
            known => pg_sys::get_collation_isdeterministic(known),
        }
    }
}

/// Whether a collation sorts values of a type by their bytes.
///
/// # Safety
/// As for [`equal_by_bytes`].
pub unsafe fn sorted_by_bytes(collation: Oid, type_oid: Oid) -> bool {
    // SAFETY: the caller's promise; catalog look-ups.
    unsafe {
        match collation {
            pg_sys::InvalidOid => !pg_sys::type_is_collatable(type_oid),
            known => compat::collation_is_c(known),
        }
    }
}
