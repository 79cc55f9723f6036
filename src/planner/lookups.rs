//! Finds the **lookups** of a plan: subplans and LATERAL subqueries that follow an index instead of scanning their tables.
//!
//! PostgreSQL charges a lookup for every row that could reach it, for uncached pages, and for all rows that a filter might make it
//! skip. That does no harm while the plan stays lazy, but makes any replacement look cheap. This module computes the least that
//! the lookups can cost instead.

use super::early_stop::{is_blocking, skippable};
use crate::columnar::am;
use crate::execution::lookup_cost;
use crate::pg::OpenRel;
use crate::pg::catalog::RelKind;
use crate::pg::catalog::equality::is_default_equality;
use crate::pg::memory::stack;
use crate::pg::node::{NodeList, NodeRef, PlanView, Ref, SubLinkKind, field, items, nodes};
use crate::pg::pg_sys::{Join, Oid, Plan, PlannedStmt, RangeTblEntry, Scan, SubPlan};

/// PostgreSQL's selectivities for an equality with a subquery, and at most for its other uses.
const EQUALITY_SELECTIVITY: f64 = 0.005;
const OTHER_SELECTIVITY: f64 = 0.5;

/// A table that a lookup reads.
struct Table {
    oid: Oid,
    alias: String,
    /// A column that the index is searched by. It tells apart subqueries of the same table.
    column: Option<i16>,
}

/// The lookups of a statement.
pub struct Lookups {
    statement: Ref<PlannedStmt>,
    tables: Vec<Table>,
    /// By how much the estimate of the statement exceeds the least that it costs with them.
    pub excess: f64,
}

/// A plan that a node runs repeatedly.
struct Call {
    plan: Ref<Plan>,
    /// The least number of calls, if the node's row estimate is right.
    count: f64,
    /// PostgreSQL's cost of each.
    cost: f64,
    /// Whether the first row can be enough.
    is_search: bool,
    is_skippable: bool,
}

/// What one call reads.
#[derive(Default)]
struct Reads {
    tables: Vec<Table>,
    /// The sizes of the tables that it searches by an index, and of those that it scans.
    searched_pages: f64,
    scanned_pages: f64,
    least_cost: f64,
}

impl Lookups {
    pub fn of(statement: Ref<PlannedStmt>) -> Self {
        let mut lookups = Self { statement, tables: Vec::new(), excess: 0.0 };
        if let Some(top) = field!(statement.planTree) {
            lookups.excess = lookups.visit(top);
        }
        lookups
    }

    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Whether a lookup reads this entry of the unplanned statement. `is_used` tells which of its columns the query refers to.
    pub fn read(&self, entry: Ref<RangeTblEntry>, is_used: impl Fn(i16) -> bool) -> bool {
        let Some(oid) = entry.relation() else { return false };
        let alias = entry.name();
        // Partitions have the alias of their parent.
        let is_parent = entry.relation_kind() == RelKind::PARTITIONED_TABLE;
        let mut tables = self.tables.iter().filter(|table| table.alias == alias);
        tables.any(|table| is_parent || (table.oid == oid && table.column.is_none_or(&is_used)))
    }

    /// Returns the excess of a node and its inputs.
    fn visit(&mut self, node: Ref<Plan>) -> f64 {
        stack::check_depth();
        let (inputs, calls) = self.parts(node);
        let mut excess = 0.0;
        let mut input_cost = 0.0_f64;
        for (input, loops) in inputs {
            excess += self.visit(input) * loops;
            input_cost += input.total_cost * loops;
        }
        // A LIMIT, or a node that reads batches, costs less than its input.
        excess *= (node.total_cost / input_cost.max(f64::MIN_POSITIVE)).min(1.0);

        let mut has_lookups = false;
        let mut estimate = 0.0_f64;
        let mut least = 0.0;
        for call in calls {
            let mut reads = Reads::default();
            self.add_reads(call.plan, call.is_search, 1.0, &mut reads);
            let nested = self.visit(call.plan);
            estimate += call.count * call.cost;
            if reads.searched_pages > reads.scanned_pages {
                let cost = if call.is_skippable { 0.0 } else { call.count * reads.least_cost.min(call.cost) };
                has_lookups = true;
                least += cost;
                self.tables.append(&mut reads.tables);
            } else {
                least += call.count * call.cost;
                excess += nested * call.count;
            }
        }
        if has_lookups {
            // The node's own cost does not tell its lookups from its other work, so all of it is in doubt.
            let mut charged = node.total_cost - input_cost;
            if matches!(node.view(), PlanView::CustomScan(_)) {
                // It does not pay the full cost of inputs that it reads in batches.
                charged = charged.max(estimate.min(node.total_cost));
            }
            excess += (charged - least).max(0.0);
        }
        excess.min(node.total_cost)
    }

    fn plan_of(&self, subplan: Ref<SubPlan>) -> Option<Ref<Plan>> {
        let statement = self.statement;
        field!(statement.subplans)?.member(subplan.plan_id)?.cast()
    }

    /// The inputs of a node, each with its number of executions, and the subqueries that it runs for each row.
    fn parts(&self, node: Ref<Plan>) -> (Vec<(Ref<Plan>, f64)>, Vec<Call>) {
        let mut inputs: Vec<_> = node.children().map(|child| (child, 1.0)).collect();
        let mut calls = Vec::new();
        if let PlanView::NestLoop(join) = node.view()
            && let [(outer, _), (inner, _)] = inputs[..]
            && !join.nestParams.is_null()
        {
            // Memoize saves some of the executions.
            let share = (node.total_cost - outer.total_cost) / inner.total_cost.max(f64::MIN_POSITIVE);
            let count = outer.plan_rows.min(share).max(1.0);
            inputs.truncate(1);
            if is_subquery(inner) {
                calls.push(Call { plan: inner, count, cost: inner.total_cost, is_search: false, is_skippable: false });
            } else {
                inputs.push((inner, count));
            }
        }
        inputs.extend(items!(node.initPlan, SubPlan).filter_map(|subplan| Some((self.plan_of(subplan)?, 1.0))));

        let is_scan = node.node().cast::<Scan>().is_some_and(|scan| scan.scanrelid > 0);
        let largest_input = node.children().map(|child| child.plan_rows).fold(node.plan_rows, f64::max);
        let mut seen = Vec::new();
        for expression in node.expressions() {
            let skipped = skippable(expression, |part| part.cast::<SubPlan>().is_some());
            let mut subplans = Vec::new();
            expression.walk(|part| subplans.extend(part.cast::<SubPlan>()));
            for subplan in subplans {
                let Some(plan) = self.plan_of(subplan).filter(|_| !seen.contains(&subplan.plan_id)) else { continue };
                seen.push(subplan.plan_id);
                if subplan.useHashTable || subplan.parParam.is_null() {
                    inputs.push((plan, 1.0));
                    continue;
                }
                let cost = subplan.per_call_cost.max(f64::MIN_POSITIVE);
                // A scan is charged for each row of its table that it reads.
                let most = if is_scan { node.total_cost / cost } else { largest_input };
                calls.push(Call {
                    plan,
                    count: evaluations(node, expression).min(most).max(1.0),
                    cost,
                    is_search: matches!(subplan.kind(), SubLinkKind::Exists | SubLinkKind::Any | SubLinkKind::All),
                    is_skippable: skipped.iter().any(|part| part.is(subplan.node())),
                });
            }
        }
        (inputs, calls)
    }

    /// Adds the scans of a part of a subplan that runs `loops` times in each call.
    fn add_reads(&self, node: Ref<Plan>, may_stop: bool, loops: f64, reads: &mut Reads) {
        stack::check_depth();
        let entry = node.node().cast::<Scan>().and_then(|scan| self.statement.entry(scan.scanrelid.cast_signed()));
        let has_inputs = matches!(node.view(), PlanView::CustomScan(scan) if !scan.custom_plans.is_null());
        if let Some(entry) = entry.filter(|entry| entry.relation_kind() != RelKind::FOREIGN_TABLE && !has_inputs)
            && let Some(table) = entry.relation().and_then(OpenRel::locked)
            && !table.rel().is_partitioned()
        {
            return add_scan(node, entry, &table, may_stop, loops, reads);
        }
        let may_stop = matches!(node.view(), PlanView::Limit(_)) || (may_stop && !is_blocking(node));
        let mut child_loops = loops;
        for child in node.children() {
            self.add_reads(child, may_stop, child_loops, reads);
            if matches!(node.view(), PlanView::NestLoop(_)) && !may_stop {
                child_loops *= child.plan_rows;
            }
        }
        // `min` and `max` along an index.
        for plan in items!(node.initPlan, SubPlan).filter_map(|subplan| self.plan_of(subplan)) {
            if !plan.extParam.is_null() {
                self.add_reads(plan, false, loops, reads);
            }
        }
    }
}

/// Whether the inner side of a nested loop is a LATERAL subquery that has not been pulled up.
fn is_subquery(node: Ref<Plan>) -> bool {
    stack::check_depth();
    match node.view() {
        PlanView::Memoize(_) | PlanView::Append(_) => node.children().any(is_subquery),
        PlanView::BitmapHeapScan(_) => false,
        PlanView::Result(_) if !node.initPlan.is_null() => true,
        _ => node.children().next().is_some() && node.node().cast::<Join>().is_none(),
    }
}

/// How often a node evaluates one of its expressions, by its row estimates.
fn evaluations(node: Ref<Plan>, expression: NodeRef) -> f64 {
    let input_rows = || node.children().map(|child| child.plan_rows).reduce(f64::min).unwrap_or(0.0);
    if expression.contains(&mut |part| part.as_aggref().is_some()) {
        return input_rows();
    }
    if nodes!(node.targetlist).values().any(|output| output.is(expression)) {
        return node.plan_rows;
    }
    let is_equality = expression.as_op().is_some_and(|clause| {
        clause.operands().is_some_and(|[left, _]| is_default_equality(clause.opno, left.result_type()))
    });
    let passed = node.plan_rows / if is_equality { EQUALITY_SELECTIVITY } else { OTHER_SELECTIVITY };
    // A hash key is computed for all rows of its input.
    let is_hash_key = matches!(node.view(), PlanView::HashJoin(join)
        if nodes!(join.hashclauses).iter().any(|clause| clause.is(expression)));
    if is_hash_key { input_rows() } else { passed }
}

fn add_scan(
    node: Ref<Plan>,
    entry: Ref<RangeTblEntry>,
    table: &OpenRel,
    may_stop: bool,
    loops: f64,
    reads: &mut Reads,
) {
    let (conditions, columns, is_ordered) = match node.view() {
        PlanView::IndexScan(scan) => (nodes!(scan.indexqualorig), nodes!(scan.indexqualorig), true),
        PlanView::IndexOnlyScan(scan) => (nodes!(scan.indexqual), nodes!(scan.indextlist), true),
        PlanView::BitmapHeapScan(scan) => (nodes!(scan.bitmapqualorig), nodes!(scan.bitmapqualorig), false),
        _ => (NodeList::EMPTY, NodeList::EMPTY, false),
    };
    let is_search_key = |part: NodeRef| part.as_param().is_some_and(|parameter| parameter.is_exec());
    let has_key = conditions.iter().any(|condition| condition.contains(&mut |part| is_search_key(part)));
    let pages = f64::from(table.rel().physical_blocks());
    let mut column = None;
    if has_key || (is_ordered && may_stop) {
        let all_rows = node.plan_rows.max(1.0);
        let rows = if may_stop { 1.0 } else { all_rows };
        let planned = node.startup_cost + (node.total_cost - node.startup_cost) * rows / all_rows;
        // Rows of stripes have to be decoded, whether or not their pages are cached.
        let is_columnar = am::is_columnar(table.rel());
        let cost =
            if is_columnar { lookup_cost::of_adjacent_rows(planned) } else { lookup_cost::of_scan(planned, rows) };
        reads.searched_pages += pages;
        reads.least_cost += loops * cost;
        column = columns.iter().filter(|_| has_key).find_map(first_column);
    } else {
        reads.scanned_pages += pages;
        // The result of a scan without parameters can be cached.
        if !may_stop && !node.extParam.is_null() {
            reads.least_cost += node.total_cost;
        }
    }
    reads.tables.push(Table { oid: entry.relid, alias: entry.name(), column });
}

fn first_column(expression: NodeRef) -> Option<i16> {
    let mut found = None;
    expression.contains(&mut |part| {
        found = part.as_var().map(|column| column.varattno);
        found.is_some()
    });
    found
}
