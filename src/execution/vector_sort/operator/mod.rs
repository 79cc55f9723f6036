//! Executor callbacks for nodes that turn one stream of batches into another.
//!
//! An [`Operator`] computes the columns of `custom_scan_tlist`. This module applies the plan's filter and projection,
//! returns batches or rows, and handles rescans and backward scans.

mod child;
mod explain;
mod output;

pub use child::Child;
pub use explain::{Explain, order_suffix};

use super::keys::kind;
use super::storage::{BlockStore, Budget, Extent, compact};
use crate::execution::batch_node::{Batch, Producer};
use crate::execution::callbacks::Callbacks;
use crate::execution::contexts::Contexts;
use crate::execution::custom_path::scan_columns;
use crate::execution::expression::Compiler;
use crate::execution::shared_state::{ParallelAware, SharedState};
use crate::execution::toast_columns::{Parent, columns_of, evaluated};
use crate::execution::{custom_node, explain_fallback};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, ExecFlags, NodeExplain};
use crate::pg::node::{NodeRef, Ref, nodes};
use crate::pg::pg_sys::CustomScan;
use orochi_kernels::batch::Kind;
use output::{Projection, RowCursor};

pub trait Operator {
    /// The next batch that has rows. Runs in the query's memory context, and is not called after the end.
    fn next(&mut self, shared: Option<SharedState>) -> Result<Option<Batch>, OrochiError>;
    /// Frees memory and files. The next batch is the first again.
    fn reset(&mut self);
    fn explain(&self, out: &Explain);
    /// Called before the first batch. Columns that nothing above the operator reads may stay TOASTed.
    fn plan_detoasting(&mut self, _is_read: &[bool]) {}
}

/// The batches returned so far, for backward scans and for rescans with unchanged parameters.
#[derive(Default)]
struct History {
    store: BlockStore,
    blocks: Vec<Extent>,
    budget: Budget,
}

pub struct State {
    operator: Box<dyn Operator>,
    contexts: Contexts,
    kinds: Vec<Kind>,
    shared: Option<SharedState>,
    projection: Option<Projection>,
    cursor: RowCursor,
    history: Option<History>,
    /// The number of the current batch, from 1. It is 0 before the first, and one too high after the last.
    position: usize,
    has_ended: bool,
    has_planned_detoasting: bool,
}

impl State {
    /// Initializes the node's child, and builds the operator above it.
    pub fn new(
        node: CustomNode,
        flags: ExecFlags,
        build: impl FnOnce(Setup) -> Result<Box<dyn Operator>, OrochiError>,
    ) -> Result<Self, OrochiError> {
        let (plan, child) = (node.plan(), node.init_children(flags.forward_only().without_rewind())[0]);
        let (columns, child_plan) = (scan_columns(plan), child.plan());
        let kinds: Vec<Kind> = columns.iter().copied().map(kind).collect();
        let compiler = || Compiler::for_node(node, kinds.iter().copied().map(Some).collect());
        let child = Child::new(child, &kinds[..nodes!(child_plan.targetlist).len()]);
        let rereads = flags.needs_rewind() || flags.needs_backward() || flags.needs_mark();
        Ok(Self {
            operator: build(Setup { plan, columns, child, compiler: compiler() })?,
            projection: Projection::new(plan.as_plan(), compiler())?,
            contexts: Contexts(node.base()),
            kinds,
            shared: None,
            cursor: RowCursor::default(),
            history: (rereads && !plan.scan.plan.parallel_aware).then(History::default),
            position: 0,
            has_ended: false,
            has_planned_detoasting: false,
        })
    }

    fn plan_detoasting(&mut self, node: CustomNode, parent: Parent) {
        if !std::mem::replace(&mut self.has_planned_detoasting, true) {
            self.operator.plan_detoasting(&columns_of(self.kinds.len(), evaluated(node.base().plan(), parent)));
        }
    }

    /// Moves to the next or the previous batch.
    fn step(&mut self, forward: bool) -> Result<Option<Batch>, OrochiError> {
        if let Some(history) = &mut self.history {
            self.position =
                if forward { self.position.min(history.blocks.len()) + 1 } else { self.position.saturating_sub(1) };
            if let Some(block) = history.blocks.get(self.position.wrapping_sub(1)) {
                return history.store.read(block, &self.kinds).map(Some);
            }
        }
        if self.has_ended || !forward {
            return Ok(None);
        }
        self.contexts.in_query(|| self.compute())
    }

    fn compute(&mut self) -> Result<Option<Batch>, OrochiError> {
        let Some(batch) = self.operator.next(self.shared)? else {
            self.has_ended = true;
            self.operator.reset();
            return Ok(None);
        };
        let Some(History { store, blocks, budget }) = &mut self.history else { return Ok(Some(batch)) };
        let batch = compact(batch);
        blocks.push(store.push(&batch.columns, batch.len)?);
        if !budget.allows(store.memory()) {
            store.flush(budget)?;
        }
        Ok(Some(batch))
    }

    fn rewind(&mut self) {
        (self.cursor, self.position) = (RowCursor::default(), 0);
        self.projection.iter_mut().for_each(Projection::restart);
    }
}

impl ParallelAware for State {
    fn shared(&mut self) -> &mut Option<SharedState> {
        &mut self.shared
    }

    fn discard_rows(&mut self) {
        self.rewind();
        self.operator.reset();
        self.history.iter_mut().for_each(|history| std::mem::take(history).store.clear());
        self.has_ended = false;
    }

    fn finish(&mut self, _: SharedState) {
        self.discard_rows();
        self.has_ended = true;
    }
}

/// What an operator is built from.
pub struct Setup {
    pub plan: Ref<CustomScan>,
    /// The expressions of `custom_scan_tlist`, which begin with the child's output.
    pub columns: Vec<NodeRef>,
    pub child: Child,
    /// For expressions over these columns.
    pub compiler: Compiler,
}

impl Callbacks for State {
    const NEXT: custom_node::Next = output::next;

    fn next_row(&mut self, node: CustomNode) {
        self.plan_detoasting(node, Parent::Rows);
        self.store_next(node).or_raise();
    }

    fn rescan(&mut self, node: CustomNode) {
        let child = node.children()[0];
        if self.history.is_some() && !node.base().has_changed_parameters() && !child.has_changed_parameters() {
            self.rewind();
        } else {
            self.discard_rows();
            node.base().rescan_child(child);
        }
    }

    fn close(&mut self) {
        self.discard_rows();
    }

    fn explain(&self, node: CustomNode, out: NodeExplain) {
        self.operator.explain(&Explain::new(node, out));
        explain_fallback::explain(node, out, false);
    }
}

/// An operator's results can depend on other rows, so no filter is pushed down through it.
impl Producer for State {
    fn produces_batches(&self) -> bool {
        self.projection.is_some()
    }

    fn allow_toasted(&mut self, node: CustomNode, columns: &[bool]) {
        self.plan_detoasting(node, Parent::Batches(columns));
    }

    fn next_batch(&mut self, node: CustomNode, _: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        self.plan_detoasting(node, Parent::Batches(&[]));
        self.next_filtered(true, true)
    }
}
