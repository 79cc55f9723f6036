//! Finds the input columns whose content a node needs. The others can stay TOASTed.

use super::expression::partly_read_columns;
use crate::pg::node::{NodeRef, Ref, nodes};
use crate::pg::pg_sys::Plan;

/// How the parent reads a node.
#[derive(Clone, Copy)]
pub enum Parent<'a> {
    /// PostgreSQL evaluates the target list, and detoasts what it needs.
    Rows,
    /// With the output columns that may stay TOASTed.
    Batches(&'a [bool]),
}

impl Parent<'_> {
    fn allows_toasted(self, output: usize) -> bool {
        matches!(self, Self::Batches(allowed) if allowed.get(output) == Some(&true))
    }
}

/// The expressions of a plan's filter and vectorized target list, except for the columns that it passes on as they are.
pub fn evaluated(plan: Ref<Plan>, parent: Parent) -> Vec<NodeRef> {
    let computed = nodes!(plan.targetlist).values().enumerate().filter_map(|(output, target)| {
        let is_passed_on = matches!(parent, Parent::Rows) || parent.allows_toasted(output) && target.as_var().is_some();
        (!is_passed_on).then_some(target)
    });
    computed.chain(nodes!(plan.qual).iter()).collect()
}

/// Which of a node's `count` input columns some of its expressions refer to.
pub fn columns_of(count: usize, expressions: impl IntoIterator<Item = NodeRef>) -> Vec<bool> {
    let mut is_used = vec![false; count];
    for expression in expressions {
        expression.walk(|part| {
            if let Some(flag) = part.as_var().and_then(|var| is_used.get_mut(usize::try_from(var.varattno - 1).ok()?)) {
                *flag = true;
            }
        });
    }
    is_used
}

/// The same without the columns that are only read in part, such as by a test for NULL or for their length.
pub fn contents_of(count: usize, expressions: impl IntoIterator<Item = NodeRef>) -> Vec<bool> {
    let mut partly_read = Vec::new();
    let mut columns = Vec::new();
    for expression in expressions {
        // A parent is visited before its operands.
        expression.walk(|node| {
            if node.as_var().is_none() {
                partly_read.extend(partly_read_columns(node));
            } else if let Some(position) = partly_read.iter().position(|column| node.is(*column)) {
                partly_read.swap_remove(position);
            } else {
                columns.push(node);
            }
        });
    }
    columns_of(count, columns)
}
