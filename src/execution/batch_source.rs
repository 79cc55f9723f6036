//! Input of vectorized nodes: batches from vectorized children, or rows from other nodes collected into batches.

use super::batch_node::{Batch, VectorNode};
use super::batch_path::can_project_plan;
use super::coalescing::Coalescer;
use super::cte_spool::SpoolReader;
use super::expression::Gatherer;
use super::{append_input, subquery_scan};
use crate::pg::error::OrochiError;
use crate::pg::executor::{ExecNode, Slot};
use crate::pg::memory::{reserve, stack};
use crate::pg::node::{PlanView, Ref};
use crate::pg::pg_sys::Plan;
use orochi_encoding::{Physical, Selection};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS};
use orochi_kernels::page_faults;
use std::ffi::CStr;
use std::rc::Rc;

/// The names of the nodes that scan a heap, without and with a columnstore index.
pub const HEAP_SCAN: &CStr = c"HeapScan";
pub const COLUMNSTORE_SCAN: &CStr = c"ColumnstoreScan";

/// Bytes of collected rows beyond which a batch is not filled up.
const MAX_BATCH_BYTES: usize = 4 << 20;

/// The only reader of a node. Invariant: `kinds` are those of the node's leading columns.
pub struct Source {
    pub node: ExecNode,
    /// Kinds of its columns.
    pub kinds: Rc<[Option<Kind>]>,
    /// If the node is vectorized, its output can be computed on batches.
    batches: bool,
    /// The node has reported its end. Some of PostgreSQL's nodes would restart if called again.
    ended: bool,
    /// The child of an Append or SubqueryScan that is being read.
    part: Option<Box<Source>>,
    coalescer: Coalescer,
    /// The batch that [`Self::is_at_end`] has read.
    peeked: Option<Batch>,
    /// Replaces `node` if that is the shared producer of a CTE.
    spool: Option<SpoolReader>,
    /// The columns that may stay TOASTed; empty if there are none.
    toasted: Vec<bool>,
}

impl Source {
    /// Nothing of it has been read.
    pub fn new(node: ExecNode, kinds: Vec<Option<Kind>>, batches: bool) -> Self {
        page_faults::raise_trim_threshold();
        Self {
            node,
            kinds: kinds.into(),
            batches,
            ended: false,
            part: None,
            coalescer: Coalescer::default(),
            peeked: None,
            spool: None,
            toasted: Vec::new(),
        }
    }

    /// For the child of an Append or SubqueryScan, whose expressions the planner may not have checked.
    pub fn of_child(node: ExecNode, kinds: Vec<Option<Kind>>) -> Self {
        let batches = VectorNode::producing(node).is_none() || can_project_plan(node.plan());
        Self::new(node, kinds, batches)
    }

    /// For one pass over a materialized CTE.
    pub fn of_cte(producer: ExecNode, kinds: Vec<Option<Kind>>) -> Self {
        Self { spool: Some(SpoolReader::open(producer, &kinds)), ..Self::new(producer, kinds, false) }
    }

    /// Allows columns to hold TOAST pointers and compressed values, and returns those that can. Call before the first batch.
    ///
    /// The result depends only on the plan, so all processes of a parallel query agree on it.
    pub fn allow_toasted(&mut self, is_allowed: impl Fn(usize) -> bool) -> &[bool] {
        let is_possible = reads_rows(self.node.plan());
        let is_varlena = |column: usize| matches!(self.kinds[column], Some(Kind::Bytes(Physical::Varlena { .. })));
        self.toasted =
            (0..self.kinds.len()).map(|column| is_possible && is_varlena(column) && is_allowed(column)).collect();
        if let Some(node) = VectorNode::producing(self.node).filter(|_| self.batches) {
            node.allow_toasted(&self.toasted);
        }
        &self.toasted
    }

    /// Like [`Self::next`], but merges sparse batches. The two must not be mixed within a scan.
    pub fn next_coalesced(&mut self) -> Result<Option<Batch>, OrochiError> {
        let (mut coalescer, kinds) = (std::mem::take(&mut self.coalescer), self.kinds.clone());
        let batch = coalescer.next(&kinds, || self.next());
        self.coalescer = coalescer;
        batch
    }

    /// Whether the node is read in batches, if it produces them.
    pub fn reads_batches(&self) -> bool {
        self.batches
    }

    /// Call when the node is rescanned.
    pub fn restart(&mut self) {
        self.ended = false;
        self.part = None;
        self.peeked = None;
        self.coalescer = Coalescer::default();
    }

    /// Reads ahead by one batch.
    pub fn is_at_end(&mut self) -> Result<bool, OrochiError> {
        self.peeked = self.next()?;
        self.ended |= self.peeked.is_none();
        Ok(self.peeked.is_none())
    }

    /// The next batch that has rows; `None` at the end.
    pub fn next(&mut self) -> Result<Option<Batch>, OrochiError> {
        self.next_of(&|_| true)
    }

    /// The next batch that has rows. Columns that are not `wanted` may be placeholders until [`Self::complete`].
    pub fn next_of(&mut self, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        stack::check_depth();
        if self.ended || self.peeked.is_some() {
            return Ok(self.peeked.take());
        }
        reserve::check()?;
        if let Some(spool) = &mut self.spool {
            return spool.next();
        }
        // The planner cannot know whether a CTE will be spooled.
        if !self.batches && !matches!(self.node.plan().view(), PlanView::CteScan(_)) {
            return self.next_of_rows();
        }
        if let Some(append) = append_input::append(self.node) {
            let batch = append_input::next(append, &mut self.part, &self.kinds, &self.toasted)?;
            self.ended = batch.is_none();
            Ok(batch)
        } else if let Some(scan) = subquery_scan::Passthrough::of(self.node) {
            scan.next(&mut self.part, &self.toasted)
        } else if let Some(node) = VectorNode::producing(self.node) {
            node.next(wanted)
        } else {
            self.next_of_rows()
        }
    }

    /// Computes the deferred columns of the last batch, for some of its rows.
    pub fn complete(
        &mut self,
        batch: &mut Batch,
        rows: &Selection,
        is_present: &dyn Fn(usize) -> bool,
    ) -> Result<(), OrochiError> {
        match VectorNode::producing(self.node).filter(|_| self.batches) {
            Some(node) => node.complete(batch, rows, is_present),
            None => Ok(()),
        }
    }

    /// Collects a batch from a node that returns rows.
    fn next_of_rows(&mut self) -> Result<Option<Batch>, OrochiError> {
        let mut rows = Rows::new(self.kinds.iter().copied());
        for (gatherer, is_allowed) in rows.gatherers.iter_mut().zip(&self.toasted) {
            gatherer.iter_mut().for_each(|gatherer| gatherer.keeps_toasted = *is_allowed);
        }
        while rows.has_capacity() {
            let Some(slot) = self.node.next_row() else {
                self.ended = true;
                break;
            };
            // SAFETY: the gatherers have the kinds of the node's columns.
            unsafe { rows.push(slot)? };
        }
        rows.into_batch()
    }
}

/// Whether a plan has a leaf of PostgreSQL or a scan of a heap. The batches of other custom scans have no TOAST pointers.
pub fn reads_rows(plan: Ref<Plan>) -> bool {
    stack::check_depth();
    let mut children = plan.children().peekable();
    match children.peek() {
        Some(_) => children.any(reads_rows),
        None => match plan.view() {
            PlanView::CustomScan(scan) => [HEAP_SCAN, COLUMNSTORE_SCAN].contains(&scan.name()),
            _ => true,
        },
    }
}

/// Rows on their way into columns.
pub struct Rows {
    pub gatherers: Vec<Option<Gatherer>>,
    pub len: usize,
    pub bytes: usize,
}

impl Rows {
    pub fn new(kinds: impl Iterator<Item = Option<Kind>>) -> Self {
        Self { gatherers: kinds.map(|kind| kind.map(Gatherer::new)).collect(), len: 0, bytes: 0 }
    }

    /// Whether another row may be added.
    pub fn has_capacity(&self) -> bool {
        self.len < MAX_ROWS && self.bytes < MAX_BATCH_BYTES
    }

    /// # Safety
    /// The slot's columns must have the kinds of the gatherers.
    unsafe fn push(&mut self, slot: Slot) -> Result<(), OrochiError> {
        slot.deform(self.gatherers.len());
        self.bytes = 0;
        for (number, gatherer) in self.gatherers.iter_mut().enumerate() {
            let Some(gatherer) = gatherer else { continue };
            // SAFETY: the value is from the gatherer's column.
            unsafe { gatherer.push(slot.value(number))? };
            self.bytes += gatherer.memory();
        }
        self.len += 1;
        Ok(())
    }

    /// `None` if there are no rows. Columns without a gatherer are placeholders.
    pub fn into_batch(self) -> Result<Option<Batch>, OrochiError> {
        if self.len == 0 {
            return Ok(None);
        }
        let (len, columns) = (self.len, self.finish()?);
        let nothing = || Rc::new(Column::null(Kind::Truth));
        let columns = columns.into_iter().map(|column| column.unwrap_or_else(nothing)).collect();
        Ok(Some(Batch { rows: Selection::first(len), len, columns }))
    }

    pub fn finish(self) -> Result<Vec<Option<Rc<Column>>>, OrochiError> {
        let finish = |gatherer: Option<Gatherer>| gatherer.map(|gatherer| gatherer.finish().map(Rc::new)).transpose();
        self.gatherers.into_iter().map(finish).collect()
    }
}
