//! Recognizes equality operators.

use crate::pg::pg_sys::*;

/// Whether an operator is the equality by which a type's values are hashed by default.
///
/// # Safety
/// Must be called inside a transaction.
pub unsafe fn is_default_equality(operator: Oid, type_oid: Oid) -> bool {
    // SAFETY: the caller's promise; catalog look-ups.
    unsafe {
        let family = (*lookup_type_cache(type_oid, TYPECACHE_HASH_OPFAMILY as i32)).hash_opf;
        family != InvalidOid && op_in_opfamily(operator, family)
    }
}
