//! Distinct-count estimates for the output columns of subqueries and CTEs.
//!
//! PostgreSQL has them only for ungrouped table columns and, before version 17, not for CTEs. It then assumes a
//! selectivity of 1/200 for `kind = 'store'`, even if a UNION ALL produces only two kinds.

use crate::pg::catalog::statistic::{Scalars, Subject, Summary};
use crate::pg::memory::stack;
use crate::pg::node::{EntryKind, NodeRef, Planner, Ref, View, c_string, child, field, items, nodes};
use crate::pg::pg_sys::{AttrNumber, Oid, RangeTblEntry, VariableStatData};
use crate::planner::join_sizes::fraction_after_join;

/// What is known of an output column.
enum Values {
    /// Its distinct values.
    Constants(Vec<NodeRef>),
    /// The number of its distinct values.
    Count(f64),
}

impl Values {
    fn count(&self) -> f64 {
        match self {
            Self::Constants(constants) => constants.len() as f64,
            Self::Count(count) => *count,
        }
    }

    /// Merges constants. Otherwise takes the larger count.
    fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Constants(mut all), Self::Constants(more)) => {
                for constant in more {
                    if !all.iter().any(|found| found.equals(constant)) {
                        all.push(constant);
                    }
                }
                Self::Constants(all)
            }
            (one, other) => Self::Count(one.count().max(other.count())),
        }
    }
}

/// Provides statistics for a column of a subquery or CTE; false if the planner has better ones, or nothing is known.
pub fn describe(
    root: Planner,
    entry: Ref<RangeTblEntry>,
    attribute: AttrNumber,
    variable: Ref<VariableStatData>,
) -> bool {
    let Some(index) = (1..root.simple_rel_array_size).find(|index| root.entry_at(*index) == Some(entry)) else {
        return false;
    };
    let values = match subroot(root, index) {
        Some(inner) if !entry.is_subquery() || !inner.query().groupClause.is_null() => output(inner, attribute),
        None if entry.is_subquery() && entry.inh && attribute > 0 => members(root, index, attribute),
        _ => None,
    };
    let Some(values) = values else { return false };
    let subject = Subject { relation: Oid::INVALID, attribute, type_oid: Oid::INVALID, collation: Oid::INVALID };
    let scalars = Scalars { null_fraction: 0.0, width: 0, distinct: values.count().max(1.0) };
    // SAFETY: without slots, there is no datum to read.
    variable.set_statistics(&unsafe { Summary::form(subject, &scalars, &[]) }, true);
    true
}

/// The planner state of a subquery or CTE, if it has been planned.
fn subroot(root: Planner, index: i32) -> Option<Planner> {
    let entry = root.entry_at(index)?;
    match entry.kind() {
        EntryKind::Subquery if !entry.inh => root.rel_at(index).and_then(|rel| field!(rel.subroot)),
        EntryKind::Cte if !entry.self_reference => {
            let owner = (0..entry.ctelevelsup).try_fold(root, |level, _| field!(level.parent_root))?;
            let (query, global) = (owner.query(), field!(root.glob)?);
            let position = items!(query.cteList, CommonTableExpr)
                .position(|cte| c_string!(cte.ctename) == c_string!(entry.ctename))?;
            field!(global.subroots)?.member(*nodes!(owner.cte_plan_ids).ints().get(position)?)?.cast()
        }
        _ => None,
    }
}

/// The values of a planned query's output column.
fn output(root: Planner, attribute: AttrNumber) -> Option<Values> {
    stack::check_depth();
    let query = root.query();
    // Grouping sets replace omitted keys by NULL.
    if !query.setOperations.is_null() || !query.groupingSets.is_null() {
        return None;
    }
    values(root, items!(query.targetList, TargetEntry).find(|target| target.resno == attribute)?.value())
}

/// The values of an expression of a planned query.
fn values(root: Planner, node: NodeRef) -> Option<Values> {
    stack::check_depth();
    match node.view() {
        View::Const(_) => return Some(Values::Constants(vec![node])),
        View::RelabelType(cast) => return values(root, child!(cast.arg)?),
        View::Var(var) => {
            let entry = root.entry_at(var.varno).filter(|_| var.varlevelsup == 0 && var.varattno > 0)?;
            if entry.is_subquery() && entry.inh {
                return members(root, var.varno, var.varattno);
            }
            if let Some(inner) = subroot(root, var.varno) {
                return output(inner, var.varattno);
            }
        }
        _ => {}
    }
    let (count, is_known) = root.distinct_estimate(node);
    let fraction = node.as_var().map_or(1.0, |column| fraction_after_join(root, column));
    is_known.then_some(Values::Count((count * fraction).max(1.0)))
}

/// The values of a column of a UNION ALL that has become an append relation.
fn members(root: Planner, parent: i32, attribute: AttrNumber) -> Option<Values> {
    stack::check_depth();
    let mut all: Option<Values> = None;
    for member in
        items!(root.append_rel_list, AppendRelInfo).filter(|member| member.parent_relid.cast_signed() == parent)
    {
        let column = field!(member.translated_vars)?.member(attribute.into())?;
        // Members that are not planned yet have no statistics, and empty ones add no values.
        if root.rel_at(member.child_relid.cast_signed())?.is_dummy() {
            continue;
        }
        let found = values(root, column)?;
        all = Some(match all {
            Some(before) => before.union(found),
            None => found,
        });
    }
    all
}
