//! Applies a rewrite to each level of a statement's private copy, from the outside in.

use super::sublinks::{becomes_join, depends_on_row};
use super::trees::conditions;
use super::{Baseline, Form, Scope};
use crate::pg::compat;
use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, child, field, items};
use crate::pg::pg_sys::{FromExpr, Query};
use crate::planner::nesting::Nesting;
use crate::planner::row_order::RowOrder;
use std::rc::Rc;

/// Each domain copies a part of the query around it, so deep nesting could grow a statement exponentially.
const MAX_ADDED_LEVELS: usize = 100;

/// Invariant: nothing else uses the statement, so its nodes may be changed in place.
pub struct Statement {
    pub root: Ref<Query>,
    pub nesting: Nesting,
    pub order: RowOrder,
    pub scope: Scope,
    pub form: Form,
    pub baseline: Rc<Baseline>,
    /// Whether the reader must get the same rows first, because later ones may raise errors.
    keeps_first_rows: bool,
    /// The subqueries that have been joined.
    pub joined: Vec<Ref<Query>>,
    /// Those of them that compute only what PostgreSQL would have computed.
    pub exact: Vec<Ref<Query>>,
    /// Whether [`Form::Restricted`] has made a difference.
    pub is_restricted: bool,
}

/// A query of the statement that has a FROM clause.
pub struct Level<'a> {
    pub query: Ref<Query>,
    pub tree: Ref<FromExpr>,
    pub statement: &'a mut Statement,
    /// Whether it is part of a joined subquery, whose own subqueries are rewritten regardless of the scope.
    pub is_joined: bool,
}

/// A copy of a statement with joined subqueries.
pub(in crate::planner) struct Rewritten {
    pub query: Ref<Query>,
    /// What they may cost beyond the planner's estimate, which ignores TOAST.
    pub toast_cost: f64,
}

/// Joins the subqueries of a scope; `None` if the result would equal the original or another form.
pub(in crate::planner) fn rewritten(
    original: Ref<Query>,
    scope: Scope,
    form: Form,
    baseline: &Rc<Baseline>,
) -> Option<Rewritten> {
    let root = original.copy();
    let mut statement = Statement {
        root,
        nesting: Nesting::default(),
        order: RowOrder::default(),
        scope,
        form,
        baseline: Rc::clone(baseline),
        keeps_first_rows: baseline.errors_depend_on_order(root),
        joined: Vec::new(),
        exact: Vec::new(),
        is_restricted: false,
    };
    statement.refresh();
    if !statement.visit(root.node(), false) || (form == Form::Restricted && !statement.is_restricted) {
        return None;
    }
    let toast_cost = statement.toast_cost();
    if scope != Scope::SetReturning {
        statement.postpone_outputs();
    }
    Some(Rewritten { query: root, toast_cost })
}

/// At most how many joins a scope adds to one level of a statement.
pub(in crate::planner) fn subquery_count(query: Ref<Query>, scope: Scope) -> usize {
    if scope.is_lateral() {
        return query.entries().filter(|entry| entry.lateral && entry.is_subquery()).count();
    }
    if scope == Scope::SetReturning {
        return usize::from(query.hasTargetSRFs);
    }
    if !query.hasSubLinks {
        return 0;
    }
    let mut count = 0_usize;
    query.node().for_each_child(|clause| {
        clause.contains_in_level(&mut |node| {
            count += usize::from(node.as_sublink().is_some_and(depends_on_row));
            false
        });
    });
    let filters = child!(query.jointree).map_or_else(Vec::new, conditions);
    count.saturating_sub(filters.into_iter().filter(|filter| becomes_join(*filter)).count())
}

impl Statement {
    /// Analyzes the statement again after a change.
    pub fn refresh(&mut self) {
        self.nesting = Nesting::of(self.root);
        self.order = if self.keeps_first_rows { RowOrder::of_partial_read(self.root) } else { RowOrder::of(self.root) };
    }

    /// Returns whether anything has changed.
    fn visit(&mut self, node: NodeRef, mut is_joined: bool) -> bool {
        stack::check_depth();
        let mut is_changed = false;
        if let Some(query) = node.as_query() {
            is_joined |= self.joined.contains(&query);
            is_changed = self.rewrite(query, is_joined);
        }
        node.for_each_child(|child| is_changed |= self.visit(child, is_joined));
        is_changed
    }

    fn rewrite(&mut self, query: Ref<Query>, is_joined: bool) -> bool {
        // Locked or modified rows are rechecked one by one.
        if !query.is_select() || !query.rowMarks.is_null() || self.joined.len() > MAX_ADDED_LEVELS {
            return false;
        }
        let Some(tree) = field!(query.jointree).filter(|tree| !tree.fromlist.is_null()) else { return false };
        let scope = self.scope;
        let mut level = Level { query, tree, statement: self, is_joined };
        if scope == Scope::SetReturning {
            return level.apply(super::set_returning::rewrite);
        }
        let has_joined_laterals = (is_joined || scope.is_lateral()) && level.apply(super::lateral::rewrite);
        if !query.hasSubLinks || (!is_joined && scope.is_lateral()) {
            return has_joined_laterals;
        }
        let has_joined_rows = level.apply(super::sublinks::rewrite) || level.apply(super::numbering::rewrite);
        let has_joined_groups = level.apply(super::grouping::rewrite);
        has_joined_laterals || has_joined_rows || has_joined_groups
    }
}

impl Level<'_> {
    fn apply(&mut self, rewrite: fn(&mut Self) -> bool) -> bool {
        let is_changed = rewrite(self);
        if is_changed {
            self.statement.refresh();
        }
        is_changed
    }

    /// Applies a rewrite to a query that has been prepared for it. If that changes nothing, the query's node is restored.
    pub fn attempt(&mut self, original: Ref<Query>, rewrite: fn(&mut Self) -> bool) -> bool {
        let (query, tree) = (self.query, self.tree);
        self.tree = field!(query.jointree).unwrap_or(tree);
        self.statement.refresh();
        if rewrite(self) {
            return true;
        }
        query.assign(original);
        self.tree = tree;
        self.statement.refresh();
        false
    }

    /// Whether a subquery belongs to the scope, if that depends only on its plan. The worst case of a lookup is checked apart.
    pub fn is_in_scope_by_plan(&self, subquery: Ref<Query>) -> Option<bool> {
        let wants_lookups = self.statement.scope.has_lookups();
        if self.statement.is_lookup(subquery) {
            return Some(wants_lookups);
        }
        (wants_lookups && !self.is_joined).then_some(false)
    }

    /// Whether a subquery of the statement can become a join without changing an observed order on either side.
    pub fn can_join(&self, subquery: Ref<Query>) -> bool {
        let order = &self.statement.order;
        !order.keeps_input(self.query) && order.allows_regrouping(subquery)
    }

    /// The expressions of GROUP BY.
    pub fn group_keys(&self) -> Vec<NodeRef> {
        let query = self.query;
        match query.entries().find_map(compat::group_expressions) {
            Some(keys) => keys.node().list_members(),
            None => items!(query.groupClause, SortGroupClause)
                .filter_map(|clause| query.target_of(clause))
                .map(Ref::value)
                .collect(),
        }
    }
}
