//! Executor state of VectorJoin.

use super::key_filters::KeyFilters;
use super::pairs::Pairs;
use super::plan::Shape;
use super::probe::Probing;
use super::ranges::Range;
use super::semi_keys::KeyColumns;
use super::spill::Spill;
use crate::execution::batch_node::Batch;
use crate::execution::batch_source::Source;
use crate::execution::expression::{Input, Program, Root};
use crate::execution::memory::Reservation;
use crate::execution::shared_state::SharedState;
use crate::pg::error::OrochiError;
use crate::pg::node::Relids;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{Equality, Key, OutOfMemory};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, Values};
use orochi_kernels::join::{Marks, RangeIndex, Skips, Stored, Table};
use std::rc::Rc;

/// One input, with its key expressions.
pub struct Side {
    pub program: Program,
    pub keys: Vec<Root>,
    /// As in [`Shape`].
    pub null_safe: usize,
    /// Compute the hashes that replace the last keys.
    pub hashers: Vec<Key>,
    /// Its first column among those of the join.
    pub first: usize,
    pub source: Source,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The build side has to be read.
    Build,
    /// The probe side is being read.
    Probe,
    /// Build rows are being emitted, from this one on.
    Rest(u32),
    /// All rows have been emitted.
    Done,
}

pub struct State {
    pub shape: Shape,
    /// Kinds of all columns.
    pub kinds: Rc<[Option<Kind>]>,
    pub key_types: Vec<(Kind, Equality)>,
    /// Parameters that the keys of the build side depend on.
    pub key_params: Relids,
    /// They can raise an error, which PostgreSQL avoids if the probe side is empty.
    pub has_fallible_keys: bool,
    /// The runtime filters for the probe side's scans.
    pub key_filters: KeyFilters,
    pub key_columns: KeyColumns,
    pub build: Side,
    pub probe: Side,
    /// Expressions over pairs.
    pub program: Program,
    /// The join quals other than the keys.
    pub residual: Vec<Root>,
    /// They may be evaluated beyond a probe row's first match.
    pub may_look_ahead: bool,
    /// The filter on the join's output.
    pub filters: Vec<Root>,
    pub output: Vec<Root>,
    /// The columns that the filter and the target list use.
    pub wanted: Vec<usize>,
    pub has_planned_detoasting: bool,
    pub phase: Phase,
    pub table: Table,
    pub ranges: Vec<Range>,
    /// Built when the first probe row finds its key.
    pub range_index: Option<RangeIndex>,
    pub reservation: Reservation,
    /// Pairs that did not fit into the previous output batch.
    pub overflow: Option<Joined>,
    /// The rows of the table.
    pub columns: Rc<Vec<Stored>>,
    /// Their match flags.
    pub marks: Marks,
    /// Leads a semi or anti join past the rows that are flagged.
    pub skips: Skips,
    /// The probe rows that have been read since the flags were cleared.
    pub probed_rows: usize,
    /// The current probe batch.
    pub probing: Option<Probing>,
    /// The batch that is being returned row by row.
    pub rows: Option<super::output::Rows>,
    pub spill: Spill,
    /// The plan is parallel-aware, so all processes build one table.
    pub is_shared: bool,
    /// These others.
    pub shared: Option<SharedState>,
    /// The bytes that this process has added to the shared total.
    pub reported_bytes: usize,
    /// Rows removed by [`Self::filters`], for EXPLAIN.
    pub removed: usize,
    /// Pairs whose keys have matched in a semi or anti join, for EXPLAIN.
    pub visited_pairs: usize,
    /// Most bytes that the build side had.
    pub peak: usize,
    /// Most rows that the table had.
    pub table_rows: usize,
}

/// Rows of a join: pairs, and which of them count.
pub struct Joined {
    pub pairs: Pairs,
    pub rows: Selection,
}

impl State {
    /// An empty table.
    pub fn clear_build(&mut self) {
        self.key_filters.clear();
        self.table = Table::new(&self.key_types);
        self.table.null_safe = self.shape.null_safe;
        self.range_index = None;
        let kinds = self.build.source.kinds.iter().map(|kind| Stored::new(kind.unwrap_or(Kind::Truth)));
        self.columns = Rc::new(kinds.collect());
        self.clear_marks();
    }

    /// No row of the table has matched.
    pub fn clear_marks(&mut self) {
        self.marks = Marks::none(if self.shape.join_kind.marks() { self.table.len() } else { 0 });
        self.skips = Skips::default();
        self.probed_rows = 0;
    }

    /// Whether it is a semi or anti join that returns build rows.
    pub fn only_marks(&self) -> bool {
        self.shape.join_kind.marks() && !self.shape.join_kind.emits_pairs()
    }

    /// Whether such a join can match some rows of a key and not others.
    pub fn needs_skips(&self) -> bool {
        self.only_marks() && !(self.residual.is_empty() && self.ranges.is_empty())
    }

    /// The columns of the table, to be changed.
    pub fn columns_mut(&mut self) -> Result<&mut Vec<Stored>, OrochiError> {
        let in_use = || OrochiError::Internal("VectorJoin build side is still in use".into());
        Rc::get_mut(&mut self.columns).ok_or_else(in_use)
    }

    /// Call after the last row has been added.
    pub fn seal_columns(&mut self) -> Result<(), OrochiError> {
        self.columns_mut()?.iter_mut().try_for_each(Stored::seal).map_err(out_of_memory)
    }

    /// Records the size of the build side for EXPLAIN, and returns its bytes.
    pub fn record_size(&mut self) -> usize {
        let used = self.build_memory();
        self.peak = self.peak.max(used);
        self.table_rows = self.table_rows.max(self.table.len());
        used
    }

    /// Resets the probe side, and the build side if it must be read again.
    pub fn restart(&mut self, build_again: bool) {
        self.probing = None;
        self.rows = None;
        self.overflow = None;
        self.reported_bytes = 0;
        self.program.restart();
        self.ranges.iter_mut().for_each(Range::restart);
        self.probe.program.restart();
        self.build.program.restart();
        // Files hold parts of both sides.
        let again = build_again || self.phase == Phase::Build || self.spill.is_in_use();
        self.spill.clear();
        if again {
            self.clear_build();
            self.phase = Phase::Build;
        } else {
            self.clear_marks();
            self.phase = self.first_phase();
        }
    }

    /// The phase that follows the build.
    pub fn first_phase(&self) -> Phase {
        match self.table.len() == 0 && !self.shape.join_kind.emits_unmatched_probe() {
            true => Phase::Done,
            false => Phase::Probe,
        }
    }
}

impl Side {
    /// Evaluates the keys of a batch. A row's later keys are skipped once one is NULL.
    pub fn keys(&mut self, batch: &Batch) -> Result<Vec<Rc<Column>>, OrochiError> {
        let mut input = SideInput { batch, first: self.first };
        let mut rows = batch.rows;
        let mut found = Vec::with_capacity(self.keys.len());
        for key in &self.keys {
            let column = self.program.evaluate(*key, &rows, &mut input)?;
            if found.len() >= self.null_safe {
                rows = rows.and_not(&column.null_rows());
            }
            found.push(column);
        }
        for (column, hasher) in found.iter_mut().rev().zip(self.hashers.iter_mut().rev()) {
            let mut hashes = [0; MAX_ROWS];
            hasher.add_hashes(column, &rows, &mut hashes);
            let values = Values::Words(hashes[..batch.len].iter().map(|hash| *hash as i64).collect());
            *column = Rc::new(Column { values, nulls: column.null_rows(), same: false });
        }
        self.program.release_batch();
        Ok(found)
    }
}

pub fn out_of_memory(_: OutOfMemory) -> OrochiError {
    OrochiError::OutOfMemory { detail: "Failed while allocating the build side of VectorJoin.".into() }
}

/// The columns of a side.
pub struct SideInput<'a> {
    pub batch: &'a Batch,
    pub first: usize,
}

impl Input for SideInput<'_> {
    fn len(&self) -> usize {
        self.batch.len
    }

    fn column(&mut self, number: usize) -> Result<Rc<Column>, OrochiError> {
        let missing = || OrochiError::Internal(format!("VectorJoin input has no column {number}"));
        let column = number.checked_sub(self.first).and_then(|number| self.batch.columns.get(number));
        column.cloned().ok_or_else(missing)
    }
}
