//! Code that runs although a statement does not name it: policies, defaults, constraints, rules, triggers, casts and operators.
//!
//! All of it is read from the catalogs, so no user object is locked. An object that does not exist has none.

use super::{Catalog, TypeKind, cached_row, is_user_defined};
use crate::access::row_scan::catalog_rows;
use crate::ffi::headers;
use crate::node::NodeRef;
use crate::pg_sys::{self, Datum, Oid, SysCacheIdentifier, heap_tuple_get_struct};
use crate::{LockMode, OpenRel};
use std::ffi::{CStr, CString};

/// The rows of a catalog that belong to one object.
struct Owned {
    catalog: u32,
    index: u32,
    /// The index's first column, which is the object's OID.
    owner: u32,
}

impl Owned {
    /// # Safety
    /// `columns` must have the type `pg_node_tree`.
    unsafe fn trees(&self, object: Oid, columns: &[u32]) -> Vec<NodeRef> {
        let open = OpenRel::table(self.catalog.into(), LockMode::AccessShare);
        let keys = [(self.owner as i16, pg_sys::F_OIDEQ, object.into())];
        // SAFETY: the descriptor is that of the rows, whose trees are copied during the scan.
        let found = unsafe {
            catalog_rows(self.catalog.into(), self.index, &keys, |row| {
                let tree = |column: &u32| {
                    let mut is_null = false;
                    let value = pg_sys::heap_getattr(row, column.cast_signed(), open.rel().desc(), &mut is_null);
                    if is_null { None } else { parse_tree(value) }
                };
                Vec::from_iter(columns.iter().filter_map(tree))
            })
        };
        open.unlock(LockMode::AccessShare);
        found.into_iter().flatten().collect()
    }
}

/// # Safety
/// `value` must be a `pg_node_tree`.
unsafe fn parse_tree(value: Datum) -> Option<NodeRef> {
    // SAFETY: the type has the representation of `text`, and holds a serialized node.
    unsafe { NodeRef::new(pg_sys::stringToNode(pg_sys::text_to_cstring(value.cast_mut_ptr()))) }
}

/// The conditions of a table's row security policies.
pub fn policies(table: Oid) -> Vec<NodeRef> {
    use headers::{Anum_pg_policy_polqual, Anum_pg_policy_polrelid, Anum_pg_policy_polwithcheck};
    let rows = Owned {
        catalog: headers::PolicyRelationId,
        index: headers::PolicyPolrelidPolnameIndexId,
        owner: Anum_pg_policy_polrelid,
    };
    // SAFETY: both columns have the type `pg_node_tree`.
    unsafe { rows.trees(table, &[Anum_pg_policy_polqual, Anum_pg_policy_polwithcheck]) }
}

/// Column defaults and generation expressions.
pub fn defaults(table: Oid) -> Vec<NodeRef> {
    let rows = Owned {
        catalog: headers::AttrDefaultRelationId,
        index: headers::AttrDefaultIndexId,
        owner: headers::Anum_pg_attrdef_adrelid,
    };
    // SAFETY: the column has the type `pg_node_tree`.
    unsafe { rows.trees(table, &[headers::Anum_pg_attrdef_adbin]) }
}

/// What a write of a relation may evaluate besides defaults: CHECK constraints, rules and the conditions of triggers.
pub fn write_expressions(relation: Oid) -> Vec<NodeRef> {
    let constraints = Owned {
        catalog: headers::ConstraintRelationId,
        index: headers::ConstraintRelidTypidNameIndexId,
        owner: headers::Anum_pg_constraint_conrelid,
    };
    let rules = Owned {
        catalog: headers::RewriteRelationId,
        index: headers::RewriteRelRulenameIndexId,
        owner: headers::Anum_pg_rewrite_ev_class,
    };
    let triggers = Owned {
        catalog: Catalog::Trigger.oid().to_u32(),
        index: pg_sys::TriggerRelidNameIndexId,
        owner: pg_sys::Anum_pg_trigger_tgrelid,
    };
    // SAFETY: all these columns have the type `pg_node_tree`.
    unsafe {
        let mut found = constraints.trees(relation, &[headers::Anum_pg_constraint_conbin]);
        found.extend(rules.trees(relation, &[headers::Anum_pg_rewrite_ev_qual, headers::Anum_pg_rewrite_ev_action]));
        found.extend(triggers.trees(relation, &[pg_sys::Anum_pg_trigger_tgqual]));
        found
    }
}

/// The function of each trigger on a relation, and for a foreign key's trigger the key's other table.
pub fn trigger_functions(relation: Oid) -> Vec<(Oid, Oid)> {
    let keys = [(pg_sys::Anum_pg_trigger_tgrelid as i16, pg_sys::F_OIDEQ, relation.into())];
    // SAFETY: the key is the index's first column, and only the fixed part of each row is read.
    unsafe {
        catalog_rows(Catalog::Trigger.oid(), pg_sys::TriggerRelidNameIndexId, &keys, |row| {
            let trigger = &*heap_tuple_get_struct::<pg_sys::FormData_pg_trigger>(row);
            (trigger.tgfoid, trigger.tgconstrrelid)
        })
    }
}

/// A domain's own CHECK constraints, without those of the domains that it is based on.
pub fn domain_constraints(domain: Oid) -> Vec<NodeRef> {
    let rows = Owned {
        catalog: headers::ConstraintRelationId,
        index: headers::ConstraintTypidIndexId,
        owner: headers::Anum_pg_constraint_contypid,
    };
    // SAFETY: the column has the type `pg_node_tree`.
    unsafe { rows.trees(domain, &[headers::Anum_pg_constraint_conbin]) }
}

pub fn domain_default(domain: Oid) -> Option<NodeRef> {
    let cache = SysCacheIdentifier::TYPEOID;
    // SAFETY: the row is pinned, and the column has the type `pg_node_tree`.
    cached_row(cache, domain, |row| unsafe {
        let mut is_null = false;
        let value = pg_sys::SysCacheGetAttr(cache as i32, row, pg_sys::Anum_pg_type_typdefaultbin as i16, &mut is_null);
        if is_null { None } else { parse_tree(value) }
    })?
}

/// The types that a type is directly made of.
pub fn type_parts(kind: Oid) -> Vec<Oid> {
    // SAFETY: the row is pinned, and only its fixed part is read.
    let parts = cached_row(SysCacheIdentifier::TYPEOID, kind, |row| unsafe {
        let definition = &*heap_tuple_get_struct::<pg_sys::FormData_pg_type>(row);
        [definition.typbasetype, definition.typelem]
    });
    let mut found = Vec::from_iter(parts.into_iter().flatten());
    match TypeKind::of(kind) {
        TypeKind::Composite => found.extend(column_types(super::type_relation(kind))),
        TypeKind::Range => found.push(super::range_subtype(kind)),
        TypeKind::Multirange => found.push(super::multirange_range(kind)),
        _ => {}
    }
    found.retain(|part| *part != Oid::INVALID);
    found
}

fn column_types(relation: Oid) -> Vec<Oid> {
    let keys = [(1, pg_sys::F_OIDEQ, relation.into())];
    // SAFETY: the key is the index's first column, and only the fixed part of each row is read.
    unsafe {
        catalog_rows(Catalog::Attribute.oid(), pg_sys::AttributeRelidNumIndexId, &keys, |row| {
            (*heap_tuple_get_struct::<pg_sys::FormData_pg_attribute>(row)).atttypid
        })
    }
}

/// A cast that a user function implements, or a user-defined operator.
#[derive(Clone)]
pub struct Conversion {
    /// `None` for a cast.
    pub operator: Option<CString>,
    /// The source and the target, or the operands. A missing operand is invalid.
    pub types: [Oid; 2],
    pub function: Oid,
}

pub fn user_casts_and_operators() -> Vec<Conversion> {
    // SAFETY: the scans have no keys, and each row has its catalog's structure.
    let found = unsafe {
        let mut found = catalog_rows(headers::CastRelationId.into(), headers::CastOidIndexId, &[], |row| {
            let cast = &*heap_tuple_get_struct::<headers::FormData_pg_cast>(row);
            let types = [cast.castsource, cast.casttarget];
            is_user_defined(cast.castfunc).then_some(Conversion { operator: None, types, function: cast.castfunc })
        });
        found.extend(catalog_rows(pg_sys::OperatorRelationId, pg_sys::OperatorOidIndexId, &[], |row| {
            let operator = &*heap_tuple_get_struct::<pg_sys::FormData_pg_operator>(row);
            // A shell operator has no function.
            (is_user_defined(operator.oid) && operator.oprcode != Oid::INVALID).then(|| Conversion {
                operator: Some(CStr::from_ptr(operator.oprname.data.as_ptr()).to_owned()),
                types: [operator.oprleft, operator.oprright],
                function: operator.oprcode,
            })
        }));
        found
    };
    found.into_iter().flatten().collect()
}
