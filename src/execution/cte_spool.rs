//! Materializes a common table expression as batches instead of tuples.
//!
//! ```text
//! WITH r AS (SELECT *, rank() OVER (...) FROM events) SELECT ... FROM r a JOIN r b USING (user_id)
//!
//! VectorJoin
//!   CTE r -> VectorWindow      the producer, read once and on demand into the spool
//!   -> CTE Scan on r a         each scan has its own position in the spool
//!   -> CTE Scan on r b
//! ```
//!
//! The first scan that a vectorized parent reads creates the spool. It also replaces the producer's `ExecProcNode`, so that scans
//! below row-based parents fill PostgreSQL's tuplestore from the spool. If one of those starts first, all scans use the tuplestore.

use super::batch_node::{Batch, VectorNode};
use super::batch_source::Source;
use super::batch_store::BatchStore;
use super::node_map::NodeMap;
use super::slot_rows::SlotRows;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::executor::interception::Interception;
use crate::pg::executor::{ExecNode, Slot, SlotKind};
use crate::pg::node::PlanView;
use crate::pg::pg_sys::{self, CteScanState, Datum, PlanState, TupleTableSlot};
use orochi_kernels::batch::Kind;
use pgrx::pg_guard;
use std::cell::RefCell;
use std::rc::Rc;

thread_local! {
    /// By producer.
    static SPOOLS: NodeMap<Spool> = const { NodeMap::new() };
}

/// Invariant: the producer is initialized, is never rescanned, and is read only through `source`.
struct Spool {
    source: Source,
    interception: Interception,
    is_complete: bool,
    store: BatchStore,
    rows: RowCursor,
    slot: Slot,
}

/// How far the tuplestore has been filled.
#[derive(Default)]
struct RowCursor {
    next_batch: usize,
    remaining: std::ops::Range<usize>,
    columns: SlotRows,
}

/// The producer of a CTE scan, if the scan can read it through a spool.
pub fn producer(node: ExecNode) -> Option<ExecNode> {
    let scan = node.downcast::<CteScanState>()?;
    let producer = scan.producer();
    // Only a change of an external parameter would rescan the producer.
    let can_start = || producer.plan().extParam.is_null() && !scan.has_started() && is_vectorized(producer);
    (NodeMap::get(&SPOOLS, producer.raw()).is_some() || can_start()).then_some(producer)
}

/// Whether a node passes on the output of a vectorized one. Other nodes may return TOAST pointers, or have side effects.
fn is_vectorized(node: ExecNode) -> bool {
    let input = |node: &ExecNode| match node.plan().view() {
        PlanView::Gather(_) | PlanView::GatherMerge(_) => node.outer(),
        PlanView::CteScan(_) => Some(node.downcast::<CteScanState>()?.producer()),
        _ => node.subquery_input(),
    };
    std::iter::successors(Some(node), input).last().and_then(VectorNode::producing).is_some()
}

/// The position of one scan.
pub struct SpoolReader {
    spool: Rc<RefCell<Spool>>,
    next_batch: usize,
}

impl SpoolReader {
    // PRIVATE: [speed] Answers the calls of a CTE's plan from a spool.
    // Without it: The tuplestore takes 7 to 15 times as long as the rest of a query.
    // Check: `CteScanNext`.
    /// `node` must come from [`producer`], and all of its columns must have a kind.
    pub fn open(node: ExecNode, kinds: &[Option<Kind>]) -> Self {
        let create = || {
            let executor = node.executor();
            // SAFETY: the context belongs to the query, and the callback uses its argument only as a key.
            unsafe {
                pg_sys::RegisterExprContextCallback(executor.new_eval_context().raw(), Some(close), node.raw().into())
            };
            let spool = Spool {
                slot: executor.new_slot(node.result_descriptor(), SlotKind::Virtual),
                source: Source::of_child(node, kinds.to_vec()),
                // SAFETY: the node is not running, and `next_row` returns rows of its result type.
                interception: unsafe { Interception::begin(node, next_row) },
                is_complete: false,
                store: BatchStore::new(kinds.iter().flatten().copied()),
                rows: RowCursor::default(),
            };
            NodeMap::insert(&SPOOLS, node, spool)
        };
        Self { spool: NodeMap::get(&SPOOLS, node.raw()).unwrap_or_else(create), next_batch: 0 }
    }

    pub fn next(&mut self) -> Result<Option<Batch>, OrochiError> {
        let batch = self.spool.borrow_mut().batch(self.next_batch)?;
        self.next_batch += usize::from(batch.is_some());
        Ok(batch)
    }
}

impl Spool {
    /// A stored batch, or the one after them. It owns its values, which therefore stay valid while other scans advance the producer.
    fn batch(&mut self, index: usize) -> Result<Option<Batch>, OrochiError> {
        crate::pg::check_for_interrupts();
        match self.store.get(index)? {
            None if !self.is_complete => self.produce().and_then(|()| self.store.get(index)),
            stored => Ok(stored),
        }
    }

    fn produce(&mut self) -> Result<(), OrochiError> {
        let memory = self.source.node.executor().context();
        let store_next = || match self.source.next_coalesced()? {
            // SAFETY: this runs in the query's memory, which outlasts the store.
            Some(batch) => unsafe { self.store.push(&batch) }.map(Some),
            None => Ok(None),
        };
        let stored: Result<_, OrochiError> = memory.run(|| self.interception.bypass(store_next));
        self.is_complete = stored?.is_none();
        Ok(())
    }

    fn next_row(&mut self) -> Result<*mut TupleTableSlot, OrochiError> {
        let row = loop {
            if let Some(row) = self.rows.remaining.next() {
                break row;
            }
            let Some(batch) = self.batch(self.rows.next_batch)? else {
                return Ok(std::ptr::null_mut());
            };
            self.rows = RowCursor {
                next_batch: self.rows.next_batch + 1,
                remaining: 0..batch.len,
                columns: SlotRows::of_batch(batch),
            };
        };
        // SAFETY: the virtual slot has the producer's columns. The CTE Scan copies it before the cursor moves again.
        unsafe { self.rows.columns.store(row, self.slot) };
        Ok(self.slot.raw())
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn next_row(node: *mut PlanState) -> *mut TupleTableSlot {
    let spool = NodeMap::get(&SPOOLS, node).ok_or_else(|| OrochiError::Internal("CTE has no spool".into()));
    spool.and_then(|spool| spool.borrow_mut().next_row()).or_raise()
}

/// Runs when the query ends normally. After an error, its resource owner removes the file.
#[pg_guard]
unsafe extern "C-unwind" fn close(node: Datum) {
    NodeMap::get(&SPOOLS, node.cast_mut_ptr()).into_iter().for_each(|spool| spool.borrow_mut().store.clear());
}
