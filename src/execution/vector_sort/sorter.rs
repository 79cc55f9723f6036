//! External merge sort.
//!
//! The merge compares only the last rows of blocks. It loads all rows up to such a bound from every run, and sorts them
//! in memory, which is faster than a heap operation per row.

use super::storage::{BlockStore, Budget, Extent, MIN_MEMORY, dense, out_of_memory};
use crate::execution::batch_node::Batch;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, MAX_ROWS};
use orochi_kernels::order::{OrderKey, Permutation, Table};
use std::collections::VecDeque;
use std::rc::Rc;

/// Runs that are merged at once.
const FAN_IN: usize = 64;
/// A merge step sorts at most about this much, to stay within the CPU's caches.
const MERGE_BYTES: usize = 4 << 20;

type Run = VecDeque<Extent>;

pub struct Sorter {
    kinds: Vec<Kind>,
    keys: Vec<OrderKey>,
    table: Table,
    order: Permutation,
    /// Rows of the table that have been returned.
    position: usize,
    store: BlockStore,
    runs: Vec<Run>,
    /// The memory that the largest run took.
    run_bytes: usize,
    /// For each run that is being merged: the unread rows of its current block, and its other blocks.
    inputs: Vec<(Batch, Run)>,
}

fn last_row(batch: &Batch) -> (&[Rc<Column>], usize) {
    (&batch.columns, batch.len - 1)
}

impl Sorter {
    pub fn new(kinds: &[Kind], keys: &[OrderKey]) -> Self {
        Self {
            kinds: kinds.to_vec(),
            keys: keys.to_vec(),
            table: Table::new(kinds, keys),
            order: Permutation::default(),
            position: 0,
            store: BlockStore::default(),
            runs: Vec::new(),
            run_bytes: 0,
            inputs: Vec::new(),
        }
    }

    fn memory(&self) -> usize {
        self.table.memory()
    }

    /// Removes all rows, and keeps the buffers.
    pub fn clear(&mut self) {
        self.table.clear();
        self.store.clear();
        self.runs.clear();
        self.inputs.clear();
        self.position = self.order.len();
    }

    /// `held` is the node's other memory. If that leaves little, runs still get an eighth of it.
    pub fn add(&mut self, batch: &Batch, held: usize, budget: &mut Budget) -> Result<(), OrochiError> {
        self.table.add(&batch.columns, &batch.rows).map_err(out_of_memory)?;
        let own = self.memory();
        if self.table.is_full() || !budget.allows(held + own) && own > MIN_MEMORY.max(held / 8) {
            self.spill(budget)?;
        }
        Ok(())
    }

    fn sort(&mut self) -> Result<(), OrochiError> {
        self.position = 0;
        self.order.sort(&mut self.table, &self.keys, check_for_interrupts).map_err(out_of_memory)
    }

    fn spill(&mut self, budget: &mut Budget) -> Result<(), OrochiError> {
        self.run_bytes = self.run_bytes.max(self.memory());
        self.sort()?;
        let mut run = Run::new();
        self.write(&mut run, budget)?;
        self.runs.push(run);
        Ok(())
    }

    /// Moves the sorted table to a run, in blocks so small that a merge fits into the memory of a run.
    fn write(&mut self, run: &mut Run, budget: &mut Budget) -> Result<(), OrochiError> {
        let rows = (self.run_bytes / (2 * FAN_IN) * self.table.len() / self.memory().max(1)).clamp(1, MAX_ROWS);
        while let Some(batch) = self.take(rows) {
            run.push_back(self.store.push(&batch.columns, batch.len)?);
            self.store.flush(budget)?;
        }
        self.table.clear();
        Ok(())
    }

    /// Ends the input.
    pub fn finish(&mut self, budget: &mut Budget) -> Result<(), OrochiError> {
        if self.runs.is_empty() {
            return self.sort();
        }
        self.spill(budget)?;
        (self.table, self.order, self.position) = (Table::new(&self.kinds, &self.keys), Permutation::default(), 0);
        while self.runs.len() > FAN_IN {
            self.open(FAN_IN.min(self.runs.len() - FAN_IN + 1))?;
            let mut run = Run::new();
            while !self.inputs.is_empty() {
                self.load()?;
                self.sort()?;
                self.write(&mut run, budget)?;
            }
            self.runs.push(run);
        }
        self.open(self.runs.len())
    }

    fn open(&mut self, runs: usize) -> Result<(), OrochiError> {
        for mut run in self.runs.drain(..runs) {
            if let Some(first) = run.pop_front() {
                self.inputs.push((self.store.read(&first, &self.kinds)?, run));
            }
        }
        Ok(())
    }

    /// Fills the table with rows that no unread row precedes.
    fn load(&mut self) -> Result<(), OrochiError> {
        self.table.clear();
        let bound = loop {
            let last = |input: &usize| last_row(&self.inputs[*input].0);
            let Some(least) =
                (0..self.inputs.len()).min_by(|a, b| OrderKey::compare_rows(&self.keys, last(a), last(b)))
            else {
                return Ok(());
            };
            let batch = match self.inputs[least].1.pop_front() {
                Some(next) => std::mem::replace(&mut self.inputs[least].0, self.store.read(&next, &self.kinds)?),
                None => self.inputs.remove(least).0,
            };
            self.table.add(&batch.columns, &batch.rows).map_err(out_of_memory)?;
            if self.memory() >= MERGE_BYTES.min(self.run_bytes / 2) {
                break batch;
            }
        };
        let numbers: Vec<usize> = (0..MAX_ROWS).collect();
        for (batch, _) in &mut self.inputs {
            let precedes =
                |row: &usize| OrderKey::compare_rows(&self.keys, (&batch.columns, *row), last_row(&bound)).is_lt();
            let rows = batch.rows.and(&Selection::first(numbers[..batch.len].partition_point(precedes)));
            self.table.add(&batch.columns, &rows).map_err(out_of_memory)?;
            batch.rows = batch.rows.and_not(&rows);
        }
        Ok(())
    }

    fn take(&mut self, most: usize) -> Option<Batch> {
        let rows = self.order.rows(self.position..self.order.len().min(self.position + most));
        self.position += rows.len();
        (!rows.is_empty()).then(|| dense(self.table.take(&rows), rows.len()))
    }

    /// The next rows, after passing over `skip` rows, which it counts down.
    pub fn next(&mut self, skip: &mut usize) -> Result<Option<Batch>, OrochiError> {
        loop {
            let skipped = (self.order.len() - self.position).min(*skip);
            self.position += skipped;
            *skip -= skipped;
            if self.position < self.order.len() || self.inputs.is_empty() {
                return Ok(self.take(MAX_ROWS));
            }
            self.load()?;
            match skip.checked_sub(self.table.len()) {
                Some(rest) => *skip = rest,
                None => self.sort()?,
            }
        }
    }
}
