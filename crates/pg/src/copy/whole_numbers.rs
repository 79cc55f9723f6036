//! Recognizes `numeric` results that are sums of integers, so that an export can declare them as decimals.

use crate::memory::stack;
use crate::node::{NodeList, NodeRef, Ref};
use crate::pg_sys::{self, Oid, Query};

/// `queries` are the expression's query and those around it, outermost first. False if in doubt.
pub fn is_whole(node: NodeRef, queries: &[Ref<Query>]) -> bool {
    stack::check_depth();
    crate::check_for_interrupts();
    // SAFETY: each pointer is a child of an analyzed node.
    unsafe {
        let all = |list| NodeList::new(list).iter().all(|node| is_whole(node, queries));
        let call = |function: Oid, arguments| match function.to_u32() {
            pg_sys::F_SUM_INT8 | pg_sys::F_NUMERIC_INT2 | pg_sys::F_NUMERIC_INT4 | pg_sys::F_NUMERIC_INT8 => true,
            pg_sys::F_SUM_NUMERIC | pg_sys::F_MIN_NUMERIC | pg_sys::F_MAX_NUMERIC => all(arguments),
            _ => false,
        };
        if let Some(entry) = node.cast::<pg_sys::TargetEntry>() {
            NodeRef::new(entry.expr).is_some_and(|node| is_whole(node, queries))
        } else if let Some(aggregate) = node.cast::<pg_sys::Aggref>() {
            call(aggregate.aggfnoid, aggregate.args)
        } else if let Some(window) = node.cast::<pg_sys::WindowFunc>() {
            call(window.winfnoid, window.args)
        } else if let Some(function) = node.cast::<pg_sys::FuncExpr>() {
            call(function.funcid, function.args)
        } else if let Some(coalesce) = node.cast::<pg_sys::CoalesceExpr>() {
            all(coalesce.args)
        } else {
            definition(node, queries).is_some_and(|(node, queries)| is_whole(node, &queries))
        }
    }
}

/// The target entry behind a column of a subquery, view or CTE, and its queries.
fn definition(node: NodeRef, queries: &[Ref<Query>]) -> Option<(NodeRef, Vec<Ref<Query>>)> {
    let column = node.cast::<pg_sys::Var>()?;
    let outward = |levels: u32| queries.get(..queries.len().checked_sub(levels as usize)?);
    let mut scope = outward(column.varlevelsup)?;
    // The columns of a set operation refer only to its first branch.
    let owner = scope.last().filter(|query| query.setOperations.is_null())?;
    let entry = owner.entry(column.varno)?;
    let inner = match entry.rtekind {
        pg_sys::RTEKind::RTE_SUBQUERY => entry.subquery.cast(),
        pg_sys::RTEKind::RTE_CTE => {
            scope = outward(column.varlevelsup + entry.ctelevelsup)?;
            scope.last()?.cte_for(entry)?.ctequery
        }
        _ => return None,
    };
    // SAFETY: it is the analyzed query of that entry.
    let inner = unsafe { NodeRef::new(inner) }?.cast::<Query>()?;
    let target = inner.outputs().find(|target| target.resno == column.varattno)?;
    (inner.commandType == pg_sys::CmdType::CMD_SELECT).then(|| (target.node(), [scope, &[inner]].concat()))
}
