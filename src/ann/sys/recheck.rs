//! Fetches a candidate of an ordered index scan from the table, applies the scan's quals and computes its exact distance.
//! Also finds the rows that have no index entry.

use super::scan_node::{Expression, ScanNode};
use crate::pg::access::tid::Tid;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{self, Datum, ExprContext, ExprState, IndexScanDesc, TupleTableSlot};
use crate::pg::types::varlena;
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
    /// The predicate, compiled on first use; null if the index is not partial.
    predicate: Option<*mut ExprState>,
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
                predicate: None,
                context: pg_sys::CreateStandaloneExprContext(),
                expression: expressions.first().map_or(null_mut(), |key| pg_sys::ExecInitExpr(key.raw(), null_mut())),
            }
        }
    }

    /// Runs `work` in a memory context that the next call resets.
    fn in_row_memory<R>(&self, work: impl FnOnce() -> R) -> R {
        // SAFETY: the context is private, and lives until `end`.
        unsafe {
            let memory = (*self.context).ecxt_per_tuple_memory;
            pg_sys::MemoryContextReset(memory);
            PgMemoryContexts::For(memory).switch_to(|_| work())
        }
    }

    /// Passes the detoasted payload of the ORDER BY argument to `work`; `None` if it is NULL.
    pub fn with_query<R>(&mut self, work: impl FnOnce(Option<&[u8]>) -> R) -> R {
        // SAFETY: the argument has the indexed type, a varlena, and the executor retains it until the next rescan.
        let query = || unsafe {
            let order = &*(*self.scan).orderByData;
            (order.sk_flags & pg_sys::SK_ISNULL as i32 == 0).then(|| varlena::bytes(order.sk_argument))
        };
        self.in_row_memory(|| work(query()))
    }

    /// The result of the ORDER BY operator, with NaN for NULL; `None` if the row is invisible or fails a qual.
    pub fn distance(&mut self, mut tid: Tid) -> Option<f64> {
        // SAFETY: the scan's fetch state is idle during `amgettuple`, and an MVCC snapshot sees at most one version of a
        // row. The slot is read only after a successful fetch. Every distance operator returns float8.
        unsafe {
            let (scan, slot) = (&*self.scan, self.slot);
            if !pg_sys::table_index_fetch_tuple(
                scan.xs_heapfetch,
                tid.as_ptr(),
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
            Some(self.with_key(slot, |key| {
                let order = &mut *scan.orderByData;
                let Some(key) = key.filter(|_| order.sk_flags & pg_sys::SK_ISNULL as i32 == 0) else { return f64::NAN };
                let distance =
                    pg_sys::FunctionCall2Coll(&mut order.sk_func, order.sk_collation, key, order.sk_argument);
                f64::from_bits(distance.value() as u64)
            }))
        }
    }

    /// Passes a row's index key to `work`, which runs in the per-row memory context.
    ///
    /// # Safety
    /// `slot` must hold a row of the table that satisfies the index predicate.
    #[inline]
    unsafe fn with_key<R>(&self, slot: *mut TupleTableSlot, work: impl FnOnce(Option<Datum>) -> R) -> R {
        // SAFETY: the open index has one key: a column of the table, or else the expression that `new` has compiled.
        unsafe {
            let mut is_null = false;
            let column = (*(*(*self.scan).indexRelation).rd_index).indkey.values.as_slice(1)[0];
            let stored = (column != 0).then(|| pg_sys::slot_getattr(slot, column.into(), &mut is_null));
            (*self.context).ecxt_scantuple = slot;
            self.in_row_memory(|| {
                let key = stored.unwrap_or_else(|| pg_sys::ExecEvalExpr(self.expression, self.context, &mut is_null));
                work((!is_null).then_some(key))
            })
        }
    }

    /// Scans the table for the rows that pass the quals and whose key `is_omitted`, followed by those whose key is NULL.
    /// `has_entry` can rule out a row before its columns are read.
    pub fn unindexed_rows(
        &mut self,
        has_entry: impl Fn(Tid) -> bool,
        is_omitted: Option<impl Fn(&[u8]) -> bool>,
    ) -> Vec<Tid> {
        let (mut omitted, mut nulls) = (Vec::new(), Vec::new());
        // SAFETY: the index scan holds the table and the snapshot. The slot is of the table's kind, and is read only while it
        // holds a row. Every indexable type is a varlena. After an error, the resource owner ends the table scan.
        unsafe {
            let pg_sys::IndexScanDescData { heapRelation: table, indexRelation: index, xs_snapshot: snapshot, .. } =
                *self.scan;
            // The planner has removed the quals that the predicate implies.
            let predicate = *self.predicate.get_or_insert_with(|| {
                PgMemoryContexts::For((*self.context).ecxt_per_query_memory)
                    .switch_to(|_| pg_sys::ExecInitQual(pg_sys::RelationGetIndexPredicate(index), null_mut()))
            });
            let slot = pg_sys::table_slot_create(table, null_mut());
            let scan = pg_sys::table_beginscan(table, snapshot, 0, null_mut());
            while pg_sys::table_scan_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
                check_for_interrupts();
                (*self.context).ecxt_scantuple = slot;
                if has_entry((*slot).tts_tid.into())
                    || !(predicate.is_null() || self.in_row_memory(|| pg_sys::ExecQual(predicate, self.context)))
                    || (is_omitted.is_none() && self.with_key(slot, |key| key.is_some()))
                    || !self.quals.iter().all(|qual| qual.holds(slot))
                {
                    continue;
                }
                self.with_key(slot, |key| match (key, &is_omitted) {
                    (None, _) => nulls.push(root_tid(table, slot)),
                    (Some(key), Some(is_omitted)) if is_omitted(varlena::bytes(key)) => {
                        omitted.push(root_tid(table, slot))
                    }
                    _ => {}
                });
            }
            pg_sys::ExecDropSingleTupleTableSlot(slot);
            pg_sys::table_endscan(scan);
        }
        omitted.append(&mut nulls);
        omitted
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

/// The TID by which an index would refer to a row. For a heap-only tuple, that is the start of its HOT chain.
///
/// # Safety
/// `slot` must hold the current row of a sequential scan of `table`.
unsafe fn root_tid(table: pg_sys::Relation, slot: *mut TupleTableSlot) -> Tid {
    // SAFETY: a heap's slot points to a tuple and pins its buffer. `roots` has an element for each line pointer that fits a page.
    unsafe {
        let mut tid = (*slot).tts_tid;
        if (*table).rd_tableam != pg_sys::GetHeapamTableAmRoutine() {
            return tid.into();
        }
        let row = &*slot.cast::<pg_sys::BufferHeapTupleTableSlot>();
        if u32::from((*(*row.base.tuple).t_data).t_infomask2) & pg_sys::HEAP_ONLY_TUPLE != 0 {
            let mut roots = [0; pg_sys::BLCKSZ as usize / size_of::<pg_sys::ItemIdData>()];
            pg_sys::LockBuffer(row.buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
            pg_sys::heap_get_root_tuples(pg_sys::BufferGetPage(row.buffer), roots.as_mut_ptr());
            pg_sys::LockBuffer(row.buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
            tid.ip_posid = roots[usize::from(tid.ip_posid) - 1];
        }
        tid.into()
    }
}
