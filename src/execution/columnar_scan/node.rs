//! Executor callbacks of ColumnarScan.
//!
//! It wraps the access method's scan with a filter, and returns rows to PostgreSQL's nodes or [batches](super::batches)
//! to vectorized ones.

use super::batches::runs::RunCollapser;
use super::batches::{self, Batches};
use super::chunk_group::ChunkGroup;
use super::chunk_prefetch::Sibling;
use super::predicate::{Finder, Predicate};
use super::prefilter::Prefilter;
use super::runtime_filter::RuntimeFilter;
use super::source::Source;
use super::zone_filter::{SharedFilter, ZoneFilter};
use super::{explain, parallel, planning};
use crate::columnar::read::scan::TableScan;
use crate::columnar::store::slot;
use crate::columnar::store::slot::ColumnarSlot;
use crate::columnar::stripe::columns::is_jsonb;
use crate::columnstore::scan::HeapScan;
use crate::execution::batch_node::{Batch, BatchNode, Producer, state_of};
use crate::execution::batch_source::{COLUMNSTORE_SCAN, HEAP_SCAN};
use crate::execution::callbacks::{self, Callbacks};
use crate::execution::custom_node::{self, Methods};
use crate::execution::expression::json_access::used_fields;
use crate::execution::expression::kind_of;
use crate::pg::Rel;
use crate::pg::compat::custom_scan;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::{CustomNode, Descriptor, ExecNode, NodeExplain, Slot, SlotKind};
use crate::pg::ffi::unguarded;
use crate::pg::node::named_columns::wanted_columns;
use crate::pg::node::{Nil, NodeList, field, nodes, set};
use crate::pg::pg_sys::{
    self, CustomExecMethods, CustomScan, CustomScanMethods, CustomScanState, Oid, ScanOptions, ScanState,
    TableScanDesc, TupleTableSlot,
};
use crate::pg::transaction::snapshot::Snap;
use orochi_encoding::Selection;
use orochi_kernels::batch::Kind;
use pgrx::pg_guard;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::result::Result;

custom_node::named_node!(c"ColumnarScan", State, &BATCH_NODE);

/// The node's names for a heap, without and with a columnstore index.
pub static HEAP_METHODS: Methods<CustomScanMethods> =
    Methods(CustomScanMethods { CustomName: HEAP_SCAN.as_ptr(), CreateCustomScanState: Some(create) });
pub static INDEX_METHODS: Methods<CustomScanMethods> =
    Methods(CustomScanMethods { CustomName: COLUMNSTORE_SCAN.as_ptr(), CreateCustomScanState: Some(create) });

/// Registers all of the node's names. Once, in `_PG_init`.
pub fn register_all() {
    register();
    for methods in [&HEAP_METHODS, &INDEX_METHODS] {
        // SAFETY: called while the library is loaded; the methods are constant.
        unsafe { pg_sys::RegisterCustomScanMethods(&raw const methods.0) }
    }
}

static EXEC_METHODS: Methods<CustomExecMethods> = Methods(CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EstimateDSMCustomScan: Some(parallel::estimate),
    InitializeDSMCustomScan: Some(parallel::initialize),
    ReInitializeDSMCustomScan: Some(parallel::reinitialize),
    InitializeWorkerCustomScan: Some(parallel::initialize_worker),
    ShutdownCustomScan: Some(parallel::shutdown),
    ..callbacks::methods::<State>()
});

static BATCH_NODE: BatchNode = BatchNode {
    node: &EXEC_METHODS,
    path: &planning::PATH_TYPE.methods,
    state: state_of::<State>,
    always: false,
    aggregates: false,
    fallback_reason: |_, _| None,
};

/// Invariant: a node of this type. Its scan slot is a columnar slot, and its scan descriptor is null or an open columnar scan.
#[derive(Clone, Copy)]
pub struct ColumnarScan(CustomNode);

impl ColumnarScan {
    /// `None` for other nodes, and during an EvalPlanQual recheck.
    pub fn of(node: ExecNode) -> Option<Self> {
        custom_node::downcast(node, &EXEC_METHODS.0).map(Self)
    }

    pub fn node(self) -> CustomNode {
        self.0
    }

    /// In a chunk group, the current chunk.
    pub fn table(&self) -> Rel<'_> {
        self.0.relation().unwrap_or_else(|| unreachable!("scan without a relation"))
    }

    /// The row type of [`Self::table`]. In a chunk group, it must not be kept beyond the chunk.
    pub(super) fn descriptor(self) -> Descriptor<'static> {
        // SAFETY: the executor keeps the table open, and a group keeps its chunk open until the scan moves on.
        unsafe { self.table().for_scan() }.descriptor()
    }

    /// The table's range table index.
    pub fn index(self) -> i32 {
        self.0.plan().scan.scanrelid as i32
    }

    /// Whether the table is a heap.
    pub fn reads_heap(self) -> bool {
        !std::ptr::eq(self.0.plan().methods, &raw const SCAN_METHODS.0)
    }

    /// The columnstore index of a heap, if the plan uses one.
    pub fn columnstore(self) -> Option<Oid> {
        self.private(planning::COLUMNSTORE).oids().first().copied()
    }

    /// Null for a heap, and until the first row is requested.
    #[inline]
    pub fn table_scan(self) -> TableScanDesc {
        self.0.ss.ss_currentScanDesc
    }

    /// The OIDs of a chunk group; empty for a scan of one table.
    pub fn chunks(self) -> NodeList {
        self.private(planning::CHUNKS)
    }

    fn private(self, position: usize) -> NodeList {
        let plan = self.0.plan();
        nodes!(plan.custom_private).lists().nth(position).unwrap_or_default()
    }

    /// Begins a scan of a columnar table that no other process shares.
    pub(super) fn begin_serial(self, table: Rel, filter: &SharedFilter) -> TableScanDesc {
        let flags = ScanOptions::SO_TYPE_SEQSCAN | ScanOptions::SO_ALLOW_STRAT | ScanOptions::SO_ALLOW_PAGEMODE;
        let executor = self.0.executor();
        // SAFETY: the table's lock, the snapshot and the memory last as long as the query.
        executor.context().run(|| unsafe {
            let desc = TableScan::begin(table, Snap::nullable(executor.es_snapshot), std::ptr::null_mut(), flags);
            TableScan::from_raw(desc).set_filter(Box::new(filter.clone()));
            desc
        })
    }

    pub fn column_kinds(self) -> Vec<Option<Kind>> {
        self.table()
            .descriptor()
            .attributes()
            .iter()
            .map(|column| (!column.attisdropped).then(|| kind_of(column.atttypid))?)
            .collect()
    }

    /// `predicates` must be those of this node.
    fn set_conditions(self, predicates: &[Predicate], filter: &SharedFilter) {
        let context = self.0.eval_context();
        // SAFETY: the operands were compiled for this node, and read no columns.
        let conditions = predicates.iter().map(|predicate| unsafe { predicate.condition(context) });
        let conditions = context.row_memory().run(|| conditions.collect::<Result<_, _>>()).or_raise();
        filter.0.borrow_mut().set_conditions(conditions);
    }

    fn count_awaited(self, predicates: &[Predicate]) -> usize {
        // SAFETY: the operands were compiled for this node.
        predicates.iter().filter(|predicate| unsafe { predicate.awaits_subquery(self.0.eval_context()) }).count()
    }

    /// Evaluates the conditions again if a subquery has run that they awaited.
    #[inline]
    pub(super) fn complete_conditions(self, predicates: &[Predicate], filter: &SharedFilter, awaited: &Cell<usize>) {
        if awaited.get() == 0 {
            return;
        }
        let remaining = self.count_awaited(predicates);
        if awaited.replace(remaining) != remaining {
            self.set_conditions(predicates, filter);
        }
    }

    pub fn finder(self) -> Finder<'static> {
        Finder { relation: self.index(), desc: self.descriptor(), parent: Some(self.0.base()) }
    }

    /// # Safety
    /// The state must not be borrowed, as it is while the scan runs.
    pub unsafe fn state<'a>(self) -> &'a mut State {
        // SAFETY: the node has this type, and this is the only reference.
        unsafe { state(self.0.raw()) }
    }

    /// The position of each column in the result slot. `None` unless the node projects, and only distinct plain columns.
    fn result_positions(self) -> Option<Box<[Option<u16>]>> {
        let (node, plan) = (self.0.base(), self.0.base().plan());
        if node.ps_ProjInfo.is_null() || !Slot::from(field!(node.ps_ResultTupleSlot)?).is(SlotKind::Virtual) {
            return None;
        }
        let mut positions = vec![None; self.table().descriptor().len()];
        for (position, value) in nodes!(plan.targetlist).values().enumerate() {
            value.as_var().filter(|var| var.varno == self.index())?;
            if positions.get_mut(super::lineage::column_of(value)?)?.replace(u16::try_from(position).ok()?).is_some() {
                return None;
            }
        }
        Some(positions.into())
    }
}

/// Executor state of ColumnarScan.
pub struct State {
    pub scan: ColumnarScan,
    pub group: Option<ChunkGroup>,
    /// The scan of a heap, once it has begun.
    pub heap: Option<Rc<RefCell<HeapScan>>>,
    /// Clauses that zone maps decide.
    pub predicates: Vec<Predicate>,
    /// Shared with the access method's scan.
    pub filter: SharedFilter,
    /// The conditions have the values of this scan.
    current: bool,
    /// The number of conditions that lack their value, because it awaits a subquery.
    pub awaited: Cell<usize>,
    /// The workers' shared memory has gone, and the scan with it.
    pub finished: bool,
    /// Where the result has each column, if it consists of columns and [`Self::predicates`] are all clauses.
    positions: Option<Box<[Option<u16>]>>,
    /// Compiled when the first batch is requested.
    pub batches: Option<Batches>,
    /// The output columns that may stay TOASTed.
    pub toasted_outputs: Vec<bool>,
    /// Set by a parent aggregation that ignores duplicates.
    pub collapser: Option<Box<RunCollapser>>,
    /// Keys of joins above, which batches are narrowed down by.
    pub runtime_filters: Vec<RuntimeFilter>,
    /// Rows that these took out, for EXPLAIN.
    pub filtered_out: usize,
    /// Set below an Append, until the scan begins.
    pub sibling: Option<Sibling>,
    /// The plan allows a prefilter, which is compiled when the first row is requested.
    needs_prefilter: bool,
}

impl State {
    fn new(scan: ColumnarScan) -> Self {
        let (plan, width) = (scan.0.base().plan(), scan.table().descriptor().natts);
        // SAFETY: both are lists of the plan's expressions.
        let columns = unsafe { wanted_columns([plan.targetlist, plan.qual], scan.index() as u32, width) };
        let mut attributes = scan.table().descriptor().attributes().iter().zip(&columns);
        let reads_json = attributes.any(|(attribute, is_wanted)| *is_wanted && is_jsonb(attribute.atttypid));
        let fields = reads_json
            .then(|| used_fields(nodes!(plan.targetlist).values().chain(nodes!(plan.qual).iter()), scan.index()));
        let predicates = scan.finder().find(nodes!(plan.qual));
        Self {
            scan,
            group: ChunkGroup::new(scan),
            heap: None,
            positions: if predicates.len() == nodes!(plan.qual).len() { scan.result_positions() } else { None },
            predicates,
            filter: SharedFilter(Rc::new(RefCell::new(ZoneFilter::new(
                columns.into(),
                fields.flatten().map(Rc::from),
            )))),
            current: false,
            awaited: Cell::new(0),
            finished: false,
            batches: None,
            toasted_outputs: Vec::new(),
            collapser: None,
            runtime_filters: Vec::new(),
            filtered_out: 0,
            sibling: None,
            needs_prefilter: !scan.private(planning::PREFILTER).is_empty(),
        }
    }

    /// Begins the scan and evaluates its conditions, unless that has been done. A group begins with [`Self::next_chunk`].
    pub fn prepare(&mut self) {
        if self.scan.reads_heap() {
            self.begin_heap_scan();
        } else if self.scan.table_scan().is_null() && self.group.is_none() {
            let desc = self.scan.begin_serial(self.scan.table(), &self.filter);
            // SAFETY: the node owns the new scan until `close`.
            unsafe { (*self.scan.0.raw()).ss.ss_currentScanDesc = desc };
        }
        if self.current {
            self.scan.complete_conditions(&self.predicates, &self.filter, &self.awaited);
        } else {
            self.evaluate();
            self.current = true;
        }
        if let Some(sibling) = self.sibling.take_if(|_| self.awaited.get() == 0) {
            // SAFETY: an Append runs one child at a time, so the later scans are not running.
            unsafe { sibling.prefetch_following() }.or_raise();
        }
    }

    /// Returns the scan of a heap, which begins unless it is open.
    pub fn begin_heap_scan(&mut self) -> &RefCell<HeapScan> {
        let (scan, executor) = (self.scan, self.scan.0.executor());
        self.heap.get_or_insert_with(|| {
            // SAFETY: the executor keeps the table open until the node has closed the scan, or an error has ended the query.
            let table = unsafe { scan.table().for_scan() };
            let begin =
                || HeapScan::begin(table, scan.columnstore(), executor.snapshot(), Box::new(self.filter.clone()));
            let heap = executor.context().run(begin);
            if let Some(assumed) = scan.private(planning::UNCOVERED).ints().first() {
                heap.check_plan(assumed.cast_unsigned()).or_raise();
            }
            Rc::new(RefCell::new(heap))
        })
    }

    /// The open scan, if there is one.
    pub(super) fn source(&self) -> Option<Source> {
        let desc = self.scan.table_scan();
        self.heap.clone().map(Source::Heap).or((!desc.is_null()).then_some(Source::Columnar(desc)))
    }

    /// Continues with the next chunk of a group; false if there is none.
    pub fn next_chunk(&mut self) -> bool {
        self.group.as_mut().is_some_and(|group| group.advance(&self.filter))
    }

    /// Whether it has begun a scan that other processes share.
    pub fn is_parallel(&self) -> bool {
        let node = self.scan.0;
        field!(node.ss.ss_currentScanDesc).is_some_and(|scan| !scan.rs_parallel.is_null())
            || self.group.as_ref().is_some_and(|group| group.shared.is_some())
            || self.heap.as_ref().is_some_and(|heap| heap.borrow().is_shared())
    }

    /// Evaluates the operands of the zone map conditions with the current parameters.
    pub fn evaluate(&self) {
        self.scan.set_conditions(&self.predicates, &self.filter);
        self.awaited.set(self.scan.count_awaited(&self.predicates));
    }

    /// Whether the scan is open and can return decoded rows without a guard.
    #[inline]
    fn is_ready(&self) -> bool {
        self.current && !self.finished && self.scan.0.executor().is_forward() && !self.scan.table_scan().is_null()
    }

    /// The next row, if it is decoded and known to pass all quals. Calls nothing that can fail.
    #[inline]
    fn next_projected(&self) -> Option<*mut TupleTableSlot> {
        let node = self.scan.0;
        let positions = self.positions.as_deref().filter(|_| !node.executor().is_rechecking() && self.is_ready())?;
        let result = node.ss.ps.ps_ResultTupleSlot;
        // SAFETY: the scan is open, and `positions` was computed for this virtual result slot.
        unsafe {
            TableScan::from_raw(self.scan.table_scan()).next_projected(
                ColumnarSlot::of(node.ss.ss_ScanTupleSlot),
                Slot::of(result),
                positions,
            )
        }
        .then_some(result)
    }
}

impl Callbacks for State {
    const NEXT: custom_node::Next = next;

    fn next_row(&mut self, node: CustomNode) {
        if self.finished {
            node.scan_slot().clear();
            return;
        }
        if std::mem::take(&mut self.needs_prefilter) {
            self.filter.0.borrow_mut().prefilter = Prefilter::new(self.scan, &self.predicates).or_raise();
        }
        self.prepare();
        if let Some(heap) = &self.heap {
            // SAFETY: the scan slot is a columnar slot with the table's layout, and is not read after the next call.
            heap.borrow_mut().next_row(unsafe { ColumnarSlot::of(node.scan_slot().raw()) }).or_raise();
            return;
        }
        // SAFETY: a descriptor that is not null is an open scan, and the scan slot is a columnar slot with its table's layout.
        let read = |desc: TableScanDesc| unsafe {
            !desc.is_null()
                && TableScan::from_raw(desc)
                    .next(node.executor().is_forward(), ColumnarSlot::of(node.scan_slot().raw()))
        };
        while !read(self.scan.table_scan()) && self.next_chunk() {}
    }

    fn rescan(&mut self, _: CustomNode) {
        self.current = false;
        self.batches.iter_mut().for_each(Batches::restart);
        self.runtime_filters.iter_mut().for_each(RuntimeFilter::restart);
        self.group.iter_mut().for_each(ChunkGroup::rewind);
        if self.finished {
            self.close();
            self.finished = false;
        } else if let Some(heap) = &self.heap {
            heap.borrow_mut().rescan();
        } else if !self.scan.table_scan().is_null() {
            // SAFETY: a descriptor that is not null is an open columnar scan.
            unsafe { TableScan::from_raw(self.scan.table_scan()).rescan() };
        }
    }

    fn close(&mut self) {
        self.group.iter_mut().for_each(ChunkGroup::close);
        let (node, desc) = (self.scan.0, self.scan.table_scan());
        if let Some(heap) = self.heap.take() {
            node.scan_slot().clear();
            heap.borrow_mut().close();
        }
        if !desc.is_null() {
            set!(*node, ss.ss_currentScanDesc = Nil);
            node.scan_slot().clear();
            // SAFETY: the scan is open, and neither the node nor its slot refers to it any more.
            unsafe { TableScan::end(desc) };
        }
    }

    fn explain(&self, node: CustomNode, out: NodeExplain) {
        explain::explain(self, node, out);
    }
}

impl Producer for State {
    fn next_batch(&mut self, _: CustomNode, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        batches::next(self, wanted)
    }

    fn allow_toasted(&mut self, _: CustomNode, columns: &[bool]) {
        self.toasted_outputs = columns.to_vec();
    }

    fn complete(
        &mut self,
        batch: &mut Batch,
        rows: &Selection,
        is_present: &dyn Fn(usize) -> bool,
    ) -> Result<(), OrochiError> {
        batches::complete(self, batch, rows, is_present)
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the executor creates nodes in the query's memory context, and the slot methods are static.
    unsafe {
        let node = custom_node::create::<State>(&raw const EXEC_METHODS.0, None);
        custom_scan::set_slot_ops(node.cast(), slot::ops());
        node.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut pg_sys::EState, _flags: i32) {
    // SAFETY: `node` comes from `create`, and the executor has opened its relation and initialized its slots.
    unsafe {
        custom_scan::apply_slot_ops(node, estate, slot::ops());
        let scan = ColumnarScan(CustomNode::of(node));
        if scan.table().is_partition() && !scan.reads_heap() {
            // Advances `ops_requests`, so that ExecutorStart visits the Append above and sets up prefetching.
            pg_sys::table_slot_callbacks(scan.table().raw());
        }
        custom_node::set_state(node, State::new(scan));
    }
}

/// Unguarded and owns nothing, so that errors of the quals keep all their fields.
unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    // SAFETY: only nodes of this type have this callback, and the state is released before ExecScan borrows it again.
    unsafe {
        match custom_node::try_state::<State>(node).and_then(|state| state.next_projected()) {
            Some(slot) => slot,
            None => unguarded::ExecScan(node.cast(), Some(State::NEXT), Some(custom_node::recheck)),
        }
    }
}

/// The next row before the quals. Unguarded, because most rows are already decoded.
unsafe extern "C-unwind" fn next(scan: *mut ScanState) -> *mut TupleTableSlot {
    // SAFETY: ExecScan passes the node from `execute`, and `is_ready` means that its scan is open.
    unsafe {
        let slot = (*scan).ss_ScanTupleSlot;
        let is_stored = custom_node::try_state::<State>(scan.cast()).is_some_and(|state| state.is_ready())
            && TableScan::from_raw((*scan).ss_currentScanDesc).next_ready(ColumnarSlot::of(slot));
        if is_stored { slot } else { callbacks::guarded_next::<State>(scan) }
    }
}
