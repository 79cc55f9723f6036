//! The nodes of a running plan (`PlanState`).

use super::handle::handle;
use super::{CompiledExpr, Descriptor, EvalContext, ExecFlags, Executor, Slot};
use crate::Rel;
use crate::compat::{list, pointers};
use crate::node::{NodeRef, Ref};
use crate::pg_sys::{self, CustomScan, NodeTag, Plan, PlanState};
use std::ffi::c_void;

/// A structure that [`ExecNode::downcast`] can return.
///
/// # Safety
/// Every node with `TAG` must have the layout of `Self`, which starts with a `PlanState`.
pub unsafe trait NodeState {
    const TAG: NodeTag;
}

macro_rules! node_states {
    ($($state:ident: $tag:ident,)*) => {$(
        // SAFETY: the pairs of structure and tag are those of PostgreSQL's execnodes.h.
        unsafe impl NodeState for pg_sys::$state {
            const TAG: NodeTag = NodeTag::$tag;
        }
    )*};
}

node_states! {
    AggState: T_AggState,
    AppendState: T_AppendState,
    BitmapHeapScanState: T_BitmapHeapScanState,
    BitmapIndexScanState: T_BitmapIndexScanState,
    CteScanState: T_CteScanState,
    CustomScanState: T_CustomScanState,
    GatherMergeState: T_GatherMergeState,
    GatherState: T_GatherState,
    IndexOnlyScanState: T_IndexOnlyScanState,
    SampleScanState: T_SampleScanState,
    IndexScanState: T_IndexScanState,
    LimitState: T_LimitState,
    LockRowsState: T_LockRowsState,
    MergeAppendState: T_MergeAppendState,
    ModifyTableState: T_ModifyTableState,
    ResultState: T_ResultState,
    SeqScanState: T_SeqScanState,
    SortState: T_SortState,
    SubqueryScanState: T_SubqueryScanState,
}

handle! {
    /// Invariant: a node that `ExecInitNode` has initialized, or whose begin callback is running, and that has not been ended.
    ExecNode(PlanState)
}

impl<T: NodeState> Ref<T> {
    #[inline]
    pub fn exec_node(self) -> ExecNode {
        // SAFETY: a `T` starts with a `PlanState`.
        unsafe { ExecNode::of(self.raw().cast()) }
    }
}

impl ExecNode {
    #[inline]
    pub fn downcast<T: NodeState>(self) -> Option<Ref<T>> {
        // SAFETY: the tag proves the layout.
        (self.type_ == T::TAG).then(|| unsafe { Ref::of(self.raw().cast()) })
    }

    #[inline]
    pub fn as_custom(self) -> Option<CustomNode> {
        self.downcast().map(CustomNode)
    }

    #[inline]
    pub fn executor(self) -> Executor {
        // SAFETY: the executor state owns the node.
        unsafe { Executor::of(self.state) }
    }

    #[inline]
    pub fn plan(self) -> Ref<Plan> {
        // SAFETY: a plan outlives its execution.
        unsafe { Ref::of(self.plan) }
    }

    #[inline]
    pub fn outer(self) -> Option<Self> {
        // SAFETY: children are initialized and ended with their parent.
        unsafe { Self::new(self.lefttree) }
    }

    #[inline]
    pub fn inner(self) -> Option<Self> {
        // SAFETY: children are initialized and ended with their parent.
        unsafe { Self::new(self.righttree) }
    }

    /// Whether `test` holds for a direct child. Subplans count as children.
    pub fn any_child(self, mut test: &mut dyn FnMut(Self) -> bool) -> bool {
        #[pgrx::pg_guard]
        unsafe extern "C-unwind" fn call(node: *mut PlanState, test: *mut c_void) -> bool {
            // SAFETY: the walker passes the children of an initialized node, and the context given below.
            unsafe { ExecNode::new(node).is_some_and(&mut **test.cast::<&mut dyn FnMut(ExecNode) -> bool>()) }
        }
        // SAFETY: the node is initialized, and `test` outlives the walk.
        unsafe { pg_sys::planstate_tree_walker(self.raw(), Some(call), (&raw mut test).cast()) }
    }

    pub fn result_descriptor(self) -> Descriptor<'static> {
        // SAFETY: the descriptor is allocated in the query's context.
        unsafe { Descriptor::of(self.ps_ResultTupleDesc) }
    }

    /// Panics for a type of node that evaluates no expressions.
    #[inline]
    pub fn eval_context(self) -> EvalContext {
        // SAFETY: the executor state owns the context.
        unsafe { EvalContext::of(self.ps_ExprContext) }
    }

    /// Compiles an expression of this node's plan in the current memory context.
    pub fn compile(self, expression: NodeRef) -> CompiledExpr {
        // SAFETY: both nodes are well-formed; one that is no expression raises an error.
        unsafe { CompiledExpr::of(pg_sys::ExecInitExpr(expression.raw(), self.raw())) }
    }

    /// The next row, which is valid until the next call.
    #[inline]
    pub fn next_row(self) -> Option<Slot> {
        // SAFETY: an initialized node returns null or one of the query's slots.
        unsafe { Slot::new(pg_sys::ExecProcNode(self.raw())) }?.non_empty()
    }

    /// Whether a rescan is pending because a parameter has changed.
    #[inline]
    pub fn has_changed_parameters(self) -> bool {
        !self.chgParam.is_null()
    }

    pub fn rescan(self) {
        // SAFETY: an initialized node can be rescanned at any time.
        unsafe { pg_sys::ExecReScan(self.raw()) }
    }

    /// Marks the parameters of a child that have changed for this node.
    pub fn propagate_parameters(self, child: Self) {
        if self.has_changed_parameters() {
            // SAFETY: both nodes are initialized, and the set is only read.
            unsafe { pg_sys::UpdateChangedParamSet(child.raw(), self.chgParam) }
        }
    }

    /// Rescans a child now or, if its parameters have changed, when it is next executed.
    pub fn rescan_child(self, child: Self) {
        self.propagate_parameters(child);
        if !child.has_changed_parameters() {
            child.rescan();
        }
    }

    /// For EXPLAIN ANALYZE of a node that is executed without [`Self::next_row`].
    #[inline]
    pub fn start_timer(self) {
        if !self.instrument.is_null() {
            // SAFETY: the node owns its instrumentation.
            unsafe { pg_sys::InstrStartNode(self.instrument) }
        }
    }

    #[inline]
    pub fn stop_timer(self, rows: impl FnOnce() -> usize) {
        if !self.instrument.is_null() {
            // SAFETY: the node owns its instrumentation.
            unsafe { pg_sys::InstrStopNode(self.instrument, rows() as f64) }
        }
    }

    /// Adds to the actual rows of a running node.
    pub fn count_returned(self, rows: usize) {
        if !self.instrument.is_null() {
            // SAFETY: the node owns its instrumentation.
            unsafe { pg_sys::InstrUpdateTupleCount(self.instrument, rows as f64) }
        }
    }

    /// Adds to "Rows Removed by Filter".
    #[inline]
    pub fn count_filtered(self, rows: usize) {
        // SAFETY: the node owns its instrumentation, if it has any.
        if let Some(instrument) = unsafe { self.instrument.as_mut() } {
            instrument.nfiltered1 += rows as f64;
        }
    }

    /// # Safety
    /// Neither the node nor its descendants may be used afterwards.
    pub unsafe fn end(self) {
        // SAFETY: the node is initialized, and this is its last use.
        unsafe { pg_sys::ExecEndNode(self.raw()) }
    }
}

handle! {
    /// Invariant: that of [`ExecNode`], for a custom scan.
    CustomNode(pg_sys::CustomScanState)
}

impl CustomNode {
    #[inline]
    pub fn base(self) -> ExecNode {
        self.exec_node()
    }

    #[inline]
    pub fn executor(self) -> Executor {
        self.base().executor()
    }

    #[inline]
    pub fn eval_context(self) -> EvalContext {
        self.base().eval_context()
    }

    #[inline]
    pub fn plan(self) -> Ref<CustomScan> {
        // SAFETY: the plan of a custom scan state is a `CustomScan`.
        unsafe { Ref::of(self.ss.ps.plan.cast()) }
    }

    #[inline]
    pub fn scan_slot(self) -> Slot {
        // SAFETY: PostgreSQL creates the slot before it calls the begin callback.
        unsafe { Slot::of(self.ss.ss_ScanTupleSlot) }
    }

    /// `None` unless the node scans one relation.
    #[inline]
    pub fn relation(&self) -> Option<Rel<'_>> {
        let relation = self.ss.ss_currentRelation;
        // SAFETY: the executor keeps the relation open.
        (!relation.is_null()).then(|| unsafe { Rel::new(relation) })
    }

    /// Initializes the plan's `lefttree` as the outer child.
    pub fn init_outer(self, flags: ExecFlags) -> ExecNode {
        // SAFETY: the child's plan is part of the same statement.
        unsafe {
            let child = self.executor().init_node(Ref::of(self.base().plan().lefttree), flags);
            (*self.raw()).ss.ps.lefttree = child.raw();
            child
        }
    }

    /// Initializes the plan's `custom_plans` as [`Self::children`].
    pub fn init_children(self, flags: ExecFlags) -> Vec<ExecNode> {
        // SAFETY: `custom_plans` holds plans of the same statement.
        unsafe {
            let plans = pointers::<Plan>(self.plan().custom_plans).into_iter();
            let children: Vec<_> = plans.map(|plan| self.executor().init_node(Ref::of(plan), flags)).collect();
            (*self.raw()).custom_ps = list(children.iter().map(|child| child.raw()));
            children
        }
    }

    pub fn children(self) -> Vec<ExecNode> {
        // SAFETY: `custom_ps` holds initialized nodes.
        unsafe { pointers(self.custom_ps).into_iter().map(|child| ExecNode::of(child)).collect() }
    }

    /// The part of a rescan that all scans share: clears the scan slot and the EvalPlanQual state.
    pub fn reset_scan(self) {
        // SAFETY: a custom scan state starts with an initialized `ScanState`.
        unsafe { pg_sys::ExecScanReScan(self.raw().cast()) }
    }
}
