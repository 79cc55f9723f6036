//! Executor callbacks of VectorJoin.

use super::compile::compile;
use super::plan::JoinKind;
use super::state::State;
use super::{fallback, planning};
use crate::execution::batch_node::{Batch, BatchNode, Keys, Producer, state_of};
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::contexts::Contexts;
use crate::execution::shared_state;
use crate::execution::toast_columns::Parent;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecNode, NodeExplain};
use crate::pg::node::relids;
use std::result::Result;

callbacks::computing_node!(c"VectorJoin", State, shared_state::methods, compile, &BATCH_NODE);

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &planning::PATH_TYPE.methods,
    state: state_of::<State>,
    always: false,
    aggregates: false,
    fallback_reason: fallback::reason,
};

impl Callbacks for State {
    fn next_row(&mut self, node: CustomNode) {
        if !self.has_planned_detoasting {
            self.plan_detoasting(node, Parent::Rows);
        }
        // SAFETY: the scan slot is virtual, and has the columns of `custom_scan_tlist`.
        unsafe { self.store_next(node.scan_slot(), Contexts(node.base())) }.or_raise();
    }

    fn rescan(&mut self, node: CustomNode) {
        let (node, probe, build) = (node.base(), self.probe.source.node, self.build.source.node);
        let (changed, build_plan) = (relids!(node.chgParam), build.plan());
        // The hash table is reused unless its rows or keys depend on a changed parameter.
        let is_stale = relids!(build_plan.allParam).overlaps(changed) || self.key_params.overlaps(changed);
        self.restart(self.is_shared || is_stale || build.has_changed_parameters());
        self.probe.source.restart();
        node.rescan_child(probe);
        if self.phase == super::state::Phase::Build {
            self.build.source.restart();
            node.rescan_child(build);
        }
    }

    fn close(&mut self) {
        self.spill.clear();
    }

    fn explain(&self, node: CustomNode, out: NodeExplain) {
        super::explain::explain(self, node, out);
    }
}

impl Producer for State {
    fn next_batch(&mut self, node: CustomNode, _: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        self.plan_detoasting(node, Parent::Batches(&[]));
        let batch = self.next_output(Contexts(node.base()));
        node.base().count_filtered(std::mem::take(&mut self.removed));
        batch
    }

    fn allow_toasted(&mut self, node: CustomNode, columns: &[bool]) {
        self.plan_detoasting(node, Parent::Batches(columns));
    }

    fn lineage(&self, _: CustomNode, column: usize, keys: Option<Keys>) -> Option<(ExecNode, usize)> {
        // A hash table that survives a rescan must not lack rows that other keys would match.
        let (is_stable, join_kind) = (keys.is_some_and(|keys| keys.is_stable), self.shape.join_kind);
        match column.checked_sub(self.shape.probe) {
            // Otherwise, removing probe rows would leave build rows unmatched.
            None if !join_kind.marks() => Some((self.probe.source.node, column)),
            Some(column) if join_kind == JoinKind::Inner && is_stable && self.build.source.reads_batches() => {
                Some((self.build.source.node, column))
            }
            _ => None,
        }
    }
}
