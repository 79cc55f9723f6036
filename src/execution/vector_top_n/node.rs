//! Executor callbacks of VectorTopN.

use super::compile::compile;
use super::state::State;
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::contexts::Contexts;
use crate::monitor::counters::{self, Counter};
use crate::pg::error::OrRaise;
use crate::pg::executor::{CustomNode, NodeExplain};

callbacks::computing_node!(c"VectorTopN", State, callbacks::methods, compile);

impl Callbacks for State {
    fn next_row(&mut self, node: CustomNode) {
        let (executor, slot) = (node.executor(), node.scan_slot());
        let forward = executor.is_forward();
        if self.found.is_none() {
            counters::add(Counter::VectorTopNs, 1);
            // The child is always read forward.
            executor.set_forward(true);
            self.fill(Contexts(node.base())).or_raise();
            executor.set_forward(forward);
        }
        // SAFETY: the scan slot has the columns of `custom_scan_tlist`.
        if !unsafe { self.store_next(forward, slot) }.or_raise() {
            slot.clear();
        }
    }

    fn rescan(&mut self, node: CustomNode) {
        let (node, child) = (node.base(), self.source.node);
        match &mut self.found {
            Some(rows) if !node.has_changed_parameters() && !child.has_changed_parameters() => rows.rewind(),
            _ => {
                self.clear();
                node.rescan_child(child);
            }
        }
    }

    fn close(&mut self) {
        self.close_sorters();
    }

    fn explain(&self, node: CustomNode, out: NodeExplain) {
        super::explain::explain(self, node, out);
    }
}
