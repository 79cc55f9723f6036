//! The least that a finished plan can plausibly cost, if the estimates are wrong in its favor.
//!
//! Nodes that read all their input keep the planner's cost. The others cost less: [index scans](super::index_scans) find few rows, filters
//! leave fewer rows to loop over than estimated, and a node that stops early finds its rows at once.

use super::index_scans::Lookup;
use crate::execution::lookup_cost;
use crate::pg::OpenRel;
use crate::pg::memory::stack;
use crate::pg::node::{
    JoinKind, NodeList, NodeRef, PlanView, Ref, SubLinkKind, child, costs, field, nodes, partitions,
};
use crate::pg::pg_sys::{Join, Limit, NestLoop, Plan, PlannedStmt, Scan, SubPlan, WindowAgg};
use crate::planner::early_stop;

/// A filter may keep this many times fewer rows than estimated.
const FILTER_ERROR: f64 = 4.0;

/// Index entries are counted up to the price `budget`.
pub fn least_cost(statement: Ref<PlannedStmt>, stops_early: bool, budget: f64) -> f64 {
    let Some(top) = field!(statement.planTree) else { return 0.0 };
    let cost = Estimator { statement, budget }.node(top, 1.0);
    if stops_early { cost.of_first(1.0) } else { cost.total }
}

/// One execution of a node and its inputs.
#[derive(Clone, Copy)]
struct Cost {
    startup: f64,
    total: f64,
    /// For each row after the startup, if no filter rejects any.
    per_row: f64,
    /// The share of the estimated rows that indexes leave.
    found: f64,
    /// The share that filters may leave of those.
    kept: f64,
}

impl Cost {
    fn of_first(self, rows: f64) -> f64 {
        self.total.min(self.startup + rows * self.per_row)
    }

    fn rows(self, plan: Ref<Plan>) -> f64 {
        (plan.plan_rows * self.found * self.kept).max(1.0)
    }
}

/// The subqueries of a node.
#[derive(Default)]
struct Subqueries {
    /// InitPlans and hashed subplans.
    once: Vec<Ref<SubPlan>>,
    in_filter: Vec<Ref<SubPlan>>,
    in_output: Vec<Ref<SubPlan>>,
    /// The planner's cost of the node includes subplans for a number of rows that the plan does not show.
    is_in_expressions: bool,
}

impl Subqueries {
    fn of(plan: Ref<Plan>) -> Self {
        let filters = [nodes!(plan.qual), join_filter(plan)];
        let in_filter = Vec::from_iter(filters.into_iter().flat_map(subplans_in));
        let in_output = subplans_in(nodes!(plan.targetlist));
        let hashed = in_filter.iter().chain(&in_output).copied().filter(|subplan| subplan.useHashTable);
        Self {
            once: nodes!(plan.initPlan).items().chain(hashed).collect(),
            is_in_expressions: !in_filter.is_empty() || !in_output.is_empty(),
            in_filter: in_filter.into_iter().filter(|subplan| !subplan.useHashTable).collect(),
            in_output: in_output.into_iter().filter(|subplan| !subplan.useHashTable).collect(),
        }
    }
}

fn subplans_in(expressions: NodeList) -> Vec<Ref<SubPlan>> {
    let mut found = Vec::new();
    if let Some(all) = expressions.node() {
        all.walk(|node| found.extend(node.cast::<SubPlan>()));
    }
    found
}

fn join_filter(plan: Ref<Plan>) -> NodeList {
    plan.node().cast::<Join>().map_or(NodeList::EMPTY, |join| nodes!(join.joinqual))
}

fn per_call_cost(subplans: &[Ref<SubPlan>]) -> f64 {
    subplans.iter().map(|subplan| subplan.per_call_cost).sum()
}

struct Estimator {
    statement: Ref<PlannedStmt>,
    budget: f64,
}

impl Estimator {
    /// `loops` is the number of its executions.
    fn node(&mut self, plan: Ref<Plan>, loops: f64) -> Cost {
        stack::check_depth();
        let subqueries = if self.statement.subplans.is_null() { Subqueries::default() } else { Subqueries::of(plan) };
        let once: f64 = subqueries.once.iter().map(|subplan| subplan.startup_cost + subplan.per_call_cost).sum();
        let planned = (plan.total_cost - once).max(0.0);
        let mut cost = match plan.view() {
            PlanView::IndexScan(_) | PlanView::IndexOnlyScan(_) | PlanView::BitmapHeapScan(_) => {
                self.index_scan(plan, planned, &subqueries, loops)
            }
            PlanView::NestLoop(join) if !join.nestParams.is_null() || stops_at_match(join) => {
                self.nested_loop(join, planned, loops)
            }
            PlanView::Limit(limit) => self.limit(limit, loops),
            PlanView::WindowAgg(window) if ends_at_condition(window) => {
                let all = self.eager(plan, planned, &subqueries, loops);
                Some(Cost { total: all.of_first(1.0), found: 0.0, ..all })
            }
            PlanView::Append(append) if loops > 1.0 && self.statement.pruning(append).is_some() => {
                Some(self.one_partition(plan, planned, &subqueries, loops))
            }
            _ => None,
        }
        .unwrap_or_else(|| self.eager(plan, planned, &subqueries, loops));
        if !plan.qual.is_null() {
            cost.kept /= FILTER_ERROR;
        }
        let one_row = 1.0 / plan.plan_rows.max(1.0);
        cost.found = cost.found.max(one_row);
        cost.kept = cost.kept.max(one_row / cost.found);
        self.add_subqueries(plan, &subqueries, loops, &mut cost);
        cost
    }

    fn table(&self, plan: Ref<Plan>) -> Option<OpenRel> {
        let scan = plan.node().cast::<Scan>()?;
        OpenRel::locked(self.statement.entry(scan.scanrelid.cast_signed())?.relation()?)
    }

    /// The pages and rows of the table that a node scans completely.
    fn scanned_size(&self, plan: Ref<Plan>) -> Option<(u32, f64)> {
        let is_complete = matches!(plan.view(), PlanView::SeqScan(_) | PlanView::CustomScan(_));
        is_complete.then(|| self.table(plan))?.map(|table| partitions::estimate_size(table.rel()))
    }

    fn index_scan(&mut self, plan: Ref<Plan>, planned: f64, subqueries: &Subqueries, loops: f64) -> Option<Cost> {
        let planned = if subqueries.is_in_expressions {
            planned.min(lookup_cost::planned_for_entries(plan.plan_rows, plan.plan_rows))
        } else {
            planned
        };
        let price = Lookup { table: self.table(plan)?, loops, budget: &mut self.budget }.price(plan, planned);
        let startup = lookup_cost::of_scan(planned, 0.0);
        let per_row = lookup_cost::of_entries(1.0, 0.0);
        Some(Cost { startup, total: price.cost.max(startup), per_row, found: price.share, kept: 1.0 })
    }

    fn nested_loop(&mut self, join: Ref<NestLoop>, planned: f64, loops: f64) -> Option<Cost> {
        let outer_plan = field!(join.join.plan.lefttree)?;
        let inner_plan = field!(join.join.plan.righttree)?;
        let outer = self.node(outer_plan, loops);
        let calls = outer.rows(outer_plan);
        let inner = self.node(inner_plan, loops * calls);
        let each = if stops_at_match(join) { inner.of_first(1.0) } else { inner.total };
        let misses = match inner_plan.view() {
            PlanView::Memoize(cache) if cache.est_entries > 0 => calls.min(cache.est_entries.into()),
            // Only the first call runs its input.
            PlanView::Material(_) => 1.0,
            _ => calls,
        };
        Some(Cost {
            startup: outer.startup + inner.startup,
            total: planned.min(outer.total + misses * each + calls * costs::cpu_tuple_cost()),
            per_row: outer.per_row + inner.per_row,
            found: outer.found * inner.found,
            kept: outer.kept * inner.kept,
        })
    }

    fn limit(&mut self, limit: Ref<Limit>, loops: f64) -> Option<Cost> {
        // A parameter may be as low as 1.
        let value = |node: NodeRef| match node.as_const() {
            Some(_) => node.datum().map(|datum| datum.value() as f64),
            None => Some(1.0),
        };
        let count = value(child!(limit.limitCount)?)?;
        let offset = child!(limit.limitOffset).and_then(value).unwrap_or(0.0);
        let input = self.node(field!(limit.plan.lefttree)?, loops);
        Some(Cost { startup: input.of_first(offset), total: input.of_first(offset + count), ..input })
    }

    /// Pruning by the values of another row may leave only an average partition.
    fn one_partition(&mut self, plan: Ref<Plan>, planned: f64, subqueries: &Subqueries, loops: f64) -> Cost {
        let partitions = plan.children().count().max(1) as f64;
        let all = self.eager(plan, planned, subqueries, loops);
        let total = all.total / partitions;
        Cost { startup: all.startup.min(total), total, found: all.found / partitions, ..all }
    }

    /// A node that has the planner's cost for the rows that it gets.
    fn eager(&mut self, plan: Ref<Plan>, planned: f64, subqueries: &Subqueries, loops: f64) -> Cost {
        let inputs = Vec::from_iter(plan.children().map(|input| (input, self.node(input, loops))));
        let sum = |value: &dyn Fn(Ref<Plan>, Cost) -> f64| {
            inputs.iter().map(|&(input, cost)| value(input, cost)).sum::<f64>()
        };
        let input_rows = sum(&|input, _| input.plan_rows);
        let average = |share: fn(Cost) -> f64| {
            if input_rows > 0.0 { sum(&|input, cost| input.plan_rows * share(cost)) / input_rows } else { 1.0 }
        };
        let own = self.own_cost(plan, planned - sum(&|input, _| input.total_cost), subqueries);
        let own = if is_custom(plan) { own } else { own * average(|cost| cost.found) };
        let total = (own + sum(&|_, cost| cost.total)).clamp(0.0, planned);

        // An input whose whole cost is part of the startup cost is read before the first row is returned.
        let is_blocking = |input: Ref<Plan>| plan.startup_cost >= input.total_cost;
        let startup = if plan.startup_cost >= planned || !inputs.is_empty() && inputs.iter().all(|it| is_blocking(it.0))
        {
            total
        } else if is_custom(plan) {
            plan.startup_cost
        } else {
            sum(&|input, cost| if is_blocking(input) { cost.total } else { cost.startup }).min(plan.startup_cost)
        };
        let mut per_row = inputs.iter().map(|(_, cost)| cost.per_row).fold(costs::cpu_tuple_cost(), f64::max);
        if matches!(plan.view(), PlanView::Agg(_)) {
            per_row *= (input_rows / plan.plan_rows.max(1.0)).max(1.0);
        }

        let (found, kept) = if is_custom(plan) {
            (1.0, 1.0)
        } else if plan.node().cast::<Join>().is_some() {
            (inputs.iter().map(|it| it.1.found).product(), inputs.iter().map(|it| it.1.kept).product())
        } else {
            (average(|cost| cost.found), average(|cost| cost.kept))
        };
        Cost { startup: startup.min(total), total, per_row, found, kept }
    }

    /// The cost of a node without its inputs and subqueries, given the planner's cost with its correlated subplans.
    fn own_cost(&self, plan: Ref<Plan>, planned: f64, subqueries: &Subqueries) -> f64 {
        let output_cost = plan.plan_rows * costs::cpu_tuple_cost();
        match plan.view() {
            // Negative if the inputs are read in batches, because their plans show the cost of returning rows.
            PlanView::CustomScan(_) if !subqueries.is_in_expressions => planned,
            PlanView::CustomScan(_) => {
                let tested = self.scanned_size(plan).map_or(plan.plan_rows, |(_, rows)| rows);
                let filter = tested * per_call_cost(&subqueries.in_filter);
                planned - filter - plan.plan_rows * per_call_cost(&subqueries.in_output)
            }
            // PostgreSQL assumes ten iterations, but one may suffice.
            PlanView::RecursiveUnion(_) => 0.0,
            _ if !subqueries.is_in_expressions => planned.max(0.0),
            _ => self.scanned_size(plan).map_or(output_cost, |(pages, rows)| {
                f64::from(pages) * costs::seq_page_cost() + rows * costs::cpu_tuple_cost()
            }),
        }
    }

    fn add_subqueries(&mut self, plan: Ref<Plan>, subqueries: &Subqueries, loops: f64, cost: &mut Cost) {
        // A CTE is computed only as far as it is read.
        let stops_ctes = matches!(plan.view(), PlanView::Limit(_)) && plan.children().all(early_stop::streams);
        let once = self.subplans(&subqueries.once, 1.0, stops_ctes);
        let returned = cost.rows(plan);
        // Subplans are tested last, so only the first condition is sure to see all rows.
        let is_tested_first = nodes!(plan.qual).get(0).is_some_and(NodeRef::has_subplans);
        let scanned = (!subqueries.in_filter.is_empty() && is_tested_first).then(|| self.scanned_size(plan)).flatten();
        let tested = scanned.map_or(returned, |(_, rows)| rows);
        let filter = self.subplans(&subqueries.in_filter, loops * tested, false);
        // The arguments of aggregates are computed for each input row.
        let is_in_aggregate = |node: NodeRef| node.as_aggref().is_some() && node.has_subplans();
        let aggregates_subplans = !subqueries.in_output.is_empty()
            && nodes!(plan.targetlist).iter().any(|output| output.contains(&mut |node| is_in_aggregate(node)));
        let input = field!(plan.lefttree).filter(|_| aggregates_subplans);
        let computed = input.map_or(returned, |input| cost.rows(input));
        let output = self.subplans(&subqueries.in_output, loops * computed, false);
        cost.startup += once;
        cost.total += once + tested * filter + computed * output;
        cost.per_row += filter + output;
    }

    /// One call of each.
    fn subplans(&mut self, subplans: &[Ref<SubPlan>], loops: f64, stops_ctes: bool) -> f64 {
        let statement = self.statement;
        let call = |subplan: &Ref<SubPlan>| {
            let cost = self.node(field!(statement.subplans)?.member(subplan.plan_id)?.cast()?, loops);
            let may_stop = match subplan.kind() {
                SubLinkKind::Exists | SubLinkKind::Any | SubLinkKind::All => true,
                SubLinkKind::Cte => stops_ctes,
                _ => false,
            };
            Some(if may_stop && !subplan.useHashTable { cost.of_first(1.0) } else { cost.total })
        };
        subplans.iter().filter_map(call).sum()
    }
}

fn is_custom(plan: Ref<Plan>) -> bool {
    matches!(plan.view(), PlanView::CustomScan(_))
}

/// A condition such as `row_number() <= 10` ends the scan, although the planner charges all of it.
fn ends_at_condition(window: Ref<WindowAgg>) -> bool {
    !window.runCondition.is_null() && window.topWindow && window.partNumCols == 0
}

fn stops_at_match(join: Ref<NestLoop>) -> bool {
    matches!(JoinKind::of(join.join.jointype), JoinKind::Semi | JoinKind::Anti)
}
