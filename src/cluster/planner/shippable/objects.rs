//! Which catalog objects exist on all nodes.
//!
//! DDL for types, functions, operators, collations and extensions is propagated, unless the object depends on something that only one
//! node has.

use crate::cluster::metadata::definition::Distribution;
use crate::pg::catalog::{self, Catalog, Object, RelKind};

pub fn is_on_all_nodes(object: Object) -> bool {
    if catalog::is_builtin(object.1) {
        return true;
    }
    let (mut found, mut next) = (vec![object], 0);
    while let Some(&(class, oid)) = found.get(next) {
        next += 1;
        let dependencies = catalog::dependencies((class, oid));
        if dependencies.iter().any(|(class, _)| Catalog::Extension.is(*class)) {
            continue;
        }
        match Catalog::of(class) {
            Some(Catalog::Schema) if !catalog::is_temporary_schema(oid) => continue,
            Some(Catalog::Relation) if Distribution::of(oid).is_some() => continue,
            Some(Catalog::Relation) if RelKind::of(oid) == RelKind::COMPOSITE_TYPE => {}
            Some(Catalog::Type | Catalog::Function | Catalog::Operator | Catalog::Collation) => {}
            // Created by initdb, as PL/pgSQL and the stemming configurations are.
            _ if !catalog::is_user_defined(oid) => continue,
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
