//! Join selectivity for multicolumn unique keys.
//!
//! A join on all columns of a unique index matches at most one row. Without a foreign key, PostgreSQL multiplies the
//! per-column selectivities: it estimates 2,400 rows for TPC-H's 6,001,215 line items joined to the 800,000 rows of
//! partsupp. In queries with columnar tables, such a key is presented to the planner as a foreign key, which gives a
//! combined selectivity of `1/n`.

use crate::execution::heap_planning::{self, is_scanned_in_batches};
use crate::pg::OidExt;
use crate::pg::catalog::operators;
use crate::pg::memory::stack;
use crate::pg::node::{JoinKind, NodeRef, Ref, View, child, items, nodes};
use crate::pg::pg_sys::{self, AttrNumber, Index, IndexOptInfo, Oid, PlannerInfo, RelOptInfo};
use crate::planner::decorrelation;
use pgrx::pg_guard;

/// A condition that a column of one table equals a column of another.
struct Equality {
    operator: Oid,
    left: (Index, AttrNumber),
    right: (Index, AttrNumber),
}

/// Describes the keys of a relation by which a query joins it.
///
/// # Safety
/// The arguments must be those of `get_relation_info_hook`.
#[pg_guard]
pub unsafe extern "C-unwind" fn describe(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: both belong to the query that is being planned, and core has just filled in the relation's indexes.
    let (root, rel) = unsafe { (Ref::of(root), Ref::of(rel)) };
    let keys: Vec<_> = items!(rel.indexlist, IndexOptInfo).filter(|index| is_key(*index)).collect();
    if keys.is_empty() {
        return;
    }
    let (query, mut equalities) = (root.query(), Vec::new());
    collect(child!(query.jointree), &mut equalities);
    equalities.retain(|equality| equality.left.0 == rel.relid || equality.right.0 == rel.relid);
    if equalities.len() < 2 {
        return;
    }
    let is_analytical = heap_planning::may_concern();
    for index in keys {
        for other in partners(&equalities, rel.relid) {
            let Some(entry) = query.entry(other.cast_signed()) else { continue };
            if !decorrelation::is_grouped(entry)
                && let Some(columns) = matched(&equalities, (rel.relid, index.key_columns()), other)
                && (is_analytical || entry.relation().is_some_and(is_scanned_in_batches))
                && !root.has_foreign_key(other, rel.relid)
            {
                root.assume_foreign_key(other, rel.relid, &columns);
            }
        }
    }
}

/// Whether an index is unique, not partial, and on several plain columns.
fn is_key(index: Ref<IndexOptInfo>) -> bool {
    index.unique
        && index.immediate
        && !index.hypothetical
        && index.indpred.is_null()
        && (2..=pg_sys::INDEX_MAX_KEYS as i32).contains(&index.nkeycolumns)
        && index.key_columns().iter().all(|column| *column > 0)
}

/// Collects the equalities of a join tree whose conditions have been preprocessed.
fn collect(node: Option<NodeRef>, found: &mut Vec<Equality>) {
    stack::check_depth();
    let quals = match node.map(NodeRef::view) {
        Some(View::FromExpr(from)) => {
            nodes!(from.fromlist).iter().for_each(|item| collect(Some(item), found));
            child!(from.quals)
        }
        Some(View::JoinExpr(join)) => {
            collect(child!(join.larg), found);
            collect(child!(join.rarg), found);
            // A unique key rules out a second match, but a foreign key also implies a first one. PostgreSQL would expect
            // every row of a semi or anti join to match.
            child!(join.quals).filter(|_| !matches!(join.kind(), JoinKind::Semi | JoinKind::Anti))
        }
        _ => None,
    };
    found.extend(quals.into_iter().flat_map(|quals| quals.as_list().iter()).filter_map(equality));
}

fn equality(clause: NodeRef) -> Option<Equality> {
    let operation = clause.as_op()?;
    let [left, right] = operation.operands()?;
    let (left, right) = (column(left)?, column(right)?);
    (left.0 != right.0 && operation.is_mergejoinable()).then_some(Equality { operator: operation.opno, left, right })
}

/// The table and attribute number of a plain column of this query level.
fn column(node: NodeRef) -> Option<(Index, AttrNumber)> {
    let var = node.without_relabeling().as_var()?;
    (var.varlevelsup == 0 && var.varattno > 0 && var.varno > 0).then_some((var.varno.cast_unsigned(), var.varattno))
}

/// The tables that a table's columns are compared with, each once.
fn partners(equalities: &[Equality], table: Index) -> Vec<Index> {
    let of = |equality: &Equality| if equality.left.0 == table { equality.right.0 } else { equality.left.0 };
    let mut partners: Vec<_> = equalities.iter().map(of).collect();
    partners.sort_unstable();
    partners.dedup();
    partners
}

/// For each column of a key, the column of another table that it is compared with and the operator, the key's column left; nothing unless there
/// is one for each.
fn matched(
    equalities: &[Equality],
    (table, columns): (Index, &[i32]),
    other: Index,
) -> Option<Vec<(AttrNumber, AttrNumber, Oid)>> {
    let of = |column: &i32| {
        let key = (table, *column as AttrNumber);
        equalities.iter().find_map(|equality| {
            if equality.left == key && equality.right.0 == other {
                return Some((key.1, equality.right.1, equality.operator));
            }
            let is_commuted = equality.right == key && equality.left.0 == other;
            let operator = || operators::commutator(equality.operator);
            is_commuted.then(|| (key.1, equality.left.1, operator())).filter(|found| found.2.is_valid())
        })
    };
    columns.iter().map(of).collect()
}
