//! Fetches a candidate of an ordered index scan from the table, applies the scan's quals and computes its exact distance.

use super::scan_node::{Expression, ScanNode};
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, ExprContext, ExprState, IndexScanDesc, ItemPointerData, TupleTableSlot};
use pgrx::PgMemoryContexts;
use std::ptr::null_mut;

/// Invariant: the scan is open, has an ORDER BY key, and its memory context holds everything pointed to.
pub struct Recheck {
    scan: IndexScanDesc,
    node: Option<ScanNode>,
    /// Only a prefix of the node's quals, so that none runs ahead of a row-level security policy.
    quals: Vec<Expression>,
    /// The node's scan slot, which it overwrites after each `amgettuple`; a private one if there is no node.
    slot: *mut TupleTableSlot,
    context: *mut ExprContext,
    /// The indexed expression; null if the key is a plain column.
    expression: *mut ExprState,
}

impl Recheck {
    /// # Safety
    /// `scan` must come from `index_beginscan` in the current memory context, belong to `node`, and outlive the result.
    pub unsafe fn new(scan: IndexScanDesc, node: Option<ScanNode>) -> Self {
        // SAFETY: such a scan has an open table and index. The index expressions are a copy that is ready for execution.
        unsafe {
            if (*scan).numberOfOrderBys != 1 {
                let what = "a vector index scan requires ORDER BY on exactly one distance".into();
                OrochiError::Unsupported { what, hint: None }.raise();
            }
            let expressions = NodeRef::members(pg_sys::RelationGetIndexExpressions((*scan).indexRelation));
            Self {
                scan,
                node,
                quals: node.map(ScanNode::repeatable_quals).unwrap_or_default(),
                slot: match node {
                    Some(node) => node.scan().ss_ScanTupleSlot,
                    None => pg_sys::table_slot_create((*scan).heapRelation, null_mut()),
                },
                context: pg_sys::CreateStandaloneExprContext(),
                expression: expressions.first().map_or(null_mut(), |key| pg_sys::ExecInitExpr(key.raw(), null_mut())),
            }
        }
    }

    /// Runs `work` in a memory context that the next call resets.
    pub fn in_row_memory<R>(&self, work: impl FnOnce() -> R) -> R {
        // SAFETY: the context is private, and lives until `end`.
        unsafe {
            let memory = (*self.context).ecxt_per_tuple_memory;
            pg_sys::MemoryContextReset(memory);
            PgMemoryContexts::For(memory).switch_to(|_| work())
        }
    }

    /// The result of the ORDER BY operator, with NaN for NULL; `None` if the row is invisible or fails a qual.
    pub fn distance(&mut self, mut tid: ItemPointerData) -> Option<f64> {
        // SAFETY: the scan's fetch state is idle during `amgettuple`, and an MVCC snapshot sees at most one version of a
        // row. The slot is read only after a successful fetch. Every distance operator returns float8.
        unsafe {
            let (scan, slot) = (&*self.scan, self.slot);
            if !pg_sys::table_index_fetch_tuple(
                scan.xs_heapfetch,
                &mut tid,
                scan.xs_snapshot,
                slot,
                &mut false,
                null_mut(),
            ) {
                return None;
            }
            if !self.quals.iter().all(|qual| qual.holds(slot)) {
                self.node?.count_filtered();
                return None;
            }
            let mut is_null = false;
            let column = (*(*scan.indexRelation).rd_index).indkey.values.as_slice(1)[0];
            let stored = (column != 0).then(|| pg_sys::slot_getattr(slot, column.into(), &mut is_null));
            (*self.context).ecxt_scantuple = slot;
            Some(self.in_row_memory(|| {
                let key = stored.unwrap_or_else(|| pg_sys::ExecEvalExpr(self.expression, self.context, &mut is_null));
                let order = &mut *scan.orderByData;
                if is_null || order.sk_flags & pg_sys::SK_ISNULL as i32 != 0 {
                    return f64::NAN;
                }
                let distance =
                    pg_sys::FunctionCall2Coll(&mut order.sk_func, order.sk_collation, key, order.sk_argument);
                f64::from_bits(distance.value() as u64)
            }))
        }
    }

    /// Releases the slot's buffer pin. After an error the resource owner does that.
    pub fn end(self) {
        // SAFETY: `new` created both, and `self` is consumed.
        unsafe {
            if self.node.is_none() {
                pg_sys::ExecDropSingleTupleTableSlot(self.slot);
            }
            pg_sys::FreeExprContext(self.context, true);
        }
    }
}
