//! Chooses the columns that pass through the join as TOAST pointers.
//!
//! Columns of keys and join quals are detoasted on input. So are other columns that expressions read, if the join is expected to return
//! more rows than that side has: each value is then fetched once, and not for each batch that repeats it.

use super::state::State;
use crate::execution::toast_columns::{Parent, columns_of, contents_of, evaluated};
use crate::pg::executor::CustomNode;
use crate::pg::node::nodes;

impl State {
    /// Does nothing after the first call.
    pub fn plan_detoasting(&mut self, node: CustomNode, parent: Parent) {
        if std::mem::replace(&mut self.has_planned_detoasting, true) {
            return;
        }
        let (scan, plan) = (node.plan(), node.base().plan());
        let is_compared = columns_of(self.kinds.len(), nodes!(scan.custom_exprs).iter());
        let is_read = contents_of(self.kinds.len(), evaluated(plan, parent));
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
        if let Parent::Batches(is_allowed) = parent {
            self.program.pass_on_toasted(&mut self.output, is_allowed);
        }
    }
}
