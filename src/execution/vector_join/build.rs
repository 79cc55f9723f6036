//! Reading the build side.

use super::state::{State, out_of_memory};
use crate::execution::batch_node::Batch;
use crate::execution::contexts::Contexts;
use crate::monitor::counters::{self, Counter};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_kernels::batch::Column;
use orochi_kernels::join::{RangeIndex, Skips, Stored};
use std::rc::Rc;

impl State {
    /// Reads all rows of the build side into the table, or, if they are too many, into files.
    pub fn read_build(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        counters::add(Counter::VectorJoins, 1);
        self.read_rows(contexts)?;
        self.finish_build()
    }

    /// Reads this process's share of the build side.
    pub fn read_rows(&mut self, contexts: Contexts) -> Result<(), OrochiError> {
        while let Some(batch) = self.build.source.next()? {
            check_for_interrupts();
            self.take_build(&batch, contexts)?;
        }
        Ok(())
    }

    /// Takes a batch of the build side.
    pub fn take_build(&mut self, batch: &Batch, contexts: Contexts) -> Result<(), OrochiError> {
        let keys = contexts.in_batch(|| self.build.keys(batch))?;
        if self.spill.is_open() {
            return self.write_build(batch, &keys, contexts);
        }
        self.add_build(batch, &keys)?;
        self.spill_build_if_large(contexts)
    }

    fn add_build(&mut self, batch: &Batch, keys: &[Rc<Column>]) -> Result<(), OrochiError> {
        let keys: Vec<&Column> = keys.iter().map(|key| &**key).collect();
        let mut rows = batch.rows;
        if !self.shape.join_kind.emits_unmatched_build() {
            rows = rows.and_not(&self.table.unmatchable(&keys));
        }
        if rows.is_empty() {
            return Ok(());
        }

        self.table.add(&keys, &rows).map_err(out_of_memory)?;
        for (stored, column) in self.columns_mut()?.iter_mut().zip(&batch.columns) {
            stored.add(column, &rows).map_err(out_of_memory)?;
        }
        Ok(())
    }

    /// Makes the table searchable.
    pub fn finish_build(&mut self) -> Result<(), OrochiError> {
        let pause = || {
            check_for_interrupts();
        };
        self.table.finish(pause).map_err(out_of_memory)?;
        self.seal_columns()?;
        self.clear_marks();
        self.record_size();
        Ok(())
    }

    /// Bytes that the build side takes.
    pub fn build_memory(&self) -> usize {
        let columns: usize = self.columns.iter().map(Stored::memory).sum();
        let ranges = if self.ranges.is_empty() { 0 } else { self.table.len() * RangeIndex::ROW_BYTES };
        let skips = if self.needs_skips() { self.table.len() * Skips::ROW_BYTES } else { 0 };
        ranges + skips + columns + self.table.memory() + self.marks.memory() + self.key_filters.memory()
    }
}
