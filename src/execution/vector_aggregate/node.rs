//! Executor callbacks of VectorAggregate.

use super::batches::Output;
use super::compile::compile;
use super::plan::Mode;
use super::state::{State, short};
use super::together::phase;
use super::{fallback, metadata, output, planning};
use crate::execution::batch_node::{Batch, BatchNode, Keys};
use crate::execution::batch_source::Source;
use crate::execution::custom_node::{self, Methods};
use crate::execution::shared_state::{self, SharedState};
use crate::monitor::counters::{self, Counter};
use crate::pg::check_for_interrupts;
use crate::pg::compat::pointers;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::*;
use orochi_encoding::Selection;
use orochi_kernels::batch::MAX_ROWS;
use pgrx::pg_guard;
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
    ReInitializeDSMCustomScan: Some(shared_state::reinitialize::<State>),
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
                if !find_group(node, state)? {
                    return Ok(None);
                }
                MemoryContextReset((*(*node).ss.ps.ps_ExprContext).ecxt_per_tuple_memory);
                let batch = with_output(node, |output, state| output.next(state, wanted))?;
                if let Some(instrument) = (*node).ss.ps.instrument.as_mut() {
                    instrument.nfiltered1 += (batch.len - batch.rows.count()) as f64;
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

/// Reads the child if that has not been done, and goes on to the next file if all groups at hand have come out; false if there are no more.
///
/// # Safety
/// `node` must have begun, and `state` be its state.
unsafe fn find_group(node: *mut CustomScanState, state: &mut State) -> Result<bool, OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        if !state.filled {
            read_child(node, state)?;
        }
        let (query, area) = ((*(*node).ss.ps.state).es_query_cxt, (*(*node).ss.ps.state).es_query_dsa);
        while !state.find_group() {
            if !state.next_file(query)? && !state.next_common(query, area)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The next group.
#[pg_guard]
unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: called by ExecScan with the node that `execute` passed.
    crate::pg::error::error_fields::keep(|| unsafe {
        let node = scan.cast::<CustomScanState>();
        let slot = (*scan).ss_ScanTupleSlot;
        let state = state(node);
        if !find_group(node, state).or_raise() {
            return ExecClearTuple(slot);
        }
        let old = MemoryContextSwitchTo((*(*scan).ps.ps_ExprContext).ecxt_per_tuple_memory);
        output::fill(state, state.next, slot);
        MemoryContextSwitchTo(old);
        state.next += 1;
        slot
    })
}

/// Aggregates all that the child has.
///
/// # Safety
/// `node` must have begun, and `state` be its state.
unsafe fn read_child(node: *mut CustomScanState, state: &mut State) -> Result<(), OrochiError> {
    // SAFETY: the caller's promise.
    unsafe {
        let Some(child) = pointers::<PlanState>((*node).custom_ps).first().copied() else { return Ok(()) };
        let memory = (*(*node).ss.ps.ps_ExprContext).ecxt_per_tuple_memory;
        let query = (*(*node).ss.ps.state).es_query_cxt;
        counters::add(Counter::VectorAggregations, 1);
        if state.mode == Mode::Final {
            state.read_states(child, query, memory)?;
        }
        // The others may have read all there was.
        let at = state.shared.map_or(phase::READ, SharedState::attach);
        let mut scratch = Box::new([0; MAX_ROWS]);
        let mut source = Source::new(child, state.inputs.clone(), state.batches);
        let asked = if state.mode == Mode::Final { None } else { metadata::ask(node, child, state) };
        while state.mode != Mode::Final
            && at == phase::READ
            && let Some(batch) = source.next()?
        {
            check_for_interrupts();
            MemoryContextReset(memory);
            let old = MemoryContextSwitchTo(memory);
            let added = state.add(&batch, &mut scratch);
            MemoryContextSwitchTo(old);
            added?;
            state.spill_if_large(query)?;
        }
        if let Some(asked) = asked {
            asked.add_to(state)?;
        }
        state.add_distinct(query)?;
        match state.shared {
            Some(shared) => state.share_groups(shared, at, query, (*(*node).ss.ps.state).es_query_dsa)?,
            None => state.finish_spill(query),
        }
        for aggregate in &mut state.aggregates {
            aggregate.grow(state.groups.len()).map_err(short)?;
        }
        state.filled = true;
        Ok(())
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: core's arguments.
    unsafe {
        let state = state(node);
        state.clear();
        state.program.restart();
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
    // SAFETY: core's arguments.
    unsafe { custom_node::end::<State>(node, State::forget_files) }
}
