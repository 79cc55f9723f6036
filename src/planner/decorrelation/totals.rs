//! Joins a subquery that aggregates all of its input into one row.
//!
//! A key without rows has no group, so the outputs are computed above a left join, where a missing count is 0. There they are
//! also evaluated only for the keys of outer rows.

use super::Form;
use super::estimate::GROUPED;
use super::level::Level;
use super::safety::{cannot_fail_except, is_count, is_first};
use super::site::{Site, Tests};
use super::trees::{add_output, add_source, columns};
use crate::pg::catalog;
use crate::pg::node::build::coalesce;
use crate::pg::node::construct::{from, is_null, table_ref};
use crate::pg::node::{Nil, NodeRef, Ref, View, bigint, case_when, child, set};
use crate::pg::pg_sys::{self, Aggref, Query};

/// Hides from the planner that a column of an outer join is tested strictly. It would make an inner join of it, and could then
/// evaluate the test for the rows of all keys.
pub fn shield(column: NodeRef) -> NodeRef {
    case_when(is_null(column.copy()), None, column)
}

impl Level<'_> {
    /// Joins a subquery for which `is_total` holds and that has no HAVING. Returns the join, and the outputs as expressions of this level.
    pub fn join_totals(
        &mut self,
        left: Vec<NodeRef>,
        subquery: Ref<Query>,
        site: &Site,
    ) -> Option<(NodeRef, Vec<NodeRef>)> {
        let outputs = child!(subquery.targetList).filter(|outputs| !outputs.is_volatile())?;
        let mut calls = Vec::new();
        if !collect_aggregates(outputs, &mut calls) || calls.is_empty() {
            return None;
        }
        let query = subquery.copy();
        set!(query, targetList = Nil);
        for call in &calls {
            add_output(query, call.copy());
        }
        let tests = site.tests.after(!cannot_fail_except(outputs, &|node| node.as_aggref().is_some()));
        let (join, columns) = if self.statement.form == Form::Lateral {
            self.join_lateral(left, query, site)?
        } else {
            self.keyed(query, &Site { tests, ..site.clone() }, true)?.join(self.query, left, GROUPED)
        };
        let values: Vec<_> = calls
            .iter()
            .zip(columns)
            .map(|(call, column)| match call.as_aggref() {
                _ if self.statement.form == Form::Lateral => column,
                Some(call) if is_count(call) => coalesce([column, bigint(0)]),
                _ if tests == Tests::Fallible => shield(column),
                _ => column,
            })
            .collect();
        Some((join, subquery.outputs().map(|output| move_up(output.value(), &calls, &values)).collect()))
    }

    fn join_lateral(
        &mut self,
        mut items: Vec<NodeRef>,
        query: Ref<Query>,
        site: &Site,
    ) -> Option<(NodeRef, Vec<NodeRef>)> {
        if !site.bounds.has_certain_calls || !self.can_precompute(query) {
            return None;
        }
        let index = add_source(self.query, query, c"lateral");
        set!(self.query.entry(index)?, lateral = true);
        items.push(table_ref(index));
        Some((from(items, []).node(), columns(query, index)))
    }
}

/// Returns false if the expression cannot be computed from its aggregates in the outer query.
fn collect_aggregates(node: NodeRef, calls: &mut Vec<NodeRef>) -> bool {
    match node.view() {
        View::Aggref(call) => {
            node.intern(calls);
            has_known_default(call)
        }
        View::SubLink(_) | View::GroupingFunc(_) => false,
        _ => !node.any_operand(&mut |operand| !collect_aggregates(operand, calls)),
    }
}

/// Whether it is `count`, or returns NULL for no rows, and belongs to its own query.
fn has_known_default(call: Ref<Aggref>) -> bool {
    const HYPOTHETICAL_SET: u8 = b'h';

    call.agglevelsup == 0
        && (catalog::is_builtin(call.aggfnoid) || is_first(call))
        && call.aggfnoid.to_u32() != pg_sys::F_REGR_COUNT
        && call.aggkind as u8 != HYPOTHETICAL_SET
}

/// Moves an output up one level, with values in place of its aggregates.
fn move_up(node: NodeRef, calls: &[NodeRef], values: &[NodeRef]) -> NodeRef {
    if let Some(at) = calls.iter().position(|call| call.equals(node)) {
        return values[at].copy();
    }
    let copy = node.map_children(&mut |child| move_up(child, calls, values));
    if let Some(column) = copy.as_var() {
        set!(column, varlevelsup = column.varlevelsup - 1);
    }
    copy
}
