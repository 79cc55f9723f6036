//! Executor callbacks of VectorAggregate.

use super::batches::Output;
use super::compile::compile;
use super::output::RowOutput;
use super::parallel::Phases;
use super::plan::Mode;
use super::state::State;
use super::{fallback, metadata, planning};
use crate::execution::batch_node::{Batch, BatchNode, Keys};
use crate::execution::batch_source::Source;
use crate::execution::custom_node::{self, Methods};
use crate::execution::shared_state::{self};
use crate::monitor::counters::{self, Counter};
use crate::pg::compat::pointers;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::*;
use orochi_encoding::Selection;
use pgrx::pg_guard;
use std::ops::Range;
use std::result::Result;

custom_node::computing_node!(c"VectorAggregate", State, &BATCH_NODE);

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    EstimateDSMCustomScan: Some(shared_state::estimate),
    InitializeDSMCustomScan: Some(shared_state::initialize::<State>),
    ReInitializeDSMCustomScan: Some(reinitialize),
    InitializeWorkerCustomScan: Some(shared_state::initialize_worker::<State>),
    ShutdownCustomScan: Some(shared_state::shutdown::<State>),
    ExplainCustomScan: Some(super::explain::explain),
    ..custom_node::NO_METHODS
});

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &planning::PATH_METHODS,
    always: true,
    aggregates: true,
    // SAFETY: called with a node that has begun.
    gives: |node| unsafe { state(node) }.output.is_some(),
    next: next_batch,
    complete,
    lineage: Some(lineage),
    instead: fallback::reason,
};

/// The child and its column, if a column of the node's input is one that it groups by: groups without a key may be left out, but no rows of others.
///
/// # Safety
/// `node` must have begun.
unsafe fn lineage(node: *mut CustomScanState, column: usize, keys: Option<Keys>) -> Option<(*mut PlanState, usize)> {
    keys?;
    // SAFETY: the caller's promise.
    unsafe {
        let child = pointers::<PlanState>((*node).custom_ps).first().copied()?;
        let state = state(node);
        // With grouping sets, a row also belongs to totals that do not have its key.
        (state.sets.is_empty() && state.keys.contains(&column)).then_some((child, column))
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut EState, flags: i32) {
    // SAFETY: core's arguments; the lists are as plan.rs made them.
    unsafe {
        let scan = (*node).ss.ps.plan.cast::<CustomScan>();
        let Some(child) = pointers::<Plan>((*scan).custom_plans).first().copied() else {
            OrochiError::Internal("VectorAggregate has no child plan".into()).raise();
        };
        let child = ExecInitNode(child, estate, flags);
        (*node).custom_ps = lappend(std::ptr::null_mut(), child.cast());
        custom_node::set_state(node, compile(node, scan).or_raise());
    }
}

/// The next batch of groups; `None` at the end. Of its columns at least those are there that are asked for.
///
/// # Safety
/// As [`BatchNode`] says.
unsafe fn next_batch(node: *mut CustomScanState, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let search = || {
            let state = state(node);
            loop {
                let Some((groups, rows)) = next_groups(node, state)? else { return Ok(None) };
                MemoryContextReset((*(*node).ss.ps.ps_ExprContext).ecxt_per_tuple_memory);
                let batch = with_output(node, |output, state| output.next(state, groups, rows, wanted))?;
                if let Some(instrument) = (*node).ss.ps.instrument.as_mut() {
                    instrument.nfiltered1 += (rows.count() - batch.rows.count()) as f64;
                }
                if !batch.rows.is_empty() {
                    return Ok(Some(batch));
                }
            }
        };
        custom_node::instrumented(node.cast(), search, |batch| batch.rows.count())
    }
}

/// Makes the columns of the batch that came last which [`next_batch`] was not asked for, for some of its groups.
///
/// # Safety
/// As for [`next_batch`].
unsafe fn complete(
    node: *mut CustomScanState,
    batch: &mut Batch,
    rows: &Selection,
    made: &dyn Fn(usize) -> bool,
) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    unsafe { with_output(node, |output, state| output.complete(state, batch, rows, made)) }
}

/// Calls a function with what gives batches and with the rest of the state, in a context that is reset for each batch.
///
/// # Safety
/// As for [`next_batch`].
unsafe fn with_output<T>(
    node: *mut CustomScanState,
    function: impl FnOnce(&mut Output, &mut State) -> Result<T, OrochiError>,
) -> Result<T, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let state = state(node);
        let missing = || OrochiError::Internal("VectorAggregate is not initialized for batch output".into());
        let mut output = state.output.take().ok_or_else(missing)?;
        let old = MemoryContextSwitchTo((*(*node).ss.ps.ps_ExprContext).ecxt_per_tuple_memory);
        let result = function(&mut output, state);
        MemoryContextSwitchTo(old);
        state.output = Some(output);
        result
    }
}

/// Reads the child if that has not been done, and returns [`State::next_groups`].
///
/// # Safety
/// `node` must have begun, and `state` be its state.
unsafe fn next_groups(
    node: *mut CustomScanState,
    state: &mut State,
) -> Result<Option<(Range<usize>, Selection)>, OrochiError> {
    if !state.filled {
        // SAFETY: the node has begun.
        unsafe { read_child(node, state)? };
    }
    state.next_groups()
}

/// The next group.
#[pg_guard]
unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: the executor passes a node of this kind that has begun.
    unsafe {
        let (node, slot) = (scan.cast::<CustomScanState>(), (*scan).ss_ScanTupleSlot);
        let state = state(node);
        if state.row_output.store(slot) {
            return slot;
        }
        crate::pg::error::error_fields::keep(|| {
            state.row_output = RowOutput::default();
            let Some((groups, rows)) = next_groups(node, state).or_raise() else { return ExecClearTuple(slot) };
            state.row_output = state.resources.contexts.in_batch(|| RowOutput::new(state, groups, &rows)).or_raise();
            state.row_output.store(slot);
            slot
        })
    }
}

/// Aggregates all rows of the child.
///
/// # Safety
/// `node` must have begun, and `state` be its state.
unsafe fn read_child(node: *mut CustomScanState, state: &mut State) -> Result<(), OrochiError> {
    counters::add(Counter::VectorAggregations, 1);
    let phases = state.resources.shared.map(Phases::attach);
    // The other processes may have read everything.
    if phases.as_ref().is_none_or(Phases::is_current) {
        state.add_empty_groups()?;
        // SAFETY: `begin` has initialized the child, which only this function reads.
        unsafe {
            let child = pointers::<PlanState>((*node).custom_ps)[0];
            let mut source = Source::new(child, state.kinds[..state.child_columns].to_vec(), state.batches);
            let asked = if state.mode == Mode::Final { None } else { metadata::ask(node, child, state) };
            while let Some(batch) = source.next()? {
                state.resources.contexts.in_batch(|| state.add(&batch))?;
            }
            asked.map_or(Ok(()), |asked| asked.add_to(state))?;
        }
    }
    state.filled = true;
    match phases {
        Some(phases) => state.share_groups(phases),
        None => state.finish_input(),
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn reinitialize(
    node: *mut CustomScanState,
    context: *mut ParallelContext,
    shared: *mut std::ffi::c_void,
) {
    // SAFETY: the leader calls this after all workers have ended.
    unsafe {
        state(node).free_shared_blocks().or_raise();
        ffi::pg_guard_ffi_boundary(|| shared_state::reinitialize::<State>(node, context, shared));
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: the executor passes a node of this kind that has begun.
    unsafe {
        let state = state(node);
        state.clear();
        state.inputs.program.restart();
        if let Some(output) = &mut state.output {
            output.restart();
        }
        for child in pointers::<PlanState>((*node).custom_ps) {
            custom_node::rescan_child(node, child);
        }
        ExecScanReScan(&raw mut (*node).ss);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: the executor calls this once, with a node of this kind.
    unsafe { custom_node::end::<State>(node, State::clear) }
}
