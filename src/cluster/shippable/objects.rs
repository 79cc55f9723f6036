//! Which catalog objects exist on all nodes.
//!
//! DDL for types, functions, operators, collations and extensions is propagated, unless the object depends on something that only one
//! node has.

use crate::cluster::definition::Distribution;
use crate::pg::catalog::{self, Object};
use crate::pg::pg_sys;

pub fn is_on_all_nodes(object: Object) -> bool {
    if catalog::is_builtin(object.1) {
        return true;
    }
    let (mut found, mut next) = (vec![object], 0);
    while let Some(&(class, oid)) = found.get(next) {
        next += 1;
        let dependencies = catalog::dependencies((class, oid));
        if dependencies.iter().any(|(class, _)| *class == pg_sys::ExtensionRelationId) {
            continue;
        }
        match class {
            pg_sys::NamespaceRelationId if !catalog::is_temporary_schema(oid) => continue,
            pg_sys::RelationRelationId if Distribution::of(oid).is_some() => continue,
            pg_sys::RelationRelationId if catalog::relation_kind(oid) == pg_sys::RELKIND_COMPOSITE_TYPE => {}
            pg_sys::TypeRelationId
            | pg_sys::ProcedureRelationId
            | pg_sys::OperatorRelationId
            | pg_sys::CollationRelationId => {}
            // Created by initdb, as PL/pgSQL and the stemming configurations are.
            _ if oid.to_u32() < pg_sys::FirstNormalObjectId => continue,
            _ => return false,
        }
        for dependency in dependencies {
            if !found.contains(&dependency) {
                found.push(dependency);
            }
        }
    }
    true
}
