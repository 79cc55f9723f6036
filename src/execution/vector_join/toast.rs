//! Chooses the columns that pass through the join as TOAST pointers.
//!
//! Columns of keys and join quals are detoasted on input. So are other columns that expressions read, if the join is expected to return
//! more rows than that side has: each value is then fetched once, and not for each batch that repeats it.

use super::state::State;
use crate::pg::executor::CustomNode;
use crate::pg::node::{NodeRef, nodes};

/// How the parent reads the join.
#[derive(Clone, Copy)]
pub enum Parent<'a> {
    /// PostgreSQL evaluates the filter and the target list, and detoasts what they need.
    Rows,
    /// With the output columns that may stay TOASTed.
    Batches(&'a [bool]),
}

impl State {
    /// Does nothing after the first call.
    pub fn plan_detoasting(&mut self, node: CustomNode, parent: Parent) {
        if std::mem::replace(&mut self.has_planned_detoasting, true) {
            return;
        }
        let (scan, plan) = (node.plan(), node.base().plan());
        let is_allowed =
            |output: usize| matches!(parent, Parent::Batches(allowed) if allowed.get(output) == Some(&true));
        let computed = nodes!(plan.targetlist)
            .values()
            .enumerate()
            .filter_map(|(output, target)| (!is_allowed(output) || target.as_var().is_none()).then_some(target));
        let is_compared = self.columns_of(nodes!(scan.custom_exprs).iter());
        let is_read = self.columns_of(computed.chain(nodes!(plan.qual).iter()));
        let mut toasted = Vec::with_capacity(self.kinds.len());
        for side in [&mut self.probe, &mut self.build] {
            let is_lazy = matches!(parent, Parent::Rows) || plan.plan_rows < side.source.node.plan().plan_rows;
            let first = side.first;
            toasted.extend(
                side.source
                    .allow_toasted(|column| !is_compared[first + column] && (is_lazy || !is_read[first + column])),
            );
        }
        toasted.resize(self.kinds.len(), false);
        self.program.expect_toasted(&toasted);
        for (_, root) in self.output.iter_mut().enumerate().filter(|(output, _)| is_allowed(*output)) {
            *root = self.program.without_detoasting(*root);
        }
    }

    fn columns_of(&self, expressions: impl Iterator<Item = NodeRef>) -> Vec<bool> {
        let mut is_used = vec![false; self.kinds.len()];
        for expression in expressions {
            expression.walk(|node| {
                if let Some(flag) =
                    node.as_var().and_then(|var| is_used.get_mut(usize::try_from(var.varattno - 1).ok()?))
                {
                    *flag = true;
                }
            });
        }
        is_used
    }
}
