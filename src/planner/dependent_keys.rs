//! Removes grouping expressions that other keys determine. `GROUP BY day, extract(year FROM day)` groups by `day` alone, and
//! computes the year once per group.

use crate::execution::heap_planning::is_scanned_in_batches;
use crate::pg::catalog::{self, BuiltinType};
use crate::pg::compat;
use crate::pg::node::{NodeRef, Ref, View, field, items, set};
use crate::pg::pg_sys::{Oid, Query, SortGroupClause};
use pgrx::pg_guard;

/// Types whose equal values are identical. A function could tell 1.0 from 1.00, or 0 from -0.
const EXACT_TYPES: [Oid; 7] = [
    BuiltinType::Int2.oid(),
    BuiltinType::Int4.oid(),
    BuiltinType::Int8.oid(),
    BuiltinType::Date.oid(),
    BuiltinType::Timestamp.oid(),
    BuiltinType::TimestampTz.oid(),
    BuiltinType::Uuid.oid(),
];

/// Allocates nothing.
#[inline]
pub fn may_concern(query: Ref<Query>) -> bool {
    field!(query.groupClause).is_some_and(|keys| keys.length > 1)
        && query.groupingSets.is_null()
        && !query.hasTargetSRFs
}

/// Changes all levels that group a table with a vectorized scan.
///
/// # Safety
/// `statement` must be a rewritten query that the planner may modify.
#[pg_guard]
pub unsafe extern "C-unwind" fn remove(statement: *mut Query) {
    // SAFETY: the rewriter returns well-formed trees.
    for query in unsafe { Ref::of(statement) }.levels().into_iter().filter(|query| may_concern(*query)) {
        if let Some(keys) = independent_keys(query) {
            // The planner removes redundant keys in the same way.
            set!(query, groupClause = keys);
        }
    }
}

/// `None` if all keys must stay.
fn independent_keys(query: Ref<Query>) -> Option<Vec<NodeRef>> {
    let keys = items!(query.groupClause, SortGroupClause)
        .map(|clause| Some((clause, expression(query, clause)?)))
        .collect::<Option<Vec<_>>>()?;
    let is_exact_key = |column: NodeRef| {
        EXACT_TYPES.contains(&column.result_type())
            && keys.iter().any(|(clause, key)| key.equals(column) && catalog::is_builtin(clause.eqop))
    };
    let is_dependent = |key: NodeRef| {
        let mut is_unknown =
            |node: NodeRef| node.as_sublink().is_some() || node.as_var().is_some() && !is_exact_key(node);
        key.as_var().is_none() && key.has_columns() && !key.contains(&mut is_unknown) && !key.is_volatile()
    };
    let independent: Vec<_> =
        keys.iter().filter(|(_, key)| !is_dependent(*key)).map(|(clause, _)| clause.node()).collect();
    let applies = independent.len() < keys.len()
        && query.entries().any(|entry| entry.relation().is_some_and(is_scanned_in_batches))
        && !query.node().contains(&mut |node| matches!(node.view(), View::GroupingFunc(_)));
    applies.then_some(independent)
}

/// From PostgreSQL 18 on, the target list refers to grouping expressions through a range table entry.
fn expression(query: Ref<Query>, clause: Ref<SortGroupClause>) -> Option<NodeRef> {
    let value = query.target_of(clause)?.value();
    let column = value.as_var().filter(|column| column.varlevelsup == 0);
    column
        .and_then(|column| compat::group_expressions(query.entry(column.varno)?)?.member(column.varattno.into()))
        .or(Some(value))
}
