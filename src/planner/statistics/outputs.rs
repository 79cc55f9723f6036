//! Distinct-count estimates for the output columns of subqueries and CTEs.
//!
//! PostgreSQL has them only for ungrouped table columns and, before version 17, not for CTEs. It then assumes a
//! selectivity of 1/200 for `kind = 'store'`, even if a UNION ALL produces only two kinds.

use crate::pg::catalog::statistic::{Scalars, Subject, Summary, different_values, free};
use crate::pg::compat::{int_list, pointers};
use crate::pg::memory::stack;
use crate::pg::node::Ref;
use crate::pg::pg_sys::*;
use crate::planner::join_sizes::left_by_join;
use std::ffi::CStr;

/// What is known of an output column.
enum Values {
    /// It has these, each once.
    Constants(Vec<*mut Const>),
    /// It has so many.
    Count(f64),
}

impl Values {
    fn count(&self) -> f64 {
        match self {
            Self::Constants(constants) => constants.len() as f64,
            Self::Count(count) => *count,
        }
    }

    /// What both have together: constants once, and of other values those of the one that has more.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Constants(mut all), Self::Constants(more)) => {
                for constant in more {
                    // SAFETY: both are constants of the query.
                    if !all.iter().any(|found| unsafe { equal(found.cast(), constant.cast()) }) {
                        all.push(constant);
                    }
                }
                Self::Constants(all)
            }
            (one, other) => Self::Count(one.count().max(other.count())),
        }
    }
}

/// Gives the planner statistics of a column of a subquery or a common table expression; false if it knows better, or nothing is known.
///
/// # Safety
/// Arguments as core passes them to `get_relation_stats_hook`.
pub unsafe fn describe(
    root: *mut PlannerInfo,
    entry: *mut RangeTblEntry,
    attribute: AttrNumber,
    variable: *mut VariableStatData,
) -> bool {
    // SAFETY: the caller's promise. The row is freed as core does it with its own.
    unsafe {
        let entries = (0..(*root).simple_rel_array_size as usize).map(|at| *(*root).simple_rte_array.add(at));
        let Some(number) = entries.skip(1).position(|found| found == entry).map(|at| at + 1) else { return false };
        let is_subquery = (*entry).rtekind == RTEKind::RTE_SUBQUERY;
        let values = match subroot(root, number) {
            Some(inner) if !is_subquery || !(*(*inner).parse).groupClause.is_null() => output(inner, attribute),
            None if is_subquery && (*entry).inh && attribute > 0 => members(root, number, attribute),
            _ => None,
        };
        let Some(values) = values else { return false };
        let subject = Subject { relation: InvalidOid, attribute, type_oid: InvalidOid, collation: InvalidOid };
        let scalars = Scalars { null_fraction: 0.0, width: 0, distinct: values.count().max(1.0) };
        (*variable).statsTuple = Summary::form(subject, &scalars, &[]).copy();
        (*variable).freefunc = Some(free);
        (*variable).acl_ok = true;
        true
    }
}

/// How the query of a subquery or a common table expression was planned, if it was.
///
/// # Safety
/// `root` must be valid, and `number` that of one of its tables.
unsafe fn subroot(root: *mut PlannerInfo, number: usize) -> Option<*mut PlannerInfo> {
    // SAFETY: the caller's promise; each level of the query has a list of its common table expressions and one of their plans.
    unsafe {
        let entry = &**(*root).simple_rte_array.add(number);
        let found = match entry.rtekind {
            RTEKind::RTE_SUBQUERY if !entry.inh => {
                let rel = *(*root).simple_rel_array.add(number);
                if rel.is_null() { std::ptr::null_mut() } else { (*rel).subroot }
            }
            RTEKind::RTE_CTE if !entry.self_reference => {
                let mut outer = root;
                for _ in 0..entry.ctelevelsup {
                    outer = (*outer).parent_root;
                    if outer.is_null() {
                        return None;
                    }
                }
                let name = CStr::from_ptr(entry.ctename);
                let all = pointers::<CommonTableExpr>((*(*outer).parse).cteList);
                let at = all.into_iter().position(|found| CStr::from_ptr((*found).ctename) == name)?;
                let plan = *int_list((*outer).cte_plan_ids).get(at)?;
                *pointers::<PlannerInfo>((*(*root).glob).subroots).get(usize::try_from(plan).ok()?.checked_sub(1)?)?
            }
            _ => return None,
        };
        (!found.is_null()).then_some(found)
    }
}

/// The values of a query's output column.
///
/// # Safety
/// `root` must be that of a planned query.
unsafe fn output(root: *mut PlannerInfo, attribute: AttrNumber) -> Option<Values> {
    stack::check_depth();
    // SAFETY: the caller's promise.
    unsafe {
        let query = &*(*root).parse;
        // NULLs take the place of values that are not grouped.
        if !query.setOperations.is_null() || !query.groupingSets.is_null() {
            return None;
        }
        let target = get_tle_by_resno(query.targetList, attribute);
        if target.is_null() { None } else { values(root, (*target).expr.cast()) }
    }
}

/// The values of an expression of a query.
///
/// # Safety
/// As for [`output`]; `node` must be an expression of it.
unsafe fn values(root: *mut PlannerInfo, node: *mut Node) -> Option<Values> {
    stack::check_depth();
    // SAFETY: the caller's promise; each node has the type that its tag says.
    unsafe {
        match (*node).type_ {
            NodeTag::T_Const => return Some(Values::Constants(vec![node.cast()])),
            NodeTag::T_RelabelType => return values(root, (*node.cast::<RelabelType>()).arg.cast()),
            NodeTag::T_Var => {
                let var = &*node.cast::<Var>();
                let number = usize::try_from(var.varno).ok()?;
                if var.varlevelsup > 0 || var.varattno <= 0 || number >= (*root).simple_rel_array_size as usize {
                    return None;
                }
                let entry = &**(*root).simple_rte_array.add(number);
                if entry.rtekind == RTEKind::RTE_SUBQUERY && entry.inh {
                    return members(root, number, var.varattno);
                }
                if let Some(inner) = subroot(root, number) {
                    return output(inner, var.varattno);
                }
            }
            _ => {}
        }
        let (count, known) = different_values(root, node);
        let left = if (*node).type_ == NodeTag::T_Var { left_by_join(root, node.cast()) } else { 1.0 };
        known.then_some(Values::Count((count * left).max(1.0)))
    }
}

/// The values of a column of a UNION ALL, which stands in the query as one table with members.
///
/// # Safety
/// As for [`values`].
unsafe fn members(root: *mut PlannerInfo, parent: usize, attribute: AttrNumber) -> Option<Values> {
    stack::check_depth();
    // SAFETY: the caller's promise.
    unsafe {
        let mut all: Option<Values> = None;
        for member in pointers::<AppendRelInfo>((*root).append_rel_list) {
            if (*member).parent_relid as usize == parent {
                let column = *pointers::<Node>((*member).translated_vars).get(attribute as usize - 1)?;
                // Members that are not planned yet have no statistics, and empty ones add no values.
                let rel = Ref::new(*(*root).simple_rel_array.add((*member).child_relid as usize))?;
                if rel.is_dummy() {
                    continue;
                }
                let found = values(root, column)?;
                all = Some(match all {
                    Some(before) => before.and(found),
                    None => found,
                });
            }
        }
        all
    }
}
