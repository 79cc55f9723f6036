//! Finds the inputs of a query's joins that can be grouped, and the conditions that can filter them first.

use crate::pg::OpenRel;
use crate::pg::catalog::RelKind;
use crate::pg::memory::stack;
use crate::pg::node::infallible::is_infallible;
use crate::pg::node::{JoinKind, NodeRef, Ref, View, child, children, construct, field, set};
use crate::pg::pg_sys::{Query, RangeTblEntry};

/// `ATTRIBUTE_GENERATED_VIRTUAL` of catalog/pg_attribute.h, from PostgreSQL 18 on.
const GENERATED_VIRTUAL: u8 = b'v';

/// A table or subquery in FROM.
pub struct Input {
    /// Its range table index.
    pub index: i32,
    /// The outer joins that can replace its row by NULLs.
    pub nulling_joins: Vec<i32>,
}

impl Input {
    pub fn is_nullable(&self) -> bool {
        !self.nulling_joins.is_empty()
    }

    /// Whether an expression reads this input's columns, and nothing else but constants and the statement's parameters.
    pub fn determines(&self, expression: NodeRef) -> bool {
        let mut is_foreign = |node: NodeRef| match node.view() {
            View::Var(column) => column.varno != self.index || column.varlevelsup != 0 || column.varattno <= 0,
            View::Param(parameter) => !parameter.is_external(),
            View::SubLink(_) | View::Aggref(_) | View::GroupingFunc(_) => true,
            _ => false,
        };
        !expression.contains(&mut is_foreign) && expression.has_columns()
    }

    /// Whether an expression can be evaluated for all of its rows, including those that the joins would remove.
    pub fn can_compute(&self, expression: NodeRef) -> bool {
        self.determines(expression) && is_infallible(expression)
    }
}

/// The inputs that can be read in full without an error. `None` if the query has a kind of join that SQL cannot express.
pub fn inputs(query: Ref<Query>) -> Option<Vec<Input>> {
    let mut found = Vec::new();
    collect(child!(query.jointree)?, &[], &mut found)?;
    found.retain(|input| query.entry(input.index).is_some_and(can_group));
    Some(found)
}

fn collect(node: NodeRef, nulling_joins: &[i32], found: &mut Vec<Input>) -> Option<()> {
    stack::check_depth();
    match node.view() {
        View::RangeTblRef(table) => found.push(Input { index: table.rtindex, nulling_joins: nulling_joins.to_vec() }),
        View::FromExpr(from) => {
            for item in children!(from.fromlist) {
                collect(item, nulling_joins, found)?;
            }
        }
        View::JoinExpr(join) => {
            let with_join = [nulling_joins, &[join.rtindex]].concat();
            for (side, is_nulled) in
                [child!(join.larg)?, child!(join.rarg)?].into_iter().zip(nulled_sides(join.kind())?)
            {
                collect(side, if is_nulled { &with_join } else { nulling_joins }, found)?;
            }
        }
        _ => return None,
    }
    Some(())
}

/// Whether a join can replace its left and its right side by NULLs.
fn nulled_sides(kind: JoinKind) -> Option<[bool; 2]> {
    match kind {
        JoinKind::Inner => Some([false, false]),
        JoinKind::Left => Some([false, true]),
        JoinKind::Right => Some([true, false]),
        JoinKind::Full => Some([true, true]),
        _ => None,
    }
}

fn can_group(entry: Ref<RangeTblEntry>) -> bool {
    let Some(subquery) = field!(entry.subquery) else {
        return entry.is_relation() && is_safe_to_scan(entry);
    };
    let entries = subquery.levels().into_iter().flat_map(Ref::<Query>::entries);
    entry.securityQuals.is_null()
        && !subquery.is_correlated()
        && is_infallible(subquery.node())
        && entries.filter(|entry| entry.is_relation()).all(is_safe_to_scan)
}

/// Policies and virtual generated columns are expressions that a scan evaluates.
fn is_safe_to_scan(entry: Ref<RangeTblEntry>) -> bool {
    // Before PostgreSQL 16, a view's query has entries for the view itself, which are not scanned.
    let kinds = [RelKind::TABLE, RelKind::PARTITIONED_TABLE, RelKind::MATVIEW, RelKind::VIEW];
    let has_only_stored_columns = |table: OpenRel| {
        table.rel().descriptor().attributes().iter().all(|column| column.attgenerated as u8 != GENERATED_VIRTUAL)
    };
    kinds.contains(&entry.relation_kind())
        && entry.tablesample.is_null()
        && child!(entry.securityQuals).is_none_or(|policies| !policies.has_sublinks() && is_infallible(policies))
        && OpenRel::locked(entry.relid).is_some_and(has_only_stored_columns)
}

/// How an input appears in the result of a part of the join tree.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Presence {
    Absent,
    /// Each result row has one of its rows.
    Always,
    Nullable,
}

/// Removes the conditions that can be applied to an input before any join, and returns them. `None` if a condition on it can fail.
pub fn take_filters(query: Ref<Query>, input: &Input) -> Option<Vec<NodeRef>> {
    let mut search = FilterSearch { input, filters: Vec::new() };
    search.visit(child!(query.jointree)?)?;
    Some(search.filters)
}

struct FilterSearch<'a> {
    input: &'a Input,
    filters: Vec<NodeRef>,
}

impl FilterSearch<'_> {
    fn visit(&mut self, node: NodeRef) -> Option<Presence> {
        stack::check_depth();
        match node.view() {
            View::RangeTblRef(table) if table.rtindex == self.input.index => Some(Presence::Always),
            View::FromExpr(from) => {
                let mut presence = Presence::Absent;
                for item in children!(from.fromlist) {
                    presence = presence.max(self.visit(item)?);
                }
                if let Some(conditions) = child!(from.quals) {
                    set!(from, quals = self.split(conditions, presence == Presence::Always)?);
                }
                Some(presence)
            }
            View::JoinExpr(join) => {
                let left = self.visit(child!(join.larg)?)?;
                let presence = left.max(self.visit(child!(join.rarg)?)?);
                if presence == Presence::Absent {
                    return Some(presence);
                }
                let side = usize::from(left == Presence::Absent);
                let nulled = nulled_sides(join.kind())?;
                // ON removes no rows of a side that an outer join preserves.
                let is_preserved = nulled[1 - side];
                if let Some(conditions) = child!(join.quals) {
                    set!(join, quals = self.split(conditions, presence == Presence::Always && !is_preserved)?);
                }
                Some(if nulled[side] { Presence::Nullable } else { presence })
            }
            _ => Some(Presence::Absent),
        }
    }

    /// Returns the conditions that stay.
    fn split(&mut self, conditions: NodeRef, can_move: bool) -> Option<NodeRef> {
        let mut remaining = Vec::new();
        for condition in conditions.conjuncts() {
            let is_filter = self.input.determines(condition);
            if is_filter && !is_infallible(condition) {
                return None;
            }
            if is_filter && can_move {
                self.filters.push(condition);
            } else {
                remaining.push(condition);
            }
        }
        Some(construct::and(remaining))
    }
}
