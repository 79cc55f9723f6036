//! Leaves serial and identity columns of unsharded tables to the node that inserts the rows. It usually has their counters, which saves a
//! round trip per row.

use crate::cluster::shippable::{self, Shippability};
use crate::cluster::write::tree::{self, set};
use crate::pg::Rel;
use crate::pg::catalog::{self, unsharded};
use crate::pg::node::{NodeRef, Ref};
use crate::pg::pg_sys::{self, NodeTag, Query, TargetEntry};

/// Whether an entry assigns the default of its column, and that draws from a sequence.
pub fn is_default(entry: Ref<TargetEntry>, table: Rel) -> bool {
    let mut draws =
        |node: NodeRef| node.tag() == NodeTag::T_NextValueExpr || node.functions().contains(&pg_sys::F_NEXTVAL.into());
    // SAFETY: the table is open, and an entry that is not junk has the number of one of its columns.
    let default = || unsafe { NodeRef::new(pg_sys::build_column_default(table.raw(), entry.resno.into())) };
    !entry.resjunk
        && entry.value().contains(&mut draws)
        && default().is_some_and(|default| default.equals(entry.value()))
}

/// The columns that the fragment of a top-level INSERT omits. There are none if something else in it could observe the sequences.
pub fn omitted(insert: Ref<Query>, table: Rel) -> Vec<i16> {
    if insert.commandType != pg_sys::CmdType::CMD_INSERT || insert.hasModifyingCTE || !unsharded::is_remote(table.oid())
    {
        return Vec::new();
    }
    let is_serial = |entry: &Ref<TargetEntry>| {
        let value = entry.value().without_implicit_casts();
        (value.tag() == NodeTag::T_NextValueExpr || value.functions() == [pg_sys::F_NEXTVAL.into()])
            // A domain might reject the null that is sent instead.
            && catalog::type_kind(entry.value().result_type()) == pg_sys::TYPTYPE_BASE
            && is_default(*entry, table)
    };
    let (serials, others): (Vec<_>, Vec<_>) = insert.outputs().partition(is_serial);
    let rest = tree::shallow_copy(insert);
    set!(rest, targetList = others);
    let observes = |function| {
        shippable::of_function(function) > Shippability::Random
            && (!catalog::is_builtin(function) || catalog::volatility(function) == pg_sys::PROVOLATILE_VOLATILE)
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
