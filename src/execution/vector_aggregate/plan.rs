//! The plan representation of VectorAggregate: grouping keys and aggregates.
//!
//! The plan's `custom_scan_tlist` is the child's output followed by the aggregates, so that setrefs.c turns what the node puts out into references
//! to these places. `custom_exprs` holds the arguments of the aggregates and the conditions of their FILTER clauses, which setrefs.c turns into
//! references to the child's output; `custom_private` holds a [`Shape`](super::shape::Shape).

use super::functions::check_aggregates;
use super::key_type;
use crate::pg::node::{NodeRef, Ref, Tagged, View};
use crate::pg::pg_sys::{Aggref, GroupingFunc};

/// setrefs.c finds the columns of a custom node by `equal()`, which would give two calls of `random()` one value.
pub const VOLATILE_KEY: &str = "a volatile grouping expression";

/// The node's stage of the aggregation.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Rows become results.
    #[default]
    Whole,
    /// Rows become partial states, which a final node combines.
    Partial,
    /// States become results.
    Final,
}

/// A grouping of a child's output.
pub struct Grouping {
    /// Columns of the child that are keys, in order.
    pub keys: Vec<usize>,
    /// The distinct aggregate calls.
    pub calls: Vec<Ref<Aggref>>,
    /// The distinct GROUPING calls.
    pub grouping_calls: Vec<Ref<GroupingFunc>>,
}

/// Collects the keys and calls that expressions need.
struct Search<'a> {
    child: &'a [NodeRef],
    keys: Vec<usize>,
    calls: Vec<Ref<Aggref>>,
    grouping_calls: Vec<Ref<GroupingFunc>>,
}

impl Grouping {
    /// Derives `output` from the child's columns, grouped by `groups`. An error is the reason why it cannot be vectorized.
    pub fn find(child: &[NodeRef], groups: &[NodeRef], output: &[NodeRef]) -> Result<Grouping, &'static str> {
        let mut search = Search { child, keys: Vec::new(), calls: Vec::new(), grouping_calls: Vec::new() };
        for group in groups {
            let column = search.index_of(*group).ok_or("a grouping expression that the input does not provide")?;
            search.add_key(column);
        }
        if output.iter().any(|expression| search.lacks_input(*expression)) {
            return Err("an expression that the input does not provide");
        }
        for key in &search.keys {
            let expression = child[*key];
            if expression.is_volatile() {
                return Err(VOLATILE_KEY);
            }
            key_type(expression).ok_or("a grouping expression of a type or collation that is not vectorized")?;
        }
        if search.keys.len() > 60 {
            return Err("more than 60 grouping expressions");
        }
        output.iter().copied().try_for_each(check_aggregates)?;
        Ok(Grouping { keys: search.keys, calls: search.calls, grouping_calls: search.grouping_calls })
    }
}

impl Search<'_> {
    /// The child's column that an expression is.
    fn index_of(&self, expression: NodeRef) -> Option<usize> {
        self.child.iter().position(|known| known.equals(expression))
    }

    /// Collects an expression's aggregates, and makes the input columns outside them keys. Those that are not grouped by are functionally
    /// dependent, so they create no further groups. True if the input lacks a column.
    fn lacks_input(&mut self, node: NodeRef) -> bool {
        fn add_distinct<T: Tagged>(calls: &mut Vec<Ref<T>>, call: Ref<T>) {
            if !calls.iter().any(|other| other.node().equals(call.node())) {
                calls.push(call);
            }
        }
        match (node.view(), self.index_of(node)) {
            (View::Aggref(call), _) => add_distinct(&mut self.calls, call),
            (View::GroupingFunc(call), _) => add_distinct(&mut self.grouping_calls, call),
            (_, Some(column)) => self.add_key(column),
            (View::Var(_) | View::PlaceHolderVar(_), None) => return true,
            _ => return node.any_operand(&mut |operand| self.lacks_input(operand)),
        }
        false
    }

    fn add_key(&mut self, column: usize) {
        if !self.keys.contains(&column) {
            self.keys.push(column);
        }
    }
}

/// The column of a child that has the states of an aggregate.
pub fn state_column(child: &[NodeRef], call: Ref<Aggref>) -> Option<usize> {
    child.iter().position(|known| known.as_aggref().is_some_and(|known| known.aggno == call.aggno))
}
