//! Moves a set-returning function from the target list into FROM, where VectorUnnest can evaluate it.

use super::level::Level;
use crate::pg::catalog::{self, types};
use crate::pg::node::construct::{self, table_ref};
use crate::pg::node::infallible::is_infallible;
use crate::pg::node::{EntryKind, NodeList, NodeRef, children, make, set};
use crate::pg::pg_sys;
use crate::planner::nesting::has_joins;

fn calls_in(expressions: &[NodeRef]) -> Vec<NodeRef> {
    let returns_set = |node: &NodeRef| {
        node.as_func().is_some_and(|call| call.funcretset)
            || node.cast::<pg_sys::OpExpr>().is_some_and(|call| call.opretset)
    };
    let mut calls = Vec::new();
    expressions.iter().for_each(|expression| expression.walk(|node| calls.extend(Some(node).filter(returns_set))));
    calls
}

pub fn rewrite(level: &mut Level<'_>) -> bool {
    let (query, tree) = (level.query, level.tree);
    // PostgreSQL expands sets after joining and sorting, which keeps the elements of a row in order.
    let lists_elements =
        !query.is_grouped() && query.distinctClause.is_null() && level.statement.order.is_result_observed(query);
    if !query.hasTargetSRFs
        || query.hasWindowFuncs
        || query.hasDistinctOn
        || lists_elements
        || level.statement.order.keeps_input(query)
        || query.node().is_volatile()
    {
        return false;
    }
    // Grouping sets would take two references to the function's column for one key.
    if level.statement.root.levels().iter().any(|level| !level.groupingSets.is_null() || level.hasRecursive) {
        return false;
    }
    let (outputs, keys) = (children!(query.targetList), level.group_keys());
    let calls = calls_in(if query.is_grouped() { &keys } else { &outputs });
    let Some(call) = calls.first().and_then(|call| call.copy().as_func()) else { return false };
    let is_only = calls.iter().all(|other| other.equals(call.node()))
        && calls_in(&outputs).iter().all(|other| calls.iter().any(|known| known.is(*other)));
    // In FROM, the call can run ahead of a join that removes its invalid arguments.
    let is_safe = (call.funcid.to_u32() == pg_sys::F_UNNEST_ANYARRAY
        && children!(call.args).into_iter().all(is_infallible))
        || !level.statement.nesting.closure(query, |_| true).into_iter().any(has_joins);
    if !is_only
        || !is_safe
        || !call.node().has_columns()
        || outputs.into_iter().chain(keys).any(NodeRef::has_sublinks)
        || types::is_row(call.funcresulttype)
    {
        return false;
    }
    let name = catalog::names::function(call.funcid).unwrap_or_default();
    let index = query.add_entry(make!(
        RangeTblEntry,
        rtekind = EntryKind::Function,
        functions = [make!(RangeTblFunction, funcexpr = call.node(), funccolcount = 1)],
        eref = construct::alias(&name, [construct::string(&name)]),
        lateral = true,
        inFromCl = true
    ));
    // SAFETY: the only typed handle is that of a copy.
    calls.into_iter().for_each(|call| unsafe { call.overwrite_with(call.as_column(index, 1)) });
    set!(tree, fromlist = NodeList::of(children!(tree.fromlist).into_iter().chain([table_ref(index)])));
    set!(query, hasTargetSRFs = false);
    true
}
