//! Gives an ordered index scan access to its executor node, and so to the query's quals and LIMIT.
//!
//! The index access method API passes neither. Nodes are registered after `ExecutorStart`, under the address of the ORDER BY
//! keys that they later pass to `amrescan`.

use super::restart::{self, Path, Progress};
use crate::pg::executor::ExecNode;
use crate::pg::memory::ContextOwned;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, ExprContext, ExprState, IndexScanState, NodeTag, PlanState, ScanKey, TupleTableSlot};
use crate::pg::server::process;
use crate::pg::statement;
use crate::pg::{Rel, compat};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::ptr::null_mut;
use std::rc::Rc;

thread_local! {
    static IS_IN_USE: Cell<bool> = const { Cell::new(false) };
    /// Without a destructor, because memory contexts may be reset while the process exits.
    static NODES: RefCell<ManuallyDrop<BTreeMap<ScanKey, ScanNode>>> = const { RefCell::new(ManuallyDrop::new(BTreeMap::new())) };
}

pub(super) fn note_use() {
    IS_IN_USE.set(true);
}

/// Whether this process has opened a vector index.
#[inline]
pub fn is_in_use() -> bool {
    IS_IN_USE.get()
}

/// Removes a node from the registry when its query's memory is freed.
struct Registration(ScanKey);

impl Drop for Registration {
    fn drop(&mut self) {
        NODES.with_borrow_mut(|nodes| nodes.remove(&self.0));
    }
}

/// Registers the ordered index scans of a query.
///
/// # Safety
/// `ExecutorStart` must have completed for `query`.
#[pgrx::pg_guard]
pub unsafe extern "C-unwind" fn register_scans(query: *mut pg_sys::QueryDesc) {
    // SAFETY: a started query has its plan.
    let plan = unsafe { &*(*query).plannedstmt };
    // The LIMIT may be in the leader's or the coordinator's part of the plan. A leader does as its workers do.
    let mut may_be_limited =
        process::is_parallel_worker() || plan.parallelModeNeeded || statement::is_deparsed(plan.stmt_location);
    // SAFETY: the walk passes initialised nodes, whose tags give their types.
    unsafe {
        compat::visit_plan_states((*query).planstate, |node| match (*node).type_ {
            NodeTag::T_LimitState => {
                may_be_limited = true;
                let mut scans = Vec::new();
                register((*node).lefttree, Path::default(), &mut scans);
                restart::protect(node.cast(), scans);
            }
            // A vectorized sort applies the LIMIT itself.
            NodeTag::T_CustomScanState => may_be_limited = true,
            NodeTag::T_IndexScanState => {
                let mut scans = Vec::new();
                register(node, Path::default(), &mut scans);
                scans.iter().for_each(|(scan, _)| scan.is_unlimited.set(!may_be_limited));
            }
            _ => {}
        });
    }
}

/// Registers the scans whose rows are streamed through `node`, and appends them to `scans`.
///
/// # Safety
/// `node` must be null or initialised.
unsafe fn register(node: *mut PlanState, path: Path, scans: &mut Vec<(Rc<Progress>, Path)>) {
    crate::pg::memory::stack::check_depth();
    // SAFETY: the tag gives the node's type, and its arrays of children have the stated lengths.
    unsafe {
        let Some(state) = node.as_ref() else { return };
        let mut path = path.through(state);
        let mut descend = |child| register(child, path, scans);
        let mut each =
            |nodes: *mut *mut PlanState, count: i32| (0..count as usize).for_each(|n| descend(*nodes.add(n)));
        match state.type_ {
            NodeTag::T_IndexScanState => {
                let IndexScanState { iss_OrderByKeys: keys, iss_RelationDesc: index, .. } = *node.cast();
                let is_ours =
                    index.as_ref().is_some_and(|index| super::access_method::is_our_routine(&*index.rd_indam));
                if is_ours && ScanNode::find(keys).is_none() {
                    ContextOwned::bind_to((*state.state).es_query_cxt, Registration(keys));
                    let progress = restart::track(ExecNode::of(node));
                    let scan = ScanNode { state: node.cast(), progress: Rc::as_ptr(&progress) };
                    NODES.with_borrow_mut(|nodes| nodes.insert(keys, scan));
                    path.discards = path.discards || scan.has_volatile_quals();
                    scans.push((progress, path));
                }
            }
            // A rescan of these may replay stored rows. Their scans are registered on their own.
            NodeTag::T_SortState | NodeTag::T_MaterialState | NodeTag::T_SetOpState | NodeTag::T_LimitState => {}
            NodeTag::T_AggState
                if (*node.cast::<pg_sys::AggState>()).aggstrategy != pg_sys::AggStrategy::AGG_SORTED => {}
            NodeTag::T_AppendState => {
                let append = &*node.cast::<pg_sys::AppendState>();
                each(append.appendplans, append.as_nplans);
            }
            NodeTag::T_MergeAppendState => {
                let append = &*node.cast::<pg_sys::MergeAppendState>();
                each(append.mergeplans, append.ms_nplans);
            }
            NodeTag::T_SubqueryScanState => descend((*node.cast::<pg_sys::SubqueryScanState>()).subplan),
            NodeTag::T_CustomScanState => {
                // Not `custom_ps`: a vectorized node may also replay its input.
                descend(state.lefttree);
                scans.extend(restart::tracked(node).map(|progress| (progress, path)));
            }
            _ => descend(state.lefttree),
        }
    }
}

/// Whether evaluating an expression more often than the executor would has no effect.
pub(super) fn is_repeatable(expression: NodeRef) -> bool {
    !expression.is_volatile() && !expression.contains(&mut |node| node.tag() == NodeTag::T_SubPlan)
}

/// An Index Scan node.
///
/// Invariant: it belongs to a running query that outlives this handle and everything created from it.
#[derive(Clone, Copy)]
pub struct ScanNode {
    state: *mut IndexScanState,
    progress: *const Progress,
}

impl ScanNode {
    /// The node that owns these ORDER BY keys.
    ///
    /// # Safety
    /// The result must not be used after that node has ended.
    pub unsafe fn find(orders: ScanKey) -> Option<Self> {
        NODES.with_borrow(|nodes| nodes.get(&orders).copied())
    }

    pub fn scan(&self) -> &pg_sys::ScanState {
        // SAFETY: the query is running, and the executor does not change the node during a call to the index.
        unsafe { &(*self.state).ss }
    }

    pub fn index(&self) -> Rel<'_> {
        // SAFETY: a running node keeps its index open.
        unsafe { Rel::new((*self.state).iss_RelationDesc) }
    }

    pub fn progress(&self) -> &Progress {
        // SAFETY: the registry of `restart::track` keeps it until the query ends.
        unsafe { &*self.progress }
    }

    /// Whether the quals, including their subqueries, call a volatile function.
    pub(super) fn has_volatile_quals(self) -> bool {
        // SAFETY: the subplans of an initialised node are initialised.
        let in_subplans = || unsafe {
            let subplans = compat::pointers::<pg_sys::SubPlanState>(self.scan().ps.subPlan);
            subplans.into_iter().any(|subplan| restart::is_volatile((*subplan).planstate, true))
        };
        self.quals().into_iter().any(|qual| !is_repeatable(qual) && (qual.is_volatile() || in_subplans()))
    }

    /// The leading quals that may be evaluated twice for a row in the node's scan slot.
    pub(super) fn repeatable_quals(self) -> Vec<Expression> {
        if self.has_volatile_quals() {
            return self
                .quals()
                .into_iter()
                .take_while(|qual| is_repeatable(*qual))
                .map(|qual| self.compile(qual))
                .collect();
        }
        let PlanState { qual: state, ps_ExprContext: context, .. } = self.scan().ps;
        Vec::from_iter((!state.is_null()).then_some(Expression { state, context, result_type: pg_sys::BOOLOID }))
    }

    /// The filter conditions, in evaluation order.
    pub fn quals(self) -> Vec<NodeRef> {
        // SAFETY: the plan outlives the query.
        unsafe { NodeRef::members((*self.scan().ps.plan).qual) }
    }

    /// The distance expression.
    pub fn order_by(self) -> Option<NodeRef> {
        // SAFETY: the plan of an `IndexScanState` is an `IndexScan`, and outlives the query.
        unsafe { NodeRef::members((*self.scan().ps.plan.cast::<pg_sys::IndexScan>()).indexorderbyorig) }
            .first()
            .copied()
    }

    /// Compiles part of the quals, if its value cannot change between rescans.
    pub fn constant(self, expression: NodeRef) -> Option<Expression> {
        (!expression.has_columns() && is_repeatable(expression)).then(|| self.compile(expression))
    }

    /// Compiles part of the quals that has no subplans.
    pub(super) fn compile(self, expression: NodeRef) -> Expression {
        let context = self.scan().ps.ps_ExprContext;
        // SAFETY: allocates in the query's memory. Without a parent node, the result accepts any kind of slot.
        let state = unsafe {
            pgrx::PgMemoryContexts::For((*context).ecxt_per_query_memory)
                .switch_to(|_| pg_sys::ExecInitExpr(expression.raw(), null_mut()))
        };
        Expression { state, context, result_type: expression.result_type() }
    }

    /// Adds to "Rows Removed by Filter" in EXPLAIN ANALYZE.
    pub(super) fn count_filtered(self) {
        // SAFETY: null, or the counters of the running node.
        if let Some(counters) = unsafe { self.scan().ps.instrument.as_mut() } {
            counters.nfiltered1 += 1.0;
        }
    }
}

/// A compiled expression of a [`ScanNode`], whose invariant it shares.
pub struct Expression {
    state: *mut ExprState,
    context: *mut ExprContext,
    result_type: pg_sys::Oid,
}

impl Expression {
    /// The value of a floating-point expression from [`ScanNode::constant`].
    pub fn float(&self) -> Option<f64> {
        // SAFETY: the expression refers to no column.
        let bits = unsafe { self.evaluate(null_mut()) }?.value();
        match self.result_type {
            pg_sys::FLOAT8OID => Some(f64::from_bits(bits as u64)),
            pg_sys::FLOAT4OID => Some(f32::from_bits(bits as u32).into()),
            _ => None,
        }
    }

    /// # Safety
    /// `row` must hold the columns that the condition refers to.
    pub(super) unsafe fn holds(&self, row: *mut TupleTableSlot) -> bool {
        // SAFETY: `row` holds every column that the condition reads.
        unsafe { self.evaluate(row) }.is_some_and(|result| result.value() != 0)
    }

    /// # Safety
    /// `row` must hold the columns that the expression refers to.
    unsafe fn evaluate(&self, row: *mut TupleTableSlot) -> Option<pg_sys::Datum> {
        // SAFETY: while the node waits for the index, its per-tuple memory is unused; it sets the scan tuple for every row.
        unsafe {
            if !(*(*self.context).ecxt_per_tuple_memory).isReset {
                pg_sys::MemoryContextReset((*self.context).ecxt_per_tuple_memory);
            }
            (*self.context).ecxt_scantuple = row;
            let mut is_null = false;
            let value = pg_sys::ExecEvalExprSwitchContext(self.state, self.context, &mut is_null);
            (!is_null).then_some(value)
        }
    }
}
