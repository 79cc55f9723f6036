//! Input of vectorized nodes: batches from vectorized children, or rows from other nodes collected into batches.

use super::appended;
use super::batch_node::{Batch, batch_giver};
use super::batch_path::can_project;
use super::coalescing::Coalescer;
use super::cte_spool::SpoolReader;
use super::expression::Gatherer;
use super::subquery_scan;
use crate::pg::compat::{list, pointers};
use crate::pg::error::OrochiError;
use crate::pg::executor::values;
use crate::pg::memory::reserve;
use crate::pg::memory::stack;
use crate::pg::pg_sys::{self, PlanState};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, MAX_ROWS};
use orochi_kernels::page_faults;
use std::rc::Rc;

/// Bytes of collected rows beyond which a batch is not filled up.
const ENOUGH_BYTES: usize = 4 << 20;

/// A node that rows are read from.
pub struct Source {
    pub node: *mut PlanState,
    /// Kinds of its columns.
    pub kinds: Rc<[Option<Kind>]>,
    /// It may be asked for batches, if it is one of ours: what it puts out can be computed so.
    batches: bool,
    /// It has said that there are no more rows. Some nodes of PostgreSQL start over when they are asked again.
    ended: bool,
    /// The child of an Append or SubqueryScan that is being read.
    part: Option<Box<Source>>,
    coalescer: Coalescer,
    /// Replaces `node` if that is the shared producer of a CTE.
    spool: Option<SpoolReader>,
}

impl Source {
    /// Nothing of it has been read.
    pub fn new(node: *mut PlanState, kinds: Vec<Option<Kind>>, batches: bool) -> Self {
        page_faults::raise_trim_threshold();
        Self {
            node,
            kinds: kinds.into(),
            batches,
            ended: false,
            part: None,
            coalescer: Coalescer::default(),
            spool: None,
        }
    }

    /// For the child of an Append or SubqueryScan, whose expressions the planner may not have checked.
    ///
    /// # Safety
    /// `node` must be initialized.
    pub unsafe fn of_child(node: *mut PlanState, kinds: Vec<Option<Kind>>) -> Self {
        // SAFETY: an initialized node has a well-formed plan, which is only read.
        let batches = unsafe {
            let plan = &*(*node).plan;
            let targets = pointers::<pg_sys::TargetEntry>(plan.targetlist).into_iter().map(|entry| (*entry).expr);
            batch_giver(node).is_none() || (can_project(plan.qual) && can_project(list(targets)))
        };
        Self::new(node, kinds, batches)
    }

    /// For one pass over a materialized CTE.
    ///
    /// # Safety
    /// As for [`SpoolReader::open`].
    pub unsafe fn of_cte(producer: *mut PlanState, kinds: Vec<Option<Kind>>) -> Self {
        // SAFETY: the arguments are passed on unchanged, and `next_of` never executes the producer itself.
        Self { spool: Some(unsafe { SpoolReader::open(producer, &kinds) }), ..Self::new(producer, kinds, false) }
    }

    /// Like [`Self::next`], but merges sparse batches. The two must not be mixed within a scan.
    ///
    /// # Safety
    /// As for [`Self::next`].
    pub unsafe fn next_coalesced(&mut self) -> Result<Option<Batch>, OrochiError> {
        let (mut coalescer, kinds) = (std::mem::take(&mut self.coalescer), self.kinds.clone());
        // SAFETY: the node is being executed, and the coalescer copies each batch before it reads the next.
        let batch = coalescer.next(&kinds, || unsafe { self.next() });
        self.coalescer = coalescer;
        batch
    }

    /// Whether the node is asked for batches, if it can give them.
    pub fn asks_for_batches(&self) -> bool {
        self.batches
    }

    /// The node starts over.
    pub fn restart(&mut self) {
        self.ended = false;
        self.part = None;
        self.coalescer = Coalescer::default();
    }

    /// The next batch that has rows; `None` at the end.
    ///
    /// # Safety
    /// The node must have begun, and its rows not be asked for in any other way.
    pub unsafe fn next(&mut self) -> Result<Option<Batch>, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe { self.next_of(&|_| true) }
    }

    /// The next batch that has rows, with no more than the columns that are asked for if that saves something; [`Self::complete`] adds the others.
    ///
    /// # Safety
    /// As for [`Self::next`].
    pub unsafe fn next_of(&mut self, wanted: &dyn Fn(usize) -> bool) -> Result<Option<Batch>, OrochiError> {
        stack::check_depth();
        if self.ended {
            return Ok(None);
        }
        reserve::check()?;
        if let Some(spool) = &mut self.spool {
            return spool.next();
        }
        // SAFETY: the caller's promise.
        unsafe {
            // The planner cannot know whether a CTE will be spooled.
            if !self.batches && (*self.node).type_ != pg_sys::NodeTag::T_CteScanState {
                return self.next_of_rows();
            }
            if let Some(append) = appended::append(self.node) {
                let batch = appended::next(append, &mut self.part, &self.kinds)?;
                self.ended = batch.is_none();
                Ok(batch)
            } else if let Some(scan) = subquery_scan::Passthrough::of(self.node) {
                scan.next(&mut self.part)
            } else if let Some((kind, node)) = batch_giver(self.node) {
                (kind.next)(node, wanted)
            } else {
                self.next_of_rows()
            }
        }
    }

    /// Makes the columns of the batch that came last which [`Self::next_of`] was not asked for, for some of its rows.
    ///
    /// # Safety
    /// As for [`Self::next`].
    pub unsafe fn complete(
        &mut self,
        batch: &mut Batch,
        rows: &Selection,
        made: &dyn Fn(usize) -> bool,
    ) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            match batch_giver(self.node).filter(|_| self.batches) {
                Some((kind, node)) => (kind.complete)(node, batch, rows, made),
                None => Ok(()),
            }
        }
    }

    /// Collects rows that come one by one.
    ///
    /// # Safety
    /// As for [`Self::next`].
    unsafe fn next_of_rows(&mut self) -> Result<Option<Batch>, OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            let mut rows = Rows::new(self.kinds.iter().copied());
            while rows.has_room() {
                let slot = pg_sys::ExecProcNode(self.node);
                if slot.is_null() || u32::from((*slot).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0 {
                    self.ended = true;
                    break;
                }
                rows.push(slot)?;
            }
            if rows.len == 0 {
                return Ok(None);
            }
            let (len, columns) = (rows.len, rows.finish()?);
            let nothing = || Rc::new(Column::null(Kind::Truth));
            let columns = columns.into_iter().map(|column| column.unwrap_or_else(nothing)).collect();
            Ok(Some(Batch { rows: Selection::first(len), len, columns }))
        }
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
    pub fn has_room(&self) -> bool {
        self.len < MAX_ROWS && self.bytes < ENOUGH_BYTES
    }

    /// Adds the row in a slot.
    ///
    /// # Safety
    /// `slot` must not be empty and have at least as many columns.
    unsafe fn push(&mut self, slot: *mut pg_sys::TupleTableSlot) -> Result<(), OrochiError> {
        // SAFETY: the caller's promise.
        unsafe {
            values::fetch_columns(slot, self.gatherers.len());
            self.bytes = 0;
            for (number, gatherer) in self.gatherers.iter_mut().enumerate() {
                let Some(gatherer) = gatherer else { continue };
                let null = *(*slot).tts_isnull.add(number);
                gatherer.push((!null).then_some(*(*slot).tts_values.add(number)))?;
                self.bytes += gatherer.memory();
            }
        }
        self.len += 1;
        Ok(())
    }

    pub fn finish(self) -> Result<Vec<Option<Rc<Column>>>, OrochiError> {
        let finish = |gatherer: Option<Gatherer>| gatherer.map(|gatherer| gatherer.finish().map(Rc::new)).transpose();
        self.gatherers.into_iter().map(finish).collect()
    }
}
