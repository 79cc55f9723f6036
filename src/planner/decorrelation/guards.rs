//! Keeps a condition that can fail behind the conditions that PostgreSQL tests before it.
//!
//! A subplan is the most expensive condition, and so the last. Its replacement is cheap, but waits for a join.

use super::level::Level;
use super::rows::has_row_check;
use super::safety::cannot_fail;
use super::sublinks::is_planned_per_row;
use super::trees::{columns_of_level, conditions, in_order, is_preserved};
use crate::pg::memory::stack;
use crate::pg::node::construct::{all_of, and, boolean};
use crate::pg::node::{NodeRef, Ref, case_when, set};
use crate::pg::pg_sys::{FromExpr, Query};
use crate::planner::nesting::Nesting;

/// Before the joins: if one of several conditions with subplans can fail, they become one condition, with the fallible ones last.
pub fn order_subplans(level: &Level<'_>) {
    let is_indirect = |condition: NodeRef| reads_fallible_subplan(condition, level.query, &level.statement.nesting);
    let can_fail = |condition: &NodeRef| !cannot_fail(*condition) || is_indirect(*condition);
    let (mut late, others): (Vec<_>, Vec<_>) =
        conditions(level.tree.node()).into_iter().partition(|it| is_planned_per_row(*it) || is_indirect(*it));
    if late.len() > 1 && late.iter().any(can_fail) {
        late.sort_by_key(can_fail);
        set!(level.tree, quals = all_of(others.into_iter().chain(in_order(late))));
    }
}

/// Whether an expression gets a subquery that can fail when the planner pulls up the sources of its columns.
fn reads_fallible_subplan(node: NodeRef, query: Ref<Query>, nesting: &Nesting) -> bool {
    stack::check_depth();
    columns_of_level(node, 0).into_iter().any(|column| {
        let source = query.entry(column.varno).filter(|it| !it.self_reference).and_then(|it| nesting.source(query, it));
        let Some(source) = source.filter(|it| it.setOperations.is_null() && !it.hasAggs) else { return false };
        source.outputs().filter(|output| output.resno == column.varattno).map(Ref::value).any(|value| {
            let has_subplan = value.has_sublinks() || has_row_check(value);
            (has_subplan && !cannot_fail(value)) || reads_fallible_subplan(value, source, nesting)
        })
    })
}

/// After the joins: a changed condition that can fail repeats the join conditions of its tables.
pub fn keep_guards(tree: Ref<FromExpr>, originals: &[NodeRef]) {
    let is_scan_filter = |condition: NodeRef| {
        let columns = columns_of_level(condition, 0);
        columns.iter().all(|column| column.varno == columns[0].varno && is_preserved(tree.node(), column.varno))
    };
    let guarded = conditions(tree.node()).into_iter().zip(originals).map(|(condition, original)| {
        let tables: Vec<_> = columns_of_level(*original, 0).iter().map(|column| column.varno).collect();
        let is_guard = |other: &NodeRef| {
            !(other.is(*original) || other.has_sublinks() || other.is_volatile() || is_scan_filter(*other))
                && columns_of_level(*other, 0).iter().all(|column| tables.contains(&column.varno))
        };
        let guards: Vec<_> = originals.iter().copied().filter(is_guard).map(NodeRef::copy).collect();
        if guards.is_empty() || condition.equals(*original) || cannot_fail(condition) {
            return condition;
        }
        case_when(and(guards), Some(condition), boolean(false))
    });
    set!(tree, quals = all_of(guarded));
}
