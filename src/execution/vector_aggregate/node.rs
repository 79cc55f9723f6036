//! Executor callbacks of VectorAggregate.

use super::batches::Output;
use super::compile::compile;
use super::output::RowOutput;
use super::parallel::Phases;
use super::plan::Mode;
use super::pruning::Pruning;
use super::state::State;
use super::{fallback, metadata, planning, runs};
use crate::execution::batch_node::{Batch, BatchNode, Keys, Producer, state_of};
use crate::execution::batch_source::Source;
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::shared_state;
use crate::execution::toast_columns::contents_of;
use crate::monitor::counters::{self, Counter};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecNode, NodeExplain};
use crate::pg::node::nodes;
use orochi_encoding::Selection;
use std::ops::Range;
use std::result::Result;

callbacks::computing_node!(c"VectorAggregate", State, shared_state::methods, compile, &BATCH_NODE);

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &planning::PATH_TYPE.methods,
    state: state_of::<State>,
    always: true,
    aggregates: true,
    fallback_reason: fallback::reason,
};

impl Callbacks for State {
    fn next_row(&mut self, node: CustomNode) {
        let slot = node.scan_slot();
        if self.row_output.is_exhausted() {
            self.row_output = RowOutput::default();
            if let Some((groups, rows)) = self.fetch_groups(node).or_raise() {
                self.row_output = self.resources.contexts.in_batch(|| RowOutput::new(self, groups, &rows)).or_raise();
            }
        }
        // SAFETY: this is the node's scan slot, and the output is only replaced when the next row is requested.
        unsafe { self.row_output.store(slot) };
    }

    fn rescan(&mut self, node: CustomNode) {
        self.clear();
        self.inputs.program.restart();
        self.output.iter_mut().for_each(|output| output.restart());
        node.base().rescan_child(self.child);
    }

    fn close(&mut self) {
        self.clear();
    }

    fn explain(&self, node: CustomNode, out: NodeExplain) {
        super::explain::explain(self, node, out);
    }
}

impl Producer for State {
    fn produces_batches(&self) -> bool {
        self.output.is_some()
    }

    fn next_batch(&mut self, node: CustomNode, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        if let Some(rows) = self.output.as_mut().and_then(|output| output.take_deferred()) {
            self.resources.contexts.reset_batch();
            return self.with_output(|output, state| output.project(state, rows, wanted)).map(Some);
        }
        while let Some((groups, rows)) = self.fetch_groups(node)? {
            self.resources.contexts.reset_batch();
            let passing = self.with_output(|output, state| output.begin(state, groups, rows))?;
            node.base().count_filtered(rows.count() - passing.count());
            if !passing.is_empty() {
                return self.with_output(|output, state| output.project(state, passing, wanted)).map(Some);
            }
        }
        Ok(None)
    }

    fn complete(
        &mut self,
        batch: &mut Batch,
        rows: &Selection,
        is_present: &dyn Fn(usize) -> bool,
    ) -> Result<(), OrochiError> {
        self.with_output(|output, state| output.complete(state, batch, rows, is_present))
    }

    /// Only a filter on a grouping key passes, because it removes whole groups.
    fn lineage(&self, _: CustomNode, column: usize, keys: Option<Keys>) -> Option<(ExecNode, usize)> {
        // With grouping sets, a row also belongs to totals that do not have its key.
        (keys.is_some() && self.sets.is_empty() && self.keys.contains(&column)).then_some((self.child, column))
    }
}

impl State {
    /// Lends out the batch output and the rest of the state, in the per-tuple memory.
    fn with_output<T>(
        &mut self,
        work: impl FnOnce(&mut Output, &mut State) -> Result<T, OrochiError>,
    ) -> Result<T, OrochiError> {
        let missing = || OrochiError::Internal("VectorAggregate is not initialized for batch output".into());
        let mut output = self.output.take().ok_or_else(missing)?;
        let result = self.resources.contexts.0.eval_context().row_memory().run(|| work(&mut output, self));
        self.output = Some(output);
        result
    }

    /// [`Self::next_groups`], after reading the input if necessary.
    fn fetch_groups(&mut self, node: CustomNode) -> Result<Option<(Range<usize>, Selection)>, OrochiError> {
        if !self.filled {
            self.read_child(node)?;
        }
        self.next_groups()
    }

    fn read_child(&mut self, node: CustomNode) -> Result<(), OrochiError> {
        counters::add(Counter::VectorAggregations, 1);
        let phases = self.resources.shared.map(Phases::attach);
        // The other processes may have read everything.
        if phases.as_ref().is_none_or(Phases::is_current) {
            self.add_empty_groups()?;
            let mut source = Source::new(self.child, self.kinds[..self.child_columns].to_vec(), self.batches);
            if self.mode != Mode::Final {
                let plan = node.plan();
                let is_read = contents_of(self.kinds.len(), nodes!(plan.custom_exprs).iter());
                self.inputs
                    .program
                    .expect_toasted(source.allow_toasted(|column| !is_read[column] && !self.keys.contains(&column)));
            }
            let request = metadata::request(node, self);
            let pruning = Pruning::request(node, self);
            runs::request(node, self);
            while let Some(batch) = source.next()? {
                self.resources.contexts.in_batch(|| self.add(&batch))?;
                pruning.iter().for_each(|pruning| pruning.update(self));
            }
            request.map_or(Ok(()), |request| request.add_to(self))?;
        }
        self.filled = true;
        match phases {
            Some(phases) => self.share_groups(phases),
            None => self.finish_input(),
        }
    }
}
