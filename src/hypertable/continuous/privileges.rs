//! Extends REVOKE on an aggregate to its parts, which get privileges from GRANT ON ALL TABLES and from default privileges.
//!
//! GRANT is not extended: the view's readers need no privilege on the parts.

use super::aggregate::Aggregate;
use super::parse_tree::{range_var, relation};
use crate::pg::node::{NodeRef, Ref, children, copy_with, items};
use crate::pg::pg_sys::{self, GrantStmt, Oid};
use crate::pg::server;

/// The upper half of an `AclMode`.
const GRANT_OPTIONS: pg_sys::AclMode = pg_sys::AclMode::MAX << (pg_sys::AclMode::BITS / 2);

/// The roles from which a statement revokes privileges on tables. PUBLIC is the invalid OID.
pub fn revoked_roles(statement: Ref<GrantStmt>) -> Vec<Oid> {
    if statement.is_grant || statement.objtype != pg_sys::ObjectType::OBJECT_TABLE {
        return Vec::new();
    }
    let oid = |role: Ref<pg_sys::RoleSpec>| match role.roletype {
        pg_sys::RoleSpecType::ROLESPEC_PUBLIC => Oid::INVALID,
        // SAFETY: looks up a well-formed role, and raises the statement's own error if it is missing.
        _ => unsafe { pg_sys::get_rolespec_oid(role.raw(), false) },
    };
    items!(statement.grantees, RoleSpec).map(oid).collect()
}

fn has_any(role: Oid, relation: Oid, privileges: pg_sys::AclMode) -> bool {
    // SAFETY: a catalog lookup by OIDs, which returns no privileges for a dropped relation.
    unsafe { pg_sys::pg_class_aclcheck_ext(relation, role, privileges, &mut false) == pg_sys::AclResult::ACLCHECK_OK }
}

/// Whether a role can read the token, with which it can compute the aggregate's rows.
pub fn can_read_token(role: Oid, aggregate: &Aggregate) -> bool {
    has_any(role, aggregate.state, pg_sys::ACL_SELECT as _)
}

/// A copy of a REVOKE that also names the parts of its aggregates. The owner keeps its privileges on them, since a refresh needs those.
pub fn include_parts(statement: Ref<GrantStmt>) -> Option<NodeRef> {
    let roles = Some(revoked_roles(statement)).filter(|roles| !roles.is_empty())?;
    let names_columns = items!(statement.privileges, AccessPriv).any(|privilege| !privilege.cols.is_null());
    let parts: Vec<_> = items!(statement.objects, RangeVar)
        .filter_map(|name| Aggregate::of_view(relation(Some(name))?))
        .filter(|aggregate| !roles.contains(&aggregate.owner))
        // Only the first two have the view's columns.
        .flat_map(|found| {
            [found.definition, found.storage, found.state, found.log].into_iter().take(if names_columns {
                2
            } else {
                4
            })
        })
        .filter(|part| has_any(server::current_user(), *part, GRANT_OPTIONS))
        .filter_map(range_var)
        .map(Ref::node)
        .collect();
    (!parts.is_empty()).then(|| copy_with!(statement, objects = [children!(statement.objects), parts].concat()).node())
}
