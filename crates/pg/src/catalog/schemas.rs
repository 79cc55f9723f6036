//! Owners and privileges of schemas.

use super::{cached_row, privileges};
use crate::ffi::externs::guarded;
use crate::pg_sys::{self, Oid, SysCacheIdentifier};
use std::ffi::{CStr, c_char};

guarded! {
    /// Creates a schema without checking privileges (catalog/pg_namespace.h).
    fn NamespaceCreate(name: *const c_char, owner: Oid, is_temporary: bool) -> Oid;
}

/// `None` if the schema does not exist.
pub fn owner(schema: Oid) -> Option<Oid> {
    // SAFETY: the cache holds rows of pg_namespace, and the value is copied while the row is pinned.
    cached_row(SysCacheIdentifier::NAMESPACEOID, schema, |row| unsafe {
        (*pg_sys::heap_tuple_get_struct::<pg_sys::FormData_pg_namespace>(row)).nspowner
    })
}

/// Whether the current user may create objects in a schema.
pub fn may_create_in(schema: Oid) -> bool {
    let (user, mode) = (crate::server::current_user(), pg_sys::ACL_CREATE as pg_sys::AclMode);
    // SAFETY: a catalog lookup that takes and returns plain values.
    #[cfg(feature = "pg15")]
    let result = unsafe { pg_sys::pg_namespace_aclcheck(schema, user, mode) };
    // SAFETY: a catalog lookup that takes and returns plain values.
    #[cfg(not(feature = "pg15"))]
    let result = unsafe { pg_sys::object_aclcheck(pg_sys::NamespaceRelationId, schema, user, mode) };
    result == pg_sys::AclResult::ACLCHECK_OK
}

/// Creates a schema with the owner and the privileges of `model`. Checks no privileges, and fires no event triggers.
pub fn create_like(name: &CStr, model: Oid) -> Option<Oid> {
    let owner = owner(model)?;
    // SAFETY: the name is terminated. The flag only skips default privileges and the membership in a running extension script.
    let schema = unsafe { NamespaceCreate(name.as_ptr(), owner, true) };
    crate::server::next_command();
    privileges::copy_to_new_schema(model, schema, owner);
    Some(schema)
}
