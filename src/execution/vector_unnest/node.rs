//! Executor callbacks of VectorUnnest.

use super::planning;
use super::state::State;
use crate::execution::batch_node::{Batch, BatchNode, Keys, Producer, state_of};
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::explain_fallback;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecNode, NodeExplain};
use crate::pg::node::{PlanView, nodes};
use std::result::Result;

callbacks::computing_node!(c"VectorUnnest", State, callbacks::methods, State::new, &BATCH_NODE);

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &planning::PATH_TYPE.methods,
    state: state_of::<State>,
    always: false,
    aggregates: false,
    fallback_reason: |plan, _| {
        matches!(plan.view(), PlanView::ProjectSet(_)).then_some("a set-returning function in the target list")
    },
};

impl Callbacks for State {
    fn next_row(&mut self, node: CustomNode) {
        // SAFETY: this is the scan slot of the node that owns the state.
        unsafe { self.store_next(node.scan_slot()) }.or_raise();
    }

    fn rescan(&mut self, node: CustomNode) {
        self.restart();
        node.base().rescan_child(self.source.node);
    }

    fn close(&mut self) {
        self.restart();
    }

    fn explain(&self, node: CustomNode, out: NodeExplain) {
        let plan = node.plan();
        let texts: Vec<_> = nodes!(plan.custom_exprs)
            .iter()
            .map(|expression| out.deparse(expression, out.qualifies_columns()))
            .collect();
        out.text(c"Join Type", if self.is_left { c"Left" } else { c"Inner" });
        out.text(c"Function Call", &texts[0]);
        if texts.len() > 1 {
            out.list(c"Join Filter", &texts[1..]);
        }
        explain_fallback::explain(node, out, false);
    }
}

impl Producer for State {
    fn next_batch(&mut self, _: CustomNode, _: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        self.next_output()
    }

    fn lineage(&self, _: CustomNode, column: usize, keys: Option<Keys>) -> Option<(ExecNode, usize)> {
        (keys.is_some() && column < self.source.kinds.len()).then_some((self.source.node, column))
    }
}
