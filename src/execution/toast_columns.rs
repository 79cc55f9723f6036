//! Finds the columns of `custom_scan_tlist` whose content a node needs. The others can stay TOASTed.

use crate::pg::executor::CustomNode;
use crate::pg::node::{NodeRef, View, child, nodes};

/// How the parent reads a node.
#[derive(Clone, Copy)]
pub enum Parent<'a> {
    /// PostgreSQL evaluates the target list, and detoasts what it needs.
    Rows,
    /// With the output columns that may stay TOASTed.
    Batches(&'a [bool]),
}

impl Parent<'_> {
    pub fn allows_toasted(self, output: usize) -> bool {
        matches!(self, Self::Batches(allowed) if allowed.get(output) == Some(&true))
    }
}

/// The columns that the node's filter, its vectorized target list or its parent reads.
pub fn read_columns(node: CustomNode, parent: Parent) -> Vec<bool> {
    let plan = node.base().plan();
    let computed = nodes!(plan.targetlist).values().enumerate().filter_map(|(output, target)| {
        let is_passed_on = matches!(parent, Parent::Rows) || parent.allows_toasted(output) && target.as_var().is_some();
        (!is_passed_on).then_some(target)
    });
    columns_of(node, computed.chain(nodes!(plan.qual).iter()))
}

/// The columns that some of the node's expressions refer to.
pub fn columns_of(node: CustomNode, expressions: impl Iterator<Item = NodeRef>) -> Vec<bool> {
    let scan = node.plan();
    let mut is_used = vec![false; nodes!(scan.custom_scan_tlist).len()];
    for expression in expressions {
        expression.walk(|part| {
            if let Some(flag) = part.as_var().and_then(|var| is_used.get_mut(usize::try_from(var.varattno - 1).ok()?)) {
                *flag = true;
            }
        });
    }
    is_used
}

/// The same without the columns that are only tested for NULL.
pub fn contents_of(node: CustomNode, expressions: impl Iterator<Item = NodeRef>) -> Vec<bool> {
    let (mut pending, mut columns) = (Vec::from_iter(expressions), Vec::new());
    while let Some(expression) = pending.pop() {
        match expression.view() {
            View::NullTest(test) if !test.argisrow && child!(test.arg).and_then(NodeRef::as_var).is_some() => {}
            View::Var(_) => columns.push(expression),
            _ => expression.for_each_child(|child| pending.push(child)),
        }
    }
    columns_of(node, columns.into_iter())
}
