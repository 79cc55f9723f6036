//! Moves a set-returning function from the target list into FROM, where VectorUnnest can evaluate it.

use super::keyed::has_subquery;
use super::level::{Level, replace, set, table};
use super::rewrite::add_entry;
use crate::pg::compat::list;
use crate::pg::node::{NodeRef, Ref, children, list_of};
use crate::pg::pg_sys::{self, FuncExpr, NodeTag, RTEKind, RangeTblEntry, RangeTblFunction};
use crate::planner::infallible::is_infallible;
use crate::planner::nesting::has_joins;

fn calls_in(expressions: &[NodeRef]) -> Vec<NodeRef> {
    let returns_set = |node: &NodeRef| {
        node.cast::<FuncExpr>().is_some_and(|call| call.funcretset)
            || node.cast::<pg_sys::OpExpr>().is_some_and(|call| call.opretset)
    };
    let mut calls = Vec::new();
    expressions.iter().for_each(|expression| expression.walk(|node| calls.extend(Some(node).filter(returns_set))));
    calls
}

pub fn rewrite(level: &mut Level<'_>) -> bool {
    let (query, tree) = (level.query, level.tree);
    // PostgreSQL expands sets after sorting, which keeps the elements of a row in order.
    let is_sorted_first = !query.sortClause.is_null() && !query.is_grouped() && query.distinctClause.is_null();
    if !query.hasTargetSRFs
        || query.hasWindowFuncs
        || query.hasDistinctOn
        || is_sorted_first
        || query.node().is_volatile()
    {
        return false;
    }
    let (outputs, keys) = (children!(query.targetList), level.group_keys());
    let calls = calls_in(if query.is_grouped() { &keys } else { &outputs });
    let Some(call) = calls.first().and_then(|call| call.copy().cast::<FuncExpr>()) else { return false };
    let is_only = calls.iter().all(|other| other.equals(call.node()))
        && calls_in(&outputs).iter().all(|other| calls.iter().any(|known| known.is(*other)));
    // In FROM, the call can run ahead of a join that removes its invalid arguments.
    let is_safe = (call.funcid.to_u32() == pg_sys::F_UNNEST_ANYARRAY
        && children!(call.args).into_iter().all(is_infallible))
        || !level.nesting.closure(query, |_| true).into_iter().any(has_joins);
    if !is_only
        || !is_safe
        || !call.node().has_columns()
        || outputs.into_iter().chain(keys).any(has_subquery)
        // SAFETY: the type is that of an expression.
        || unsafe { pg_sys::type_is_rowtype(call.funcresulttype) }
    {
        return false;
    }
    // SAFETY: the entry describes a function with one scalar column, and the query belongs to the private copy.
    let index = unsafe {
        let function = NodeRef::alloc(RangeTblFunction {
            type_: NodeTag::T_RangeTblFunction,
            funcexpr: call.raw().cast(),
            funccolcount: 1,
            ..Default::default()
        });
        let name = pg_sys::get_func_name(call.funcid);
        let entry = RangeTblEntry {
            type_: NodeTag::T_RangeTblEntry,
            rtekind: RTEKind::RTE_FUNCTION,
            functions: list_of([function]),
            eref: pg_sys::makeAlias(name, list([pg_sys::makeString(name)])),
            lateral: true,
            inFromCl: true,
            ..Default::default()
        };
        add_entry(query.raw(), Ref::alloc(entry).raw())
    };
    calls.into_iter().for_each(|call| replace(call, call.as_column(index, 1)));
    set!(tree.fromlist = list_of(children!(tree.fromlist).into_iter().chain([table(index)])));
    set!(query.hasTargetSRFs = false);
    true
}
