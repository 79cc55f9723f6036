//! Keeps the result of a LIMIT complete when a join or another node discards rows of an approximate index scan.
//!
//! Such a scan has to go past the LIMIT, and may then find a row that is nearer than one it has already returned. It cannot return
//! that row in order. So the input of the Limit node is buffered, and if a scan has skipped a row, that input is computed again with
//! a first batch that is large enough. Where this could have side effects, the scan reads the whole index before its first row.
//!
//! The buffer also saves work on partitioned tables. Proving that a partition has no further row is expensive, and needless if
//! the others fill the LIMIT. So scans below a Merge Append may stop early, and run again only if the result is short.

use crate::pg::compat;
use crate::pg::error::OrochiError;
use crate::pg::executor::interception::Interception;
use crate::pg::executor::stored_row::StoredRow;
use crate::pg::executor::{ExecNode, Slot};
use crate::pg::memory::{Context, ContextOwned};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, LimitState, NodeTag, PlanState, TupleTableSlot};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::mem::ManuallyDrop;
use std::ptr::{NonNull, null_mut};
use std::rc::Rc;

/// A larger result is not buffered, and its scans are exhaustive.
const MAX_BUFFER_BYTES: usize = 64 << 20;

thread_local! {
    /// By input node. Without a destructor, because memory contexts may be reset while the process exits.
    static BUFFERS: RefCell<ManuallyDrop<BTreeMap<*mut PlanState, *mut Buffer>>> = const { RefCell::new(ManuallyDrop::new(BTreeMap::new())) };
    /// By scan node, likewise.
    static SCANS: RefCell<ManuallyDrop<BTreeMap<*mut PlanState, Rc<Progress>>>> = const { RefCell::new(ManuallyDrop::new(BTreeMap::new())) };
}

/// What a scan and the buffer above it tell each other.
#[derive(Default)]
pub struct Progress {
    /// The Limit node that consumes the scan's rows. It belongs to the same query.
    limit: Cell<Option<NonNull<LimitState>>>,
    /// Whether no LIMIT applies even further up the plan.
    pub is_unlimited: Cell<bool>,
    is_exhaustive: Cell<bool>,
    /// Whether the scan is below a Merge Append, and a buffer would notice that its rows are missing.
    is_merged: Cell<bool>,
    /// The least size of its first batch.
    min_batch: Cell<usize>,
    /// If it has skipped rows, a size that would have avoided that; else 0.
    pub needed_batch: Cell<usize>,
    /// Whether it has ended while it [may stop early](Self::may_stop_early).
    pub has_stopped_early: Cell<bool>,
}

impl Progress {
    /// At least LIMIT plus OFFSET; `None` without a limit. Valid once the scan has been asked for a row.
    pub fn first_batch(&self) -> Option<usize> {
        // SAFETY: only the scan calls this, and the Limit node lives as long as the scan's query.
        let limit = Some(unsafe { self.limit.get()?.as_ref() }).filter(|limit| !limit.noCount)?;
        Some(usize::try_from(limit.count.saturating_add(limit.offset)).ok()?.max(self.min_batch.get()))
    }

    /// Whether the scan must see all candidates before it returns a row, because it will not be restarted.
    pub fn needs_all_rows(&self) -> bool {
        self.is_exhaustive.get() || self.first_batch().is_none()
    }

    /// Whether the scan may end without proof that it has no further row.
    pub fn may_stop_early(&self) -> bool {
        self.is_merged.get() && !self.needs_all_rows()
    }
}

/// Removes a scan from the registry when its query's memory is freed.
struct Tracked(*mut PlanState);

impl Drop for Tracked {
    fn drop(&mut self) {
        SCANS.with_borrow_mut(|scans| scans.remove(&self.0));
    }
}

/// Announces a scan that may skip rows. Its progress lives as long as the query.
pub fn track(node: ExecNode) -> Rc<Progress> {
    super::scan_node::note_use();
    node.executor().context().own(Tracked(node.raw()));
    SCANS.with_borrow_mut(|scans| scans.entry(node.raw()).or_default().clone())
}

pub(super) fn tracked(node: *mut PlanState) -> Option<Rc<Progress>> {
    SCANS.with_borrow(|scans| scans.get(&node).cloned())
}

/// What the nodes between a Limit and a scan do.
#[derive(Default, Clone, Copy)]
pub(super) struct Path {
    /// The Limit may need more rows from the scan than it returns.
    pub discards: bool,
    merges: bool,
    /// A node may return rows after its input has ended.
    hides_end: bool,
    joins: bool,
    locks: bool,
}

impl Path {
    pub fn through(self, node: &PlanState) -> Self {
        use NodeTag::*;
        let discards = match node.type_ {
            T_IndexScanState => false,
            T_NestLoopState => {
                // SAFETY: the plan of this node is a join.
                let kind = unsafe { (*node.plan.cast::<pg_sys::Join>()).jointype };
                kind != pg_sys::JoinType::JOIN_LEFT || !node.qual.is_null()
            }
            T_AppendState
            | T_MergeAppendState
            | T_ResultState
            | T_IncrementalSortState
            | T_SubqueryScanState
            | T_GatherState
            | T_GatherMergeState => !node.qual.is_null(),
            _ => true,
        };
        Self {
            discards: self.discards || discards,
            merges: self.merges || node.type_ == T_MergeAppendState,
            hides_end: self.hides_end
                || !matches!(
                    node.type_,
                    T_IndexScanState
                        | T_MergeAppendState
                        | T_NestLoopState
                        | T_ResultState
                        | T_SubqueryScanState
                        | T_IncrementalSortState
                        | T_LockRowsState
                        | T_UniqueState
                ),
            joins: self.joins || !node.righttree.is_null(),
            locks: self.locks || node.type_ == T_LockRowsState,
        }
    }

    fn is_merged(self) -> bool {
        self.merges && !self.hides_end
    }
}

/// Whether a plan computes values with a volatile function or, if `with_quals`, has one in a condition.
///
/// # Safety
/// `root` must be an initialised node.
pub(super) unsafe fn is_volatile(root: *mut PlanState, with_quals: bool) -> bool {
    let mut found = false;
    // SAFETY: the tag of each plan proves its cast.
    unsafe {
        compat::visit_plan_states(root, |node| {
            let plan = (*node).plan;
            let (values, conditions) = match (*plan).type_ {
                NodeTag::T_FunctionScan => ((*plan.cast::<pg_sys::FunctionScan>()).functions, null_mut()),
                NodeTag::T_ValuesScan => ((*plan.cast::<pg_sys::ValuesScan>()).values_lists, null_mut()),
                NodeTag::T_Result => (null_mut(), (*plan.cast::<pg_sys::Result>()).resconstantqual.cast()),
                NodeTag::T_NestLoop | NodeTag::T_HashJoin | NodeTag::T_MergeJoin => {
                    (null_mut(), (*plan.cast::<pg_sys::Join>()).joinqual)
                }
                _ => (null_mut(), null_mut()),
            };
            let any = |lists: [*mut pg_sys::List; 2]| {
                lists.into_iter().flat_map(|list| NodeRef::members(list)).any(NodeRef::is_volatile)
            };
            found = found || any([(*plan).targetlist, values]) || (with_quals && any([(*plan).qual, conditions]));
        });
    }
    found
}

// PRIVATE: [executor] Answers the calls of a Limit's input from a buffer, reads the Limit's position, and recognizes a
// cursor by the active portal.
// Check: `ExecLimit`, `recompute_limits`, `PerformCursorOpen`.
/// Connects scans to their Limit node, and buffers its input if they may have to run again.
///
/// # Safety
/// The node's query must have just started, and `scans` must be those that stream rows to it.
pub(super) unsafe fn protect(limit: *mut LimitState, scans: Vec<(Rc<Progress>, Path)>) {
    scans.iter().for_each(|(scan, _)| scan.limit.set(NonNull::new(limit)));
    let make_exhaustive = || scans.iter().for_each(|(scan, _)| scan.is_exhaustive.set(true));
    // SAFETY: `ExecInitLimit` has set the option.
    if unsafe { (*limit).limitOption } == pg_sys::LimitOption::LIMIT_OPTION_WITH_TIES {
        // A peer of the last row can be anywhere in the index.
        return make_exhaustive();
    }
    let paths = || scans.iter().map(|(_, path)| *path);
    let Some(path) = paths().find(|path| path.discards).or_else(|| paths().find(|path| path.is_merged())) else {
        return;
    };
    // SAFETY: a Limit has an initialised input. A portal is active while its query starts, and has a name.
    unsafe {
        let (input, query_memory) = ((*limit).ps.lefttree, (*(*limit).ps.state).es_query_cxt);
        let is_cursor = pg_sys::ActivePortal
            .as_ref()
            .is_some_and(|portal| portal.status == pg_sys::PortalStatus::PORTAL_DEFINED && *portal.name != 0);
        // WHERE CURRENT OF takes its row from the scan or the LockRows node, which must not run ahead.
        if (is_cursor && (path.locks || !path.joins)) || is_volatile(input, false) {
            if path.discards {
                make_exhaustive();
            }
            return;
        }
        scans.iter().for_each(|(scan, path)| scan.is_merged.set(path.is_merged()));
        let buffer = Buffer {
            limit,
            input,
            interception: Interception::begin(ExecNode::of(input), next_row),
            scans: scans.into_iter().map(|(scan, _)| scan).collect(),
            locks: path.locks,
            memory: Context::of(query_memory).child(c"Orochi nearest rows"),
            rows: VecDeque::new(),
            slots: None,
            is_exhausted: false,
        };
        if let Some(buffer) = ContextOwned::bind_to(query_memory, buffer).get() {
            BUFFERS.with_borrow_mut(|buffers| buffers.insert(input, buffer));
        }
    }
}

/// Replaces the `ExecProcNode` of a Limit's input.
#[pgrx::pg_guard]
unsafe extern "C-unwind" fn next_row(input: *mut PlanState) -> *mut TupleTableSlot {
    let Some(buffer) = BUFFERS.with_borrow(|buffers| buffers.get(&input).copied()) else {
        OrochiError::Internal("the input of a Limit node has lost its buffer".into()).raise()
    };
    // SAFETY: a registered buffer is alive, and only its Limit node calls this.
    unsafe { &mut *buffer }.next()
}

/// Invariant: the nodes, slots and memory belong to a running query, which owns the buffer.
struct Buffer {
    limit: *mut LimitState,
    input: *mut PlanState,
    interception: Interception,
    scans: Vec<Rc<Progress>>,
    locks: bool,
    /// Holds the rows.
    memory: Context,
    rows: VecDeque<StoredRow>,
    /// One for reading a row, and one of the kind that the input returns, for which expressions above were compiled.
    slots: Option<[Slot; 2]>,
    is_exhausted: bool,
}

impl Buffer {
    fn next(&mut self) -> *mut TupleTableSlot {
        // SAFETY: the Limit node is running. Its position is 0 until it has got the first row after a start or rescan.
        let LimitState { position, noCount: is_unlimited, count, offset, .. } = unsafe { *self.limit };
        if position == 0 {
            self.fill(if is_unlimited { 0 } else { count.saturating_add(offset) as usize });
        }
        let Some((row, [stored, result])) = self.rows.pop_front().zip(self.slots) else {
            return self.fetch().map_or(null_mut(), Slot::raw);
        };
        // SAFETY: both slots have the row's descriptor, and the result gets its own copy.
        unsafe { result.copy_from(row.load(stored)) }.raw()
    }

    /// Runs the input until no scan skips a row. Batches grow geometrically, so this ends.
    fn fill(&mut self, wanted: usize) {
        for scan in &self.scans {
            scan.min_batch.set(0);
            scan.is_exhaustive.set(false);
        }
        loop {
            self.clear();
            let fits = self.read(wanted);
            let scans = || self.scans.iter();
            let needs_all_rows = !fits || (self.is_exhausted && scans().any(|scan| scan.has_stopped_early.get()));
            // Another run would leave rows locked that it does not return, so it only replaces a short result.
            let is_acceptable = scans().all(|scan| scan.needed_batch.get() == 0) || (self.locks && !self.is_exhausted);
            if (is_acceptable && !needs_all_rows) || scans().all(|scan| scan.is_exhaustive.get()) {
                return;
            }
            for scan in scans() {
                scan.min_batch.set(scan.min_batch.get().max(scan.needed_batch.get()));
                scan.is_exhaustive.set(needs_all_rows);
            }
            // SAFETY: the input is not running, and none of its rows has left the buffer.
            unsafe { pg_sys::ExecReScan(self.input) };
        }
    }

    fn clear(&mut self) {
        for scan in &self.scans {
            scan.needed_batch.set(0);
            scan.has_stopped_early.set(false);
        }
        self.rows.clear();
        self.is_exhausted = false;
        // SAFETY: the slot that still points to a row does not own it, and is overwritten before it is read.
        unsafe { self.memory.reset() };
    }

    /// Buffers up to `wanted` rows; false if they do not fit.
    fn read(&mut self, wanted: usize) -> bool {
        let mut bytes = 0;
        while self.rows.len() < wanted
            && bytes <= MAX_BUFFER_BYTES
            && let Some(slot) = self.fetch()
        {
            // SAFETY: the input is running. The new slots are allocated in its query's memory, and released with that query.
            let create = |kind| unsafe {
                let query = ExecNode::of(self.input).executor();
                query
                    .context()
                    .run(|| Slot::of(pg_sys::ExecInitExtraTupleSlot(query.raw(), slot.tts_tupleDescriptor, kind)))
            };
            self.slots.get_or_insert_with(|| [&raw const pg_sys::TTSOpsMinimalTuple, slot.tts_ops].map(create));
            let row = StoredRow::copy(slot, self.memory);
            bytes += row.bytes();
            self.rows.push_back(row);
        }
        bytes <= MAX_BUFFER_BYTES
    }

    fn fetch(&mut self) -> Option<Slot> {
        if self.is_exhausted {
            return None;
        }
        // SAFETY: the input belongs to the running query that owns this buffer.
        let input = unsafe { ExecNode::of(self.input) };
        let slot = self.interception.bypass(|| input.next_row());
        self.is_exhausted = slot.is_none();
        slot
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        BUFFERS.with_borrow_mut(|buffers| buffers.remove(&self.input));
    }
}
