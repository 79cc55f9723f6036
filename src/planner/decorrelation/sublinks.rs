//! Replaces the subquery expressions that PostgreSQL evaluates for each input row by columns of left joins.

use super::guards::{keep_guards, order_subplans};
use super::level::Level;
use super::rows::Rows;
use super::safety::cannot_fail;
use super::site::{Site, Tests, branch_to};
use super::totals::shield;
use super::trees::{
    DECORRELATED, add_output, columns_of_level, conditions, hoist_conditions, is_total, limits, outer_columns,
};
use super::worst_case::{Demand, Usage};
use super::{Form, Scope, may_prefer_scans, quantified};
use crate::pg::node::construct;
use crate::pg::node::{Nil, NodeRef, Ref, SubLinkKind, View, case_when, child, children, copy_with, field, items, set};
use crate::pg::pg_sys::BoolTestType::IS_TRUE;
use crate::pg::pg_sys::{FromExpr, Query, SubLink, TargetEntry};
use crate::planner::early_stop::skippable;

/// Where a subquery expression stands.
#[derive(Clone, Copy)]
enum Clause {
    /// The conjunct of WHERE with this position.
    Where(usize),
    Output,
    /// An argument or the FILTER of an aggregate.
    Aggregate,
    GroupKey,
}

#[derive(Clone, Copy)]
struct Occurrence {
    link: Ref<SubLink>,
    clause: Clause,
    /// The truth value that has the same effect as NULL in its position, if any.
    null_as: Option<bool>,
}

fn collect(node: NodeRef, clause: Clause, null_as: Option<bool>, found: &mut Vec<Occurrence>) {
    let tests = match node.view() {
        View::SubLink(link) => {
            found.push(Occurrence { link, clause, null_as });
            return child!(link.testexpr).into_iter().for_each(|test| collect(test, clause, None, found));
        }
        View::CaseExpr(case) => items!(case.args, CaseWhen).map(|when| when.expr).collect(),
        View::BooleanTest(test) if test.booltesttype == IS_TRUE => vec![test.arg],
        View::Aggref(call) if call.agglevelsup > 0 => return,
        View::Aggref(call) => vec![call.aggfilter],
        _ => Vec::new(),
    };
    let inherited = node.as_bool_expr().zip(null_as).map(|(logic, value)| value != logic.is_not());
    node.for_each_child(|child| {
        collect(child, clause, if tests.contains(&child.raw()) { Some(false) } else { inherited }, found)
    });
}

fn collect_in_aggregates(node: NodeRef, found: &mut Vec<Occurrence>) {
    match node.view() {
        // Direct arguments are evaluated once per group.
        View::Aggref(call) if !call.aggdirectargs.is_null() => {}
        View::Aggref(_) => collect(node, Clause::Aggregate, None, found),
        View::Query(_) => {}
        _ => node.for_each_child(|child| collect_in_aggregates(child, found)),
    }
}

fn negated_link(condition: NodeRef) -> Option<Ref<SubLink>> {
    let negation = condition.as_bool_expr().filter(|logic| logic.is_not())?;
    children!(negation.args).first()?.cast()
}

/// Whether PostgreSQL makes a semi or anti join of a conjunct of WHERE, and leaves no reference to its level in a subplan.
pub fn becomes_join(condition: NodeRef) -> bool {
    let negated = negated_link(condition).filter(|link| link.kind() == SubLinkKind::Exists);
    let Some((link, query)) = condition.as_sublink().or(negated).and_then(|link| Some((link, link.query()?))) else {
        return false;
    };
    let references = outer_columns(query).len();
    match link.kind() {
        SubLinkKind::Any => references == 0,
        SubLinkKind::Exists => {
            let tests = child!(query.jointree).map_or_else(Vec::new, conditions);
            let direct =
                tests.into_iter().filter(|test| !test.has_sublinks()).flat_map(|test| columns_of_level(test, 1));
            let in_outputs = child!(query.targetList).map_or(0, |outputs| columns_of_level(outputs, 1).len());
            !query.is_grouped() && query.limitOffset.is_null() && direct.count() + in_outputs == references
        }
        _ => false,
    }
}

/// Whether a subquery expression depends on the current row. PostgreSQL evaluates the others once.
pub fn depends_on_row(link: Ref<SubLink>) -> bool {
    let mut is_of_group = |node: NodeRef| node.as_aggref().is_some();
    link.node().has_columns_of_level(0) || link.node().contains_in_level(&mut is_of_group)
}

/// Whether a conjunct of WHERE has a subplan.
pub fn is_planned_per_row(condition: NodeRef) -> bool {
    !becomes_join(condition) && condition.contains_in_level(&mut |node| node.as_sublink().is_some_and(depends_on_row))
}

fn occurrences(level: &Level<'_>) -> Vec<Occurrence> {
    let (query, mut found) = (level.query, Vec::new());
    for (at, condition) in conditions(level.tree.node()).into_iter().enumerate() {
        if !becomes_join(condition) {
            collect(condition, Clause::Where(at), Some(false), &mut found);
        }
    }
    let outputs: Vec<_> = child!(query.targetList).into_iter().chain(child!(query.havingQual)).collect();
    for output in &outputs {
        if query.is_grouped() {
            collect_in_aggregates(*output, &mut found);
        } else {
            collect(*output, Clause::Output, None, &mut found);
        }
    }
    for key in level.group_keys() {
        // A repeated key must stay equal to its repetitions.
        if !outputs.iter().any(|output| output.contains(&mut |node| !node.is(key) && node.equals(key))) {
            collect(key, Clause::GroupKey, None, &mut found);
        }
    }
    found.retain(|it| depends_on_row(it.link) && level.is_in_scope(it.link));
    found
}

/// The subqueries behind CASE, COALESCE, AND, OR or FILTER.
fn skippable_links(level: &Level<'_>) -> Vec<NodeRef> {
    let query = level.query;
    let mut expressions = conditions(level.tree.node());
    expressions.extend(child!(query.targetList));
    expressions.extend(child!(query.havingQual));
    expressions.extend(level.group_keys());
    expressions.into_iter().flat_map(|it| skippable(it, |node| node.as_sublink().is_some())).collect()
}

pub fn rewrite(level: &mut Level<'_>) -> bool {
    let (query, tree) = (level.query, level.tree);
    hoist_conditions(tree, &is_planned_per_row);
    if occurrences(level).is_empty() {
        return false;
    }
    order_subplans(level);
    let Some(demand) = level.demand() else { return false };
    let skippable = skippable_links(level);
    // Domains repeat the level as it was before any join.
    let input = tree.copy();
    let mut is_changed = false;
    let with_site = |it: Occurrence| {
        let is_skippable = skippable.iter().any(|link| link.is(it.link.node()));
        Some((it, level.site_of(it, input, &demand, is_skippable)?))
    };
    let pending: Vec<_> = occurrences(level).into_iter().filter_map(with_site).collect();
    for (occurrence, site) in pending {
        let (entries, ctes) = (children!(query.rtable), children!(query.cteList));
        let items = children!(tree.fromlist);
        match level.join_occurrence(occurrence, &site) {
            Some(value) => {
                // SAFETY: each subquery was collected once, so its handle is not read again.
                unsafe { occurrence.link.node().overwrite_with(value) };
                is_changed = true;
            }
            None => {
                set!(query, rtable = entries, cteList = ctes);
                set!(tree, fromlist = items);
            }
        }
    }
    if is_changed {
        keep_guards(tree, &conditions(input.node()));
    }
    is_changed
}

impl Level<'_> {
    pub fn is_in_scope(&self, link: Ref<SubLink>) -> bool {
        let Some(query) = link.query() else { return false };
        let mut entries = query.levels().into_iter().flat_map(|level| level.entries());
        let is_expensive = !outer_columns(query).is_empty()
            && entries.any(|entry| entry.is_cte() || entry.relation().is_some_and(may_prefer_scans));
        let is_aggregate = link.kind() == SubLinkKind::Scalar && is_total(query);
        let by_plan = self.is_in_scope_by_plan(query);
        match self.statement.scope {
            _ if by_plan == Some(false) => false,
            _ if self.statement.form == Form::Lateral => is_expensive && is_aggregate,
            _ if self.is_joined || by_plan == Some(true) => true,
            Scope::Aggregates => is_expensive && is_aggregate,
            Scope::Scans => is_expensive,
            _ => !is_expensive,
        }
    }

    /// `input` is a copy of FROM and WHERE. `None` if no join has a bounded cost.
    fn site_of(
        &self,
        occurrence: Occurrence,
        input: Ref<FromExpr>,
        demand: &Demand,
        is_skippable: bool,
    ) -> Option<Site> {
        let condition = match occurrence.clause {
            Clause::Where(at) => Some(conditions(self.tree.node())[at]),
            _ => None,
        };
        let is_search = matches!(occurrence.link.kind(), SubLinkKind::Exists | SubLinkKind::Any | SubLinkKind::All);
        let bounds = self.bounds(demand, occurrence.link.query()?, Usage { condition, is_skippable, is_search })?;
        let items = children!(input.fromlist);
        let mut filters = conditions(input.node());
        let is_link = |node: NodeRef| node.is(occurrence.link.node());
        let (query, statement) = (self.query, &*self.statement);
        // The output or aggregate that has the subquery.
        let find_root = |is_root: &dyn Fn(NodeRef) -> bool| {
            let mut found = None;
            child!(query.targetList)?.contains_in_level(&mut |node| {
                found = Some(node).filter(|node| is_root(*node) && node.contains_in_level(&mut |it| is_link(it)));
                found.is_some()
            });
            found.filter(|root| statement.is_consumed(self.query, Some(&|node: NodeRef| node.is(*root))))
        };
        // The expression around the subquery, if it is evaluated for every row that passes the filters.
        let (tests, root) = match occurrence.clause {
            Clause::Where(at) => {
                filters.remove(at);
                let condition = conditions(self.tree.node())[at];
                // In a scan, PostgreSQL tests the cheaper conditions first. In a join, the subquery may protect the others.
                let is_scan = self.is_single_scan(&items);
                let is_last = !filters.iter().any(|filter| is_planned_per_row(*filter))
                    && (is_scan || filters.iter().chain(&items).all(|node| cannot_fail(*node)));
                let root = (is_last && statement.is_consumed(self.query, None)).then_some(condition);
                (Tests::of(&[condition], &is_link), root)
            }
            Clause::Output => {
                (self.tests_of_outputs(&is_link), find_root(&|node| node.cast::<TargetEntry>().is_some()))
            }
            Clause::Aggregate => (Tests::None, find_root(&|node| node.as_aggref().is_some())),
            Clause::GroupKey => (Tests::Fallible, None),
        };
        let is_filter = |condition: &NodeRef| cannot_fail(*condition) && !condition.has_window_functions();
        let branch = root.and_then(|root| branch_to(root, &is_link)).filter(|branch| branch.iter().all(is_filter));
        let is_exhaustive = branch.is_some();
        let branch = branch.unwrap_or_default().into_iter().map(NodeRef::copy).collect();
        Some(Site { items, filters, branch, tests, is_exhaustive, may_stop_early: false, bounds })
    }

    /// Extends FROM, and returns the expression that replaces the subquery.
    fn join_occurrence(&mut self, occurrence: Occurrence, site: &Site) -> Option<NodeRef> {
        let link = occurrence.link;
        let query = link.query().filter(|query| self.can_join(*query))?;
        // Only rows without a match pass such a condition, so several matches do no harm.
        let is_anti_join = conditions(self.tree.node()).iter().any(|condition| match link.kind() {
            SubLinkKind::All => condition.is(link.node()),
            _ => negated_link(*condition) == Some(link),
        });
        match link.kind() {
            SubLinkKind::Exists if is_total(query) => {
                let total = copy_with!(query, targetList = Nil);
                add_output(total, construct::boolean(true));
                self.join_scalar(total, site).map(construct::is_not_null)
            }
            SubLinkKind::Exists => self.join_exists(Rows::for_exists(query).filtered([])?, site, is_anti_join),
            SubLinkKind::Scalar => self.join_scalar(query, site),
            SubLinkKind::Array if query.sortClause.is_null() && self.statement.order.keeps_output(query) => None,
            SubLinkKind::Array => self.join_scalar(Rows::of(query).array()?, site),
            SubLinkKind::Any | SubLinkKind::All => {
                let expansion = quantified::expand(link, occurrence.null_as)?;
                self.join_expansion(expansion, site, is_anti_join)
            }
            _ => None,
        }
    }

    /// Joins the subqueries that replace a comparison with ANY or ALL, which stops at the first row that decides it.
    fn join_expansion(&mut self, expansion: NodeRef, site: &Site, mut is_anti_join: bool) -> Option<NodeRef> {
        let site = Site { may_stop_early: true, ..site.clone() };
        let mut parts = Vec::new();
        collect(expansion, Clause::Output, None, &mut parts);
        let is_repeated = parts.len() > 1;
        for Occurrence { link, .. } in parts {
            let query = link.query().filter(|query| !is_repeated || self.can_repeat(*query))?;
            let value = match link.kind() {
                SubLinkKind::Exists if !depends_on_row(link) => continue,
                SubLinkKind::Exists => self.join_exists(query, &site, std::mem::take(&mut is_anti_join))?,
                _ => self.join_scalar(query, &site)?,
            };
            // SAFETY: each subquery was collected once, so its handle is not read again.
            unsafe { link.node().overwrite_with(value) };
        }
        Some(expansion)
    }

    /// Changes `rows`, which has only FROM and WHERE.
    fn join_exists(&mut self, rows: Ref<Query>, site: &Site, allows_duplicates: bool) -> Option<NodeRef> {
        let tree = self.tree;
        let keyed = self.keyed(rows, site, !allows_duplicates)?;
        let marker =
            keyed.strict_key().unwrap_or_else(|| add_output(rows, construct::boolean(true)).resno as usize - 1);
        let (join, columns) = keyed.join(self.query, children!(tree.fromlist), DECORRELATED);
        set!(tree, fromlist = [join]);
        Some(construct::is_not_null(columns[marker]))
    }

    fn join_scalar(&mut self, query: Ref<Query>, site: &Site) -> Option<NodeRef> {
        let tree = self.tree;
        let has_own_keys = !query.is_grouped() || !query.groupClause.is_null();
        if has_own_keys && query.distinctClause.is_null() && limits(query).is_some_and(|(_, count)| count == 1) {
            let keyed = self.keyed(query.copy(), site, query.is_grouped())?;
            let (join, columns) = keyed.join(self.query, children!(tree.fromlist), DECORRELATED);
            set!(tree, fromlist = [join]);
            return Some(if site.tests == Tests::Fallible { shield(columns[0]) } else { columns[0] });
        }
        let total = if is_total(query) { without_having(query)? } else { Rows::of(query).single_value()? };
        field!(total.jointree).filter(|input| !input.fromlist.is_null())?;
        let (join, outputs) = self.join_totals(children!(tree.fromlist), total, site)?;
        set!(tree, fromlist = [join]);
        outputs.first().copied()
    }
}

/// A scalar subquery without a row is NULL.
fn without_having(total: Ref<Query>) -> Option<Ref<Query>> {
    let Some(condition) = child!(total.havingQual) else { return Some(total) };
    // PostgreSQL tests a condition without aggregates before it reads the input, which may fail.
    let is_late = |part: NodeRef| part.contains_in_level(&mut |node| node.as_aggref().is_some());
    if !condition.conjuncts().into_iter().all(is_late) {
        return None;
    }
    let value = total.outputs().next()?.value();
    let query = copy_with!(total, havingQual = Nil, targetList = Nil);
    add_output(query, case_when(condition, Some(value), value.as_null()));
    Some(query)
}
