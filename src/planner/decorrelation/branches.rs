//! Decorrelates UNION, INTERSECT and EXCEPT by joining each branch with the domain, whose columns become further outputs.

use super::keys::{Key, redirect};
use super::level::Level;
use super::site::Site;
use super::trees::{DECORRELATED, add_output, add_source, column_name, columns, columns_of_level};
use super::worst_case::Pairing;
use crate::pg::node::construct::{alias, from, group_clause, select, table_ref};
use crate::pg::node::{Nil, NodeList, NodeRef, Ref, child, field, nodes, set};
use crate::pg::pg_sys::SetOperation::SETOP_UNION;
use crate::pg::pg_sys::{Query, SetOperationStmt};

impl Level<'_> {
    /// Changes a copy of a set operation, and appends the keys to its outputs.
    pub fn add_keys_to_branches(&mut self, query: Ref<Query>, site: &Site) -> Option<Vec<Key>> {
        if query.has_limit() || site.bounds.pairing == Pairing::Forbidden || !self.can_precompute(query) {
            return None;
        }
        let (domain, keys) = self.distinct_domain(query, site, &[], false)?;
        let mut parts = Vec::new();
        child!(query.setOperations)?.walk(|part| parts.push(part));
        let branches: Vec<_> = parts.iter().filter_map(|part| part.as_table_ref()).collect();
        for branch in &branches {
            let entry = query.entry(branch.rtindex)?;
            let joined = with_domain(field!(entry.subquery)?, domain.copy(), &keys)?;
            set!(entry, subquery = joined, eref = alias(DECORRELATED, joined.outputs().map(column_name)));
        }
        for key in &keys {
            parts.iter().filter_map(|part| part.cast()).for_each(|operation| add_column(operation, key.inner));
            // The target list refers to the leftmost branch.
            let number = query.outputs().count() as i16 + 1;
            add_output(query, key.inner.as_column(branches.first()?.rtindex, number));
        }
        set!(query, sortClause = Nil);
        Some(keys)
    }
}

/// `SELECT branch.*, domain.* FROM domain, LATERAL branch`.
fn with_domain(branch: Ref<Query>, domain: Ref<Query>, keys: &[Key]) -> Option<Ref<Query>> {
    let query = select(from([table_ref(1), table_ref(2)], []));
    let outputs = [columns(branch, 2), columns(domain, 1)].concat();
    for source in [domain, branch] {
        source.node().shift_levels(1, 1);
        add_source(query, source, DECORRELATED);
    }
    set!(query.entry(2)?, lateral = true);
    for column in columns_of_level(branch.node(), 2) {
        redirect(column, keys, 1, 2)?;
    }
    for output in outputs {
        add_output(query, output);
    }
    Some(query)
}

fn add_column(operation: Ref<SetOperationStmt>, value: NodeRef) {
    set!(
        operation,
        colTypes = nodes!(operation.colTypes).append_oid(value.result_type()),
        colTypmods = NodeList::of_ints(nodes!(operation.colTypmods).ints().into_iter().chain([value.typmod()])),
        colCollations = nodes!(operation.colCollations).append_oid(value.collation())
    );
    if operation.op != SETOP_UNION || !operation.all {
        set!(operation, groupClauses = nodes!(operation.groupClauses).append(group_clause(value, 0, false)));
    }
}
