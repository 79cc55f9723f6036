//! The state of a running query (`EState`), and the flags with which it starts.

use super::handle::handle;
use super::{CompiledExpr, Descriptor, EvalContext, ExecNode, Slot, SlotKind};
use crate::memory::Context;
use crate::node::{NodeList, NodeRef, Ref};
use crate::pg_sys::{self, Plan, PlannedStmt, QueryDesc, ScanDirection};
use crate::transaction::snapshot::Snap;
use crate::{LockMode, Rel};
use std::ffi::c_int;

/// A set of `EXEC_FLAG_*` bits.
#[derive(Clone, Copy)]
pub struct ExecFlags(pub c_int);

impl ExecFlags {
    pub fn is_explain_only(self) -> bool {
        self.has(pg_sys::EXEC_FLAG_EXPLAIN_ONLY)
    }

    pub fn skips_triggers(self) -> bool {
        self.has(pg_sys::EXEC_FLAG_SKIP_TRIGGERS)
    }

    pub fn needs_rewind(self) -> bool {
        self.has(pg_sys::EXEC_FLAG_REWIND)
    }

    pub fn needs_backward(self) -> bool {
        self.has(pg_sys::EXEC_FLAG_BACKWARD)
    }

    pub fn needs_mark(self) -> bool {
        self.has(pg_sys::EXEC_FLAG_MARK)
    }

    pub fn without_rewind(self) -> Self {
        Self(self.0 & !(pg_sys::EXEC_FLAG_REWIND as c_int))
    }

    /// Without backward scans and mark/restore.
    pub fn forward_only(self) -> Self {
        Self(self.0 & !((pg_sys::EXEC_FLAG_BACKWARD | pg_sys::EXEC_FLAG_MARK) as c_int))
    }

    fn has(self, flag: u32) -> bool {
        self.0 & flag as c_int != 0
    }
}

handle! {
    /// Invariant: an executor state that is not freed while the handle, or anything created through it, is in use.
    Executor(pg_sys::EState)
}

impl Executor {
    /// Lives as long as the query.
    #[inline]
    pub fn context(self) -> Context {
        // SAFETY: the state itself is allocated in this context.
        unsafe { Context::of(self.es_query_cxt) }
    }

    #[inline]
    pub fn snapshot(self) -> Snap {
        // SAFETY: the executor keeps its snapshot registered.
        unsafe { Snap::new(self.es_snapshot) }
    }

    /// Visits the tables that a started query has opened, and tells whether it may write to them. A table may occur several times.
    ///
    /// Of a partitioned table's partitions, the executor opens only those that pruning has left, and those that it routes rows to.
    pub fn for_each_open_table(self, mut visit: impl FnMut(Rel, bool)) {
        let range_table = self.statement().into_iter().flat_map(|plan| plan.entries());
        for (entry, index) in range_table.zip(0..self.es_range_table_size as usize) {
            // SAFETY: `es_relations` has an element for each range table entry, which is null or open until ExecutorEnd.
            unsafe {
                let table = *self.es_relations.add(index);
                if !table.is_null() {
                    visit(Rel::new(table), entry.rellockmode == LockMode::RowExclusive.raw());
                }
            }
        }
        // SAFETY: the list is null or has `ResultRelInfo`s, whose tables stay open until ExecutorEnd.
        unsafe {
            for target in NodeList::new(self.es_tuple_routing_result_relations).iter() {
                visit(Rel::new((*target.raw::<pg_sys::ResultRelInfo>()).ri_RelationDesc), true);
            }
        }
    }

    /// The nodes of a started query's data-modifying CTEs.
    pub fn modifying_ctes(self) -> impl Iterator<Item = Ref<pg_sys::ModifyTableState>> {
        // SAFETY: the list is null or has initialized `ModifyTableState`s, which live as long as the query.
        unsafe { NodeList::new(self.es_auxmodifytables).iter().map(|node| Ref::of(node.raw())) }
    }

    /// `None` outside a planned statement, as in COPY.
    pub fn statement(self) -> Option<Ref<PlannedStmt>> {
        // SAFETY: a plan outlives its execution.
        unsafe { Ref::new(self.es_plannedstmt) }
    }

    pub fn flags(self) -> ExecFlags {
        ExecFlags(self.es_top_eflags)
    }

    /// Whether this is the state of an EvalPlanQual recheck.
    #[inline]
    pub fn is_rechecking(self) -> bool {
        !self.es_epq_active.is_null()
    }

    /// False only while a cursor moves backward.
    #[inline]
    pub fn is_forward(self) -> bool {
        self.es_direction != ScanDirection::BackwardScanDirection
    }

    // PRIVATE: [executor] Sets the scan direction of a running executor.
    // Check: `ExecSort`, which does the same for its input.
    pub fn set_forward(self, is_forward: bool) {
        let direction =
            if is_forward { ScanDirection::ForwardScanDirection } else { ScanDirection::BackwardScanDirection };
        // SAFETY: writes a plain field of a live state.
        unsafe { (*self.raw()).es_direction = direction };
    }

    /// Adds to the row count of the command tag.
    pub fn add_processed(self, rows: u64) {
        // SAFETY: writes a counter of a live state.
        unsafe { (*self.raw()).es_processed += rows };
    }

    // PRIVATE: [executor] Replaces the command ID with which a started executor writes.
    // Check: The readers of `es_output_cid`, which `standard_ExecutorStart` sets.
    /// Sets the command id with which rows are written.
    pub fn set_command_id(self, command_id: pg_sys::CommandId) {
        // SAFETY: writes a plain field of a live state.
        unsafe { (*self.raw()).es_output_cid = command_id };
    }

    /// # Safety
    /// The plan must be part of this executor's statement.
    pub unsafe fn init_node(self, plan: Ref<Plan>, flags: ExecFlags) -> ExecNode {
        // SAFETY: the plan's range table indexes and parameters are those of this executor.
        unsafe { ExecNode::of(pg_sys::ExecInitNode(plan.raw(), self.raw(), flags.0)) }
    }

    /// A slot that is released with the query.
    pub fn new_slot(self, descriptor: Descriptor, kind: SlotKind) -> Slot {
        // SAFETY: the slot and its list cell are allocated in the query's context.
        self.context()
            .run(|| unsafe { Slot::of(pg_sys::ExecInitExtraTupleSlot(self.raw(), descriptor.raw(), kind.ops())) })
    }

    /// The same, of the kind that the table's access method fills.
    pub fn new_table_slot(self, table: Rel) -> Slot {
        // SAFETY: the table is open. The slot and its list cell are allocated in the query's context.
        self.context()
            .run(|| unsafe { Slot::of(pg_sys::table_slot_create(table.raw(), &raw mut (*self.raw()).es_tupleTable)) })
    }

    pub fn new_eval_context(self) -> EvalContext {
        // SAFETY: the state owns the new context.
        unsafe { EvalContext::of(pg_sys::CreateExprContext(self.raw())) }
    }

    /// The context that is reset for each output row.
    pub fn per_tuple_context(self) -> EvalContext {
        // SAFETY: the state owns the context, which is created on first use.
        unsafe { EvalContext::of(pg_sys::MakePerTupleExprContext(self.raw())) }
    }

    /// Plans and compiles a standalone expression in the query's context.
    pub fn prepare(self, expression: NodeRef) -> CompiledExpr {
        // SAFETY: the node is well-formed; one that is no expression raises an error.
        unsafe { CompiledExpr::of(pg_sys::ExecPrepareExpr(expression.raw(), self.raw())) }
    }
}

impl Ref<QueryDesc> {
    /// `None` before `ExecutorStart` and after `ExecutorEnd`.
    pub fn executor(self) -> Option<Executor> {
        // SAFETY: the field is set only while the state exists.
        unsafe { Executor::new(self.estate) }
    }

    /// `None` before `ExecutorStart` and after `ExecutorEnd`.
    pub fn root_node(self) -> Option<ExecNode> {
        // SAFETY: the field is set only while the plan is initialized.
        unsafe { ExecNode::new(self.planstate) }
    }
}
