//! Observed row order in the query level that is being planned, whose subqueries have been pulled up.

use super::observers::Demand;
use super::sources::{Input, Order, Sources, is_unordered};
use crate::pg::memory::stack;
use crate::pg::node::{NodeList, Planner, PlannerRel, Ref, field, relids};
use crate::pg::pg_sys::RangeTblEntry;

fn demand(root: Planner) -> Demand {
    demand_or(root, Demand::Sequence)
}

/// Sublinks and CTEs are planned before their parent has relations, so `unknown` stands for their consumers.
fn demand_or(root: Planner, unknown: Demand) -> Demand {
    stack::check_depth();
    match field!(root.parent_root) {
        None => Demand::Sequence,
        Some(parent) if parent.simple_rel_array.is_null() => unknown,
        Some(parent) => demand_or(parent, unknown).on_input(parent.query()),
    }
}

/// The inputs that are listed or sorted. The order of others depends on the plan in PostgreSQL too.
fn ordered_inputs(root: Planner) -> Vec<Input> {
    if root.query().entries().all(|entry| entry.is_relation() || entry.is_join()) {
        return Vec::new();
    }
    let parents = std::iter::successors(field!(root.parent_root), |&level| field!(level.parent_root));
    let mut outer = Vec::from_iter(parents.map(Planner::query));
    outer.reverse();
    let mut inputs = Sources::default().inputs(root.query(), &outer);
    inputs.retain(|input| input.order >= Order::Listed);
    inputs
}

/// A list counts only if values depend on its order, since PostgreSQL's joins and sorts do not keep that for clients either.
fn observed_inputs(root: Planner) -> impl Iterator<Item = Input> {
    ordered_inputs(root).into_iter().filter(move |input| {
        let demand = demand(root).on_input(root.query());
        demand.observes_input(root.query(), input) && (input.order == Order::Sorted || demand == Demand::Values)
    })
}

/// Whether a relation has rows whose order is observed.
pub fn keeps_order_of(root: Planner, rel: PlannerRel) -> bool {
    let members = relids!(rel.relids);
    // The analysis takes time for each input of the level, and the join search asks for each pair of relations.
    let may_have_order = |entry: Ref<RangeTblEntry>| {
        !(entry.is_relation() || entry.is_join() || field!(entry.subquery).is_some_and(is_unordered))
    };
    members.iter().any(|index| root.entry_at(index).is_some_and(may_have_order))
        && observed_inputs(root).any(|input| members.contains(input.index))
}

/// Whether the level reads one table, and values or a LIMIT may depend on the physical order of its rows.
pub fn observes_heap_order(root: Planner) -> bool {
    let is_join = root.base_rels().into_iter().filter(|rel| rel.lateral_relids.is_null()).count() > 1;
    !is_join && demand_or(root, Demand::Values).on_input(root.query()).observes(Order::Incidental)
}

/// Whether the level's sorts get rows whose order decides among equal keys.
pub fn observes_ties(root: Planner) -> bool {
    let query = root.query();
    let sorts = !query.sortClause.is_null() || query.hasDistinctOn || query.hasWindowFuncs;
    sorts && !query.is_grouped() && observed_inputs(root).next().is_some()
}

/// Whether a subquery has sorted the input by these grouping keys, and the order of the groups is observed.
pub fn observes_sorted_groups(root: Planner, input: PlannerRel, keys: NodeList) -> bool {
    !keys.is_empty()
        && root.query().sortClause.is_null()
        && field!(input.cheapest_total_path).is_some_and(|path| path.is_sorted_by(keys))
        && ordered_inputs(root).iter().any(|input| input.order == Order::Sorted)
        && !is_output_ignored(root)
}

/// Whether values depend on the order in which the level's windows return their rows.
pub fn observes_partition_order(root: Planner) -> bool {
    demand(root).below_sort(root.query()).observes(Order::Incidental)
}

/// Whether nothing depends on the order of the level's result.
pub fn is_output_ignored(root: Planner) -> bool {
    demand(root).below_limit(root.query()) == Demand::Nothing
}
