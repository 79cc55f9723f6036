//! DistributedScan. It returns the rows of its child plan, which reads the coordinator's shards, and then fetches those of the other nodes.
//! Without a child plan, all nodes run the remote query at once. A sorted scan fetches and merges their rows as it is read.
//!
//! ```text
//! SELECT * FROM orders WHERE total > 100
//!
//! Custom Scan (DistributedScan) on orders
//!   Nodes: 2, 3
//!   ->  Append (the coordinator's shards)
//! ```

use super::fetch::Fetcher;
use super::inputs::Inputs;
use super::lookup_cache::LookupCache;
use super::merge::Merge;
use super::recheck::{Source, needs_source_row};
use super::remote_explain::{property, show};
use super::remote_row;
use super::rows::RowBuffer;
use crate::ann::sys::restart::{self, Progress};
use crate::cluster::executor::exchange::{Exchange, decode};
use crate::cluster::executor::remote_query::{Locking, executor_parameters};
use crate::cluster::metadata::map;
use crate::cluster::transport::SessionState;
use crate::execution::custom_node::{self};
use crate::pg::compat::custom_scan;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::tables_in_use::{self, Partitions};
use crate::pg::executor::{CustomNode, ExecFlags, ExecNode, Explain, Slot, SlotKind, pass_through};
use crate::pg::node::{Ref, relids};
use crate::pg::pg_sys::{self, CustomScan, CustomScanState, PlanState, TupleTableSlot};
use pgrx::pg_guard;
use std::rc::Rc;

custom_node::row_node!(c"DistributedScan", State, ReScanCustomScan: rescan, ExplainCustomScan: explain);

pub struct State {
    fetcher: Fetcher,
    child: Option<ExecNode>,
    inputs: Inputs,
    has_local_rows: bool,
    is_child_done: bool,
    /// Created by the first fetch.
    rows: Option<RowBuffer>,
    /// `rows` are those for the current parameters.
    is_fetched: bool,
    is_limit_raised: bool,
    cache: LookupCache,
    /// The role and settings with which `rows` and `cache` were fetched. Policies and STABLE functions depend on them,
    /// and the query or a function may change them between two outer rows.
    session: Option<SessionState>,
    /// Of a sorted scan, for the current parameters.
    merge: Option<Merge>,
    /// Lets a Limit restart a sorted scan whose vector indexes have found a row too late.
    progress: Option<Rc<Progress>>,
    /// In a recheck: where the scan's only row is recorded, and under which range table index.
    recheck: Option<(Source, u32)>,
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: core creates nodes in the query's memory context.
    unsafe {
        let node = custom_node::create::<State>(&raw const EXEC_METHODS.0, None).cast::<CustomScanState>();
        custom_scan::set_slot_ops(node, SlotKind::Minimal.ops());
        node.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: `ExecInitCustomScan` has initialized the node for this executor state, and its scan slot is still unused.
    let node = unsafe {
        custom_scan::apply_slot_ops(node, estate, SlotKind::Minimal.ops());
        CustomNode::of(node)
    };
    let (fetcher, flags) = (Fetcher::new(node), ExecFlags(flags));
    let has_inputs = !fetcher.query.inputs.is_empty();
    // Inputs are read once, forward.
    let mut children = node.init_children(if has_inputs { flags.forward_only().without_rewind() } else { flags });
    let child = children.pop_if(|_| !has_inputs);
    // Rows come in the child's slots or in our own.
    pass_through::declare_any_slot(node);
    // A child has the local partitions in the plan. Otherwise a nested query reads them.
    let partitions = if child.is_some() { Partitions::Listed } else { Partitions::All };
    tables_in_use::protect_plan(node.executor(), partitions);
    let relation = node.plan().scan.scanrelid;
    let source =
        Source::of(node.executor()).filter(|source| fetcher.query.recheck.is_some() && source.covers(relation));
    let progress =
        fetcher.query.order.as_ref().filter(|order| order.is_approximate).map(|_| restart::track(node.base()));
    let state = State {
        fetcher,
        child,
        inputs: Inputs::new(children),
        has_local_rows: false,
        is_child_done: false,
        rows: None,
        is_fetched: false,
        is_limit_raised: false,
        cache: LookupCache::default(),
        session: None,
        merge: None,
        progress,
        recheck: source.map(|source| (source, relation)),
    };
    // SAFETY: `create` has allocated the node for this state type.
    unsafe { custom_node::set_state(node.raw(), state) };
}

/// Not guarded: errors of the child, the filter and the projection pass through this frame, which owns nothing.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: the node has begun, and its child does not use its state.
    unsafe {
        let Some(state) = custom_node::try_state::<State>(node) else { return std::ptr::null_mut() };
        let scan = CustomNode::of(node);
        let is_forward = scan.executor().is_forward();
        if state.recheck.is_some_and(|(source, relation)| source.remote_row(relation).is_some()) {
            return custom_node::computed_row(node, next_remote_row);
        }
        if !is_forward && state.is_child_done {
            let slot = custom_node::computed_row(node, next_remote_row);
            if Slot::new(slot).is_some_and(|slot| !slot.is_empty()) {
                return slot;
            }
            state.is_child_done = false;
        }
        if let Some(child) = state.child.filter(|_| !state.is_child_done) {
            let row = pass_through::next_row(child);
            if row.is_some() || !is_forward {
                state.has_local_rows = true;
                return row.map_or(std::ptr::null_mut(), Slot::raw);
            }
            state.is_child_done = true;
        }
        // EvalPlanQual rechecks one local row. Without a ClusterLock as its source, a join's partner from another node is not known.
        let is_locked = state.fetcher.query.locking.is_some_and(|locking| locking != Locking::Reference);
        if state.recheck.is_some() || is_locked && scan.executor().is_rechecking() {
            if state.recheck.is_none()
                && state.fetcher.query.locking == Some(Locking::AfterJoin)
                && !state.has_local_rows
            {
                refuse_recheck();
            }
            return scan.scan_slot().clear().raw();
        }
        if needs_source_row(scan.executor()) {
            refuse_recheck();
        }
        custom_node::computed_row(node, next_remote_row)
    }
}

#[pg_guard]
extern "C-unwind" fn refuse_recheck() {
    remote_row::concurrent_update("The row is joined with rows on other nodes.").raise();
}

/// A [`crate::cluster::executor::exchange::RemoteProducer`].
pub fn produce(node: Ref<PlanState>, exchange: &mut Exchange) -> Result<bool, OrochiError> {
    let top = ExecNode::from(node);
    let node = decode::child_of_node(top).unwrap_or(top);
    // SAFETY: the methods prove a DistributedScan. Only its consumer runs it, so there is no other reference to its state.
    let (State { fetcher, inputs, .. }, scan) = unsafe {
        let Some(scan) = custom_node::with_methods(node.raw(), &raw const EXEC_METHODS.0) else { return Ok(false) };
        (state(scan), CustomNode::of(scan))
    };
    inputs.produce(fetcher, scan, top, exchange)
}

/// The scan of a table at or below `node`, if the other nodes limit its rows.
///
/// # Safety
/// No node at or below `node` may be running.
pub unsafe fn find_limited(node: ExecNode, relation: u32) -> Option<*mut CustomScanState> {
    // SAFETY: the methods prove a DistributedScan, whose state is not borrowed while it is idle.
    unsafe {
        let mut chain = std::iter::successors(Some(node), |node| node.outer());
        let scan = chain.find_map(|node| custom_node::with_methods(node.raw(), &raw const EXEC_METHODS.0))?;
        let is_table = CustomNode::of(scan).plan().scan.scanrelid == relation;
        (is_table && state(scan).fetcher.query.row_limit.is_some()).then_some(scan)
    }
}

/// See [`Fetcher::raise_limit`]. If this returns true, the next rescan fetches the rows again.
///
/// # Safety
/// `node` must come from [`find_limited`], and not be running.
pub unsafe fn raise_limit(node: *mut CustomScanState, consumed: usize) -> bool {
    // SAFETY: a DistributedScan that is not running has no reference to its state.
    let state = unsafe { state(node) };
    state.is_limit_raised = state.fetcher.raise_limit(consumed);
    state.is_limit_raised
}

#[pg_guard]
unsafe extern "C-unwind" fn next_remote_row(scan: *mut pg_sys::ScanState) -> *mut TupleTableSlot {
    // SAFETY: ExecScan passes the node that `execute` gave it. The buffer lives as long as the query, parameter values until the next row.
    unsafe {
        let node = CustomNode::of(scan.cast());
        let State { fetcher, inputs, rows, is_fetched, cache, session, merge, progress, recheck, .. } =
            state(node.raw());
        let (slot, is_forward) = (node.scan_slot(), node.executor().is_forward());
        session.get_or_insert_with(SessionState::get);
        if fetcher.query.order.is_some() {
            if is_forward && !rows.as_ref().is_some_and(RowBuffer::has_next) {
                let before = node.executor().context().switch_to();
                let rows = rows.get_or_insert_with(|| RowBuffer::new(slot.descriptor(), &fetcher.query));
                if let (None, Some(order), Some(map)) = (&merge, &fetcher.query.order, map::current().or_raise()) {
                    *merge = Some(Merge::new(fetcher, order, map, slot.descriptor(), progress.clone()));
                }
                merge.iter_mut().try_for_each(|merge| merge.extend(fetcher, rows)).or_raise();
                before.switch_to();
            }
        } else if !*is_fetched {
            let before = node.executor().context().switch_to();
            let rows = rows.get_or_insert_with(|| RowBuffer::new(slot.descriptor(), &fetcher.query));
            node.eval_context().row_memory().switch_to();
            match (map::current().or_raise(), recheck.and_then(|(source, relation)| source.remote_row(relation))) {
                (Some(map), Some(row)) => fetcher.fetch_row(&map, row, rows).or_raise(),
                (Some(map), None) if !cache.serve(fetcher, &map, rows, slot).or_raise() => fetcher
                    .with_fallback(rows, RowBuffer::clear, |fetcher, rows| inputs.fetch(fetcher, &map, rows))
                    .or_raise(),
                _ => {}
            }
            before.switch_to();
            *is_fetched = true;
        }
        rows.iter_mut().for_each(|rows| rows.next(slot, fetcher.query.table, is_forward));
        slot.raw()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: the node has begun and is not running, so nothing else borrows its state.
    let (node, state) = unsafe { (CustomNode::of(node), state(node)) };
    // Clears the scan slot, which may point into the buffer.
    node.reset_scan();
    let changed = relids!(node.ss.ps.chgParam);
    (state.is_child_done, state.has_local_rows) = (false, false);
    let query = &state.fetcher.query;
    let has_changed = |value: &_| {
        node.base().has_changed_parameters()
            && executor_parameters(*value).into_iter().any(|number| changed.contains(number))
    };
    let has_new_input = state.inputs.note_changes(node.base());
    let has_new_session = state.session.take_if(|old| *old != SessionState::get()).is_some();
    let is_stale = std::mem::take(&mut state.is_limit_raised)
        || has_new_session
        || has_new_input
        || state.merge.as_ref().is_some_and(Merge::needs_restart)
        || state.recheck.is_some()
        || query.expressions().iter().any(has_changed);
    if has_new_session
        || query.bulk.as_ref().is_some_and(|bulk| query.parameters[..bulk.parameters].iter().any(has_changed))
    {
        state.cache.reset();
    }
    state.is_fetched &= !is_stale;
    state.merge.take_if(|_| is_stale).into_iter().for_each(Merge::end);
    state.rows.iter_mut().for_each(if is_stale { RowBuffer::clear } else { RowBuffer::rewind });
    state.child.into_iter().for_each(|child| node.base().rescan_child(child));
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: the node has begun, and its slot is cleared before the buffer is freed.
    unsafe {
        CustomNode::of(node).scan_slot().clear();
        custom_node::end::<State>(node, |state| {
            state.merge.take().into_iter().for_each(Merge::end);
            state.rows.take().into_iter().for_each(RowBuffer::end);
        });
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain(
    node: *mut CustomScanState,
    _ancestors: *mut pg_sys::List,
    out: *mut pg_sys::ExplainState,
) {
    const LOCAL_PLAN: &str = "Plan Here";
    let Some(map) = map::current().or_raise() else { return };
    // SAFETY: the node has begun and is not running, and `out` is the state of the EXPLAIN that prints it.
    let (State { fetcher, inputs, cache, .. }, out) = unsafe { (state(node), Explain::of(out)) };
    let mut nodes = fetcher.expected_nodes(&map);
    let runs_here = nodes.remove(&map.me) && fetcher.query.includes_coordinator;
    property("Nodes", &nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "), out);
    property("Remote Statement", &fetcher.query.text_for_display(map.version), out);
    inputs.explain(&fetcher.query.inputs, out);
    if let Some(bulk) = fetcher.query.bulk.as_ref().filter(|_| cache.is_filled()) {
        property("Hashed After Lookups", &bulk.after_lookups.to_string(), out);
    }
    if fetcher.query.newest.is_some() {
        property("Chunk Order", "newest first", out);
    }
    if let Some(order) = &fetcher.query.order {
        property("First Batch", &order.first_batch.to_string(), out);
        if out.analyze {
            property("Batches", &fetcher.batches.0.to_string(), out);
            property("Rows Fetched", &fetcher.batches.1.to_string(), out);
        }
    }
    for (id, plan) in &fetcher.plans {
        if let Some(server) = fetcher.describe_server(*id) {
            property(&format!("Server of Node {id}"), &server, out);
        }
        show(&if *id == map.me { LOCAL_PLAN.into() } else { format!("Plan on Node {id}") }, plan, out);
    }
    // Otherwise the plan would depend on values that do not exist yet.
    if !out.analyze && runs_here && fetcher.query.parameters.is_empty() && fetcher.query.inputs.is_empty() {
        let mut local = fetcher.local_query(&fetcher.query, &map);
        local.text.extend(fetcher.query.order.as_ref().map(|order| format!(" LIMIT {}", order.first_batch)));
        show(LOCAL_PLAN, &local.explain(out.costs).or_raise(), out);
    }
}
