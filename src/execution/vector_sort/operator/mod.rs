//! Executor callbacks for nodes that turn one stream of batches into another.
//!
//! An [`Operator`] computes the columns of `custom_scan_tlist`. This module applies the plan's filter and projection,
//! returns batches or rows, and handles rescans and backward scans.

mod child;
mod explain;
mod output;

pub use child::Child;
pub use explain::{Explain, explain};
pub use output::{next, next_batch};

use super::keys::kind;
use super::storage::{BlockStore, Budget, Extent, compact};
use crate::execution::batch_node::Batch;
use crate::execution::custom_node;
use crate::execution::expression::Compiler;
use crate::execution::shared_state::{self, Member, SharedState};
use crate::pg::compat::{list, pointers};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::{NodeRef, Ref, items};
use crate::pg::pg_sys::{self, CustomExecMethods, CustomScan, CustomScanState};
use orochi_kernels::batch::Kind;
use output::{Projection, RowCursor};
use pgrx::pg_guard;

pub trait Operator {
    /// The next batch that has rows. Runs in the query's memory context, and is not called after the end.
    fn next(&mut self, shared: Option<SharedState>) -> Result<Option<Batch>, OrochiError>;
    /// Frees memory and files. The next batch is the first again.
    fn reset(&mut self);
    fn explain(&self, out: &Explain);
}

/// A node adds its name and the callbacks that begin and execute it.
pub const METHODS: CustomExecMethods = CustomExecMethods {
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    EstimateDSMCustomScan: Some(shared_state::estimate),
    InitializeDSMCustomScan: Some(shared_state::initialize::<State>),
    ReInitializeDSMCustomScan: Some(shared_state::reinitialize::<State>),
    InitializeWorkerCustomScan: Some(shared_state::initialize_worker::<State>),
    ShutdownCustomScan: Some(shared_state::shutdown::<State>),
    ExplainCustomScan: Some(explain),
    ..custom_node::NO_METHODS
};

/// The batches returned so far, for backward scans and for rescans with unchanged parameters.
#[derive(Default)]
struct History {
    store: BlockStore,
    blocks: Vec<Extent>,
    budget: Budget,
}

pub struct State {
    operator: Box<dyn Operator>,
    estate: *mut pg_sys::EState,
    kinds: Vec<Kind>,
    shared: Option<SharedState>,
    projection: Option<Projection>,
    cursor: RowCursor,
    history: Option<History>,
    /// The number of the current batch, from 1. It is 0 before the first, and one too high after the last.
    position: usize,
    has_ended: bool,
}

impl State {
    pub fn gives_batches(&self) -> bool {
        self.projection.is_some()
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
        // SAFETY: the executor state and its memory context outlive the node.
        unsafe {
            let old = pg_sys::MemoryContextSwitchTo((*self.estate).es_query_cxt);
            let batch = self.compute();
            pg_sys::MemoryContextSwitchTo(old);
            batch
        }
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

impl Member for State {
    fn shared(&mut self) -> &mut Option<SharedState> {
        &mut self.shared
    }

    fn forget_rows(&mut self) {
        self.rewind();
        self.operator.reset();
        self.history.iter_mut().for_each(|history| std::mem::take(history).store.clear());
        self.has_ended = false;
    }

    fn finish(&mut self, _: SharedState) {
        self.forget_rows();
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

/// Initializes the child and the node's state.
///
/// # Safety
/// `node` must be in its begin callback, and its plan must come from [`super::path::plan`].
pub unsafe fn begin(
    node: *mut CustomScanState,
    flags: i32,
    build: impl FnOnce(Setup) -> Result<Box<dyn Operator>, OrochiError>,
) {
    // SAFETY: core has initialized the node's slots and contexts, and the plan has one child.
    unsafe {
        let (plan, estate) = (Ref::of((*node).ss.ps.plan.cast::<CustomScan>()), (*node).ss.ps.state);
        let rereads = (pg_sys::EXEC_FLAG_REWIND | pg_sys::EXEC_FLAG_BACKWARD | pg_sys::EXEC_FLAG_MARK) as i32;
        let child = pg_sys::ExecInitNode(pointers(plan.custom_plans)[0], estate, flags & !rereads);
        (*node).custom_ps = list([child]);
        let columns: Vec<NodeRef> = items!(plan.custom_scan_tlist, TargetEntry).map(|entry| entry.value()).collect();
        let kinds: Vec<Kind> = columns.iter().copied().map(kind).collect();
        let compiler = || {
            Compiler::new(
                pg_sys::INDEX_VAR,
                kinds.iter().copied().map(Some).collect(),
                node.cast(),
                (*node).ss.ss_ScanTupleSlot,
            )
        };
        let child = Child::new(child, &kinds[..pg_sys::list_length((*(*child).plan).targetlist) as usize]);
        let state = State {
            operator: build(Setup { plan, columns, child, compiler: compiler() }).or_raise(),
            projection: Projection::new(plan, compiler()).or_raise(),
            estate,
            kinds,
            shared: None,
            cursor: RowCursor::default(),
            history: (flags & rereads != 0 && !plan.scan.plan.parallel_aware).then(History::default),
            position: 0,
            has_ended: false,
        };
        custom_node::set_state(node, state);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: core calls this for a node that `begin` has given its state and one child.
    unsafe {
        let (state, child) = (custom_node::state::<State>(node), pointers::<pg_sys::PlanState>((*node).custom_ps)[0]);
        if state.history.is_some() && (*node).ss.ps.chgParam.is_null() && (*child).chgParam.is_null() {
            state.rewind();
        } else {
            state.forget_rows();
            custom_node::rescan_child(node, child);
        }
        pg_sys::ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: core calls this once, for a node whose state has this type.
    unsafe { custom_node::end::<State>(node, State::forget_rows) }
}
