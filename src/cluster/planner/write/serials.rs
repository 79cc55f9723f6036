//! Leaves serial and identity columns of unsharded tables to the node that inserts the rows. It usually has their counters, which saves a
//! round trip per row.

use crate::cluster::planner::shippable::{self, Shippability};
use crate::pg::Rel;
use crate::pg::catalog::{self, TypeKind, Volatility, unsharded};
use crate::pg::node::{Command, NodeRef, Ref, View, dml, set};
use crate::pg::pg_sys::{self, Query, TargetEntry};

/// Whether an entry assigns the default of its column, and that draws from a sequence.
pub fn is_default(entry: Ref<TargetEntry>, table: Rel) -> bool {
    let mut draws = |node: NodeRef| {
        matches!(node.view(), View::NextValueExpr(_)) || node.functions().contains(&pg_sys::F_NEXTVAL.into())
    };
    let default = || dml::column_default(table, entry.resno);
    !entry.resjunk
        && entry.value().contains(&mut draws)
        && default().is_some_and(|default| default.equals(entry.value()))
}

/// The columns that the fragment of a top-level INSERT omits. There are none if something else in it could observe the sequences.
pub fn omitted(insert: Ref<Query>, table: Rel) -> Vec<i16> {
    if insert.command() != Command::Insert || insert.hasModifyingCTE || !unsharded::is_remote(table.oid()) {
        return Vec::new();
    }
    let is_serial = |entry: &Ref<TargetEntry>| {
        let value = entry.value().without_implicit_casts();
        (matches!(value.view(), View::NextValueExpr(_)) || value.functions() == [pg_sys::F_NEXTVAL.into()])
            // A domain might reject the null that is sent instead.
            && TypeKind::of(entry.value().result_type()) == TypeKind::Base
            && is_default(*entry, table)
    };
    let (serials, others): (Vec<_>, Vec<_>) = insert.outputs().partition(is_serial);
    let rest = insert.shallow_copy();
    set!(rest, targetList = others);
    let observes = |function| {
        shippable::of_function(function) > Shippability::Random
            && (!catalog::is_builtin(function) || Volatility::of(function) == Volatility::Volatile)
    };
    let is_observed = rest.node().contains(&mut |node| node.functions().into_iter().any(observes));
    serials.iter().filter(|_| !is_observed).map(|entry| entry.resno).collect()
}

/// Keeps the coordinator from computing these columns.
pub fn clear(insert: Ref<Query>, columns: &[i16]) {
    for entry in insert.outputs().filter(|entry| columns.contains(&entry.resno)) {
        set!(entry, expr = entry.value().as_null());
    }
}
