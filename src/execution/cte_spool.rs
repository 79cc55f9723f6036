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

use super::batch_node::{Batch, batch_giver};
use super::batch_source::Source;
use super::batch_store::BatchStore;
use super::expression::Datums;
use super::node_map::NodeMap;
use crate::pg::error::{OrRaise, OrochiError, error_fields};
use crate::pg::pg_sys::{self, CteScanState, Datum, NodeTag, PlanState, TupleTableSlot};
use orochi_kernels::batch::{Column, Kind};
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
    /// The producer's own `ExecProcNode`.
    execute: pg_sys::ExecProcNodeMtd,
    is_complete: bool,
    store: BatchStore,
    rows: RowCursor,
}

/// How far the tuplestore has been filled.
#[derive(Default)]
struct RowCursor {
    slot: *mut TupleTableSlot,
    next_batch: usize,
    remaining: std::ops::Range<usize>,
    columns: Vec<(Datums, Rc<Column>)>,
}

/// The producer of a scan, if the scan can read it through a spool.
///
/// # Safety
/// `scan` must be initialized.
pub unsafe fn producer(scan: *mut CteScanState) -> Option<*mut PlanState> {
    // SAFETY: an initialized scan has an initialized producer, and a leader with a tuplestore.
    unsafe {
        let (producer, leader) = ((*scan).cteplanstate, &*(*scan).leader);
        // Only a change of an external parameter would rescan the producer.
        let can_start = || {
            (*(*producer).plan).extParam.is_null()
                && !leader.eof_cte
                && pg_sys::tuplestore_tuple_count(leader.cte_table) == 0
                && is_vectorized(producer)
        };
        (NodeMap::get(&SPOOLS, producer).is_some() || can_start()).then_some(producer)
    }
}

/// Whether a node passes on the output of a vectorized one. Other nodes may return TOAST pointers, or have side effects.
///
/// # Safety
/// `node` must be initialized.
unsafe fn is_vectorized(mut node: *mut PlanState) -> bool {
    // SAFETY: each cast follows a check of the tag, and these nodes always have the child.
    unsafe {
        loop {
            node = match (*node).type_ {
                NodeTag::T_GatherState | NodeTag::T_GatherMergeState => (*node).lefttree,
                NodeTag::T_SubqueryScanState => (*node.cast::<pg_sys::SubqueryScanState>()).subplan,
                NodeTag::T_CteScanState => (*node.cast::<CteScanState>()).cteplanstate,
                _ => return batch_giver(node).is_some(),
            };
        }
    }
}

/// The position of one scan.
pub struct SpoolReader {
    spool: Rc<RefCell<Spool>>,
    next_batch: usize,
}

impl SpoolReader {
    /// # Safety
    /// `node` must have just been returned by [`producer`], and all of its columns must have the given kinds.
    pub unsafe fn open(node: *mut PlanState, kinds: &[Option<Kind>]) -> Self {
        // SAFETY: nothing has read the node yet, and from now on only the spool does. The slot and the callback belong to its query.
        let create = || unsafe {
            let query = (*node).state;
            pg_sys::RegisterExprContextCallback(pg_sys::CreateExprContext(query), Some(close), node.into());
            let caller = pg_sys::MemoryContextSwitchTo((*query).es_query_cxt);
            let slot =
                pg_sys::ExecInitExtraTupleSlot(query, (*node).ps_ResultTupleDesc, &raw const pg_sys::TTSOpsVirtual);
            pg_sys::MemoryContextSwitchTo(caller);
            let spool = Spool {
                source: Source::of_child(node, kinds.to_vec()),
                execute: (*node).ExecProcNode.replace(next_row),
                is_complete: false,
                store: BatchStore::new(kinds.iter().flatten().copied()),
                rows: RowCursor { slot, ..RowCursor::default() },
            };
            NodeMap::insert(&SPOOLS, node, spool)
        };
        Self { spool: NodeMap::get(&SPOOLS, node).unwrap_or_else(create), next_batch: 0 }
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
        let node = self.source.node;
        // SAFETY: the type's invariant is what `Source` requires, and the query's memory outlasts the store.
        unsafe {
            let caller = pg_sys::MemoryContextSwitchTo((*(*node).state).es_query_cxt);
            (*node).ExecProcNode = self.execute;
            let stored =
                self.source.next_coalesced().and_then(|batch| batch.map(|batch| self.store.push(&batch)).transpose());
            self.execute = (*node).ExecProcNode.replace(next_row);
            pg_sys::MemoryContextSwitchTo(caller);
            self.is_complete = stored?.is_none();
        }
        Ok(())
    }

    fn next_row(&mut self) -> Result<*mut TupleTableSlot, OrochiError> {
        let row = loop {
            if let Some(row) = self.rows.remaining.next() {
                break row;
            }
            let Some(Batch { rows, len, columns }) = self.batch(self.rows.next_batch)? else {
                return Ok(std::ptr::null_mut());
            };
            self.rows.columns = columns.into_iter().map(|column| (Datums::new(&column, &rows, len), column)).collect();
            (self.rows.remaining, self.rows.next_batch) = (0..len, self.rows.next_batch + 1);
        };
        // SAFETY: the virtual slot has the producer's columns. The CTE Scan copies it before the cursor moves again.
        unsafe {
            let slot = pg_sys::ExecClearTuple(self.rows.slot);
            for (number, (values, column)) in self.rows.columns.iter().enumerate() {
                *(*slot).tts_values.add(number) = values.get(row);
                *(*slot).tts_isnull.add(number) = column.is_null(row);
            }
            Ok(pg_sys::ExecStoreVirtualTuple(slot))
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn next_row(node: *mut PlanState) -> *mut TupleTableSlot {
    let spool = NodeMap::get(&SPOOLS, node).ok_or_else(|| OrochiError::Internal("CTE has no spool".into()));
    error_fields::keep(|| spool.and_then(|spool| spool.borrow_mut().next_row()).or_raise())
}

/// Runs when the query ends normally. After an error, its resource owner removes the file.
#[pg_guard]
unsafe extern "C-unwind" fn close(node: Datum) {
    NodeMap::get(&SPOOLS, node.cast_mut_ptr()).into_iter().for_each(|spool| spool.borrow_mut().store.clear());
}
