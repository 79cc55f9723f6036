//! Decides where the order of rows is observed, so that rewrites and vectorized paths must keep it.
//!
//! SQL promises an order only for a query's own ORDER BY. But PostgreSQL passes the rows of a sorted view or a VALUES list on in their order,
//! and applications rely on it: `(SELECT price FROM newest_first WHERE item = o.item LIMIT 1)`.
//!
//! [`sources`] derives bottom-up how well an order is defined, and [`observers`] top-down which orders matter. [`RowOrder`] combines them
//! for an unplanned statement, and [`paths`] for the query level that is being planned.

mod observers;
pub mod paths;
mod sources;

pub use sources::{mark_unordered, may_be_columnar};

use crate::pg::memory::stack;
use crate::pg::node::{NodeRef, Ref, SubLinkKind, View, child};
use crate::pg::pg_sys::Query;
use observers::Demand;
use sources::{Order, Sources};
use std::collections::BTreeMap;

struct Facts {
    /// What the consumers of the query's rows observe.
    demand: Demand,
    output: Order,
    input: Order,
    observed_entries: Vec<i32>,
}

/// Describes the levels that a statement had when it was analyzed.
#[derive(Default)]
pub struct RowOrder {
    sources: Sources,
    levels: BTreeMap<*mut Query, Facts>,
}

impl RowOrder {
    pub fn of(statement: Ref<Query>) -> Self {
        let mut order = Self::default();
        order.visit(statement, &[], Demand::Sequence);
        order
    }

    /// For a statement whose reader may fetch only the first rows, if it matters which those are.
    pub fn of_partial_read(statement: Ref<Query>) -> Self {
        let mut order = Self::default();
        order.visit(statement, &[], Demand::Values);
        order
    }

    /// The range table entries whose rows must pass through a query in their order. A new join would not keep it.
    pub fn observed_entries(&self, query: Ref<Query>) -> &[i32] {
        self.levels.get(&query.raw()).map_or(&[], |facts| &facts.observed_entries)
    }

    pub fn keeps_input(&self, query: Ref<Query>) -> bool {
        !self.observed_entries(query).is_empty()
    }

    /// Whether a subquery can be computed for all outer rows at once. A sort with a LIMIT returns the first of equal rows.
    pub fn allows_regrouping(&self, query: Ref<Query>) -> bool {
        self.levels.get(&query.raw()).is_some_and(|facts| {
            facts.observed_entries.is_empty() && (!query.has_limit() || facts.input < Order::Listed)
        })
    }

    /// Whether a query returns its rows in an order that a consumer observes.
    pub fn keeps_output(&self, query: Ref<Query>) -> bool {
        self.levels.get(&query.raw()).is_some_and(|facts| facts.demand.observes(facts.output))
    }

    /// Whether a query's LIMIT or a consumer would observe the order that its target list produces.
    pub fn is_result_observed(&self, query: Ref<Query>) -> bool {
        self.levels.get(&query.raw()).is_some_and(|facts| facts.demand.below_limit(query) != Demand::Nothing)
    }

    /// `outer` are the queries around it, outermost first. A CTE is visited again only for a stronger demand.
    fn visit(&mut self, query: Ref<Query>, outer: &[Ref<Query>], demand: Demand) {
        stack::check_depth();
        if self.levels.get(&query.raw()).is_some_and(|known| known.demand >= demand) {
            return;
        }
        let (inputs, on_input) = (self.sources.inputs(query, outer), demand.on_input(query));
        let observed = inputs.iter().filter(|input| on_input.observes_input(query, input));
        let facts = Facts {
            demand,
            output: self.sources.output(query, outer),
            input: inputs.iter().map(|input| input.order).max().unwrap_or(Order::Arbitrary),
            observed_entries: observed.map(|input| input.index).collect(),
        };
        self.levels.insert(query.raw(), facts);
        let scope = [outer, &[query]].concat();
        for (source, outer) in query.entries().filter_map(|entry| sources::resolve(entry, &scope)) {
            self.visit(source, outer, on_input);
        }
        query.node().for_each_child(|child| self.visit_expression(child, &scope));
    }

    fn visit_expression(&mut self, node: NodeRef, scope: &[Ref<Query>]) {
        let (subquery, demand) = match node.view() {
            View::Query(_) => return,
            View::SubLink(link) if link.kind() == SubLinkKind::Array => (link.query(), Demand::Values),
            View::SubLink(link) => (link.query(), Demand::Nothing),
            View::CommonTableExpr(cte) => (child!(cte.ctequery).and_then(NodeRef::as_query), Demand::Nothing),
            _ => (None, Demand::Nothing),
        };
        if let Some(subquery) = subquery {
            self.visit(subquery, scope, demand);
        }
        node.for_each_child(|child| self.visit_expression(child, scope));
    }
}
