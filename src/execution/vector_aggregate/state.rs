//! Executor state of VectorAggregate.

use super::batches::Output;
use super::distinct::Distinct;
use super::grouping_sets::{keys_of_set, number_column};
use super::inputs::Inputs;
use super::output::RowOutput;
use super::partitions::{Content, Partitions};
use super::plan::Mode;
use super::resources::Resources;
use super::table::Table;
use crate::execution::batch_node::Batch;
use crate::pg::error::OrochiError;
use crate::pg::executor::ExecNode;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{AggregateError, OutOfMemory};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, Values};
use std::ops::Range;
use std::rc::Rc;

pub struct State {
    pub child: ExecNode,
    pub mode: Mode,
    /// The child produces batches.
    pub batches: bool,
    /// The kinds of the scan slot's columns: the child's, the aggregates, and the calls of GROUPING.
    pub kinds: Vec<Option<Kind>>,
    pub child_columns: usize,
    /// The child's columns that are keys. With grouping sets, the table has the set's number as a further key.
    pub keys: Vec<usize>,
    /// The child's columns that hold partial states.
    pub states: Vec<usize>,
    /// The keys of each grouping set, if the query has any.
    pub sets: Vec<Vec<usize>>,
    /// The keys that are arguments of each GROUPING call.
    pub grouping_calls: Vec<Vec<usize>>,
    pub inputs: Inputs,
    pub table: Table,
    pub distincts: Vec<Distinct>,
    pub resources: Resources,
    /// The child has been read.
    pub filled: bool,
    /// The next group to emit.
    pub next: usize,
    /// By batch, the groups in memory that were passed to the exchange.
    pub exchanged: Vec<Selection>,
    /// The partitions that the processes of a parallel plan claim.
    pub exchange: Option<Partitions>,
    /// `None` if the output cannot be computed in batches.
    pub output: Option<Box<Output>>,
    pub row_output: RowOutput,
}

impl State {
    /// Discards all rows, and removes the temporary files.
    pub fn clear(&mut self) {
        self.table.clear();
        self.distincts.iter_mut().for_each(|distinct| distinct.table.clear());
        self.exchange.take().into_iter().for_each(|partitions| partitions.store.close());
        self.resources.release();
        self.row_output.discard();
        (self.filled, self.next, self.exchanged) = (false, 0, Vec::new());
    }

    /// Creates the groups without keys, which exist even for empty input.
    pub fn add_empty_groups(&mut self) -> Result<(), OrochiError> {
        let row = Selection::first(1);
        if self.keys.is_empty() {
            return self.table.add(Content::Keys, &[], &row, &mut self.resources);
        }
        for (number, _) in self.sets.iter().enumerate().filter(|(_, keys)| keys.is_empty()) {
            let keys = keys_of_set(&self.table.layout, number, []);
            self.table.add(Content::Keys, &keys, &row, &mut self.resources)?;
        }
        Ok(())
    }

    /// Adds a batch of the child.
    pub fn add(&mut self, batch: &Batch) -> Result<(), OrochiError> {
        let mut remaining = batch.rows;
        while !remaining.is_empty() {
            let mut rows = remaining;
            self.add_prefix(batch, &mut rows)?;
            remaining = remaining.and_not(&rows);
        }
        Ok(())
    }

    /// Shrinks `rows` to those whose arguments fit into a batch, and adds them.
    fn add_prefix(&mut self, batch: &Batch, rows: &mut Selection) -> Result<(), OrochiError> {
        let mut columns: Vec<Rc<Column>> = self.keys.iter().map(|key| batch.columns[*key].clone()).collect();
        if !self.sets.is_empty() {
            // As dictionary entries, the values are interned once for all sets.
            for column in columns.iter_mut().filter(|column| column.bytes().is_some() && !column.same) {
                if let Values::Bytes(bytes) = &mut Rc::make_mut(column).values {
                    bytes.codes.get_or_insert_with(|| (0..bytes.starts.len() as u16).collect());
                }
            }
            columns.push(number_column(0));
        }
        columns.extend(self.states.iter().map(|state| batch.columns[*state].clone()));
        self.inputs.evaluate(batch, rows, &mut columns)?;
        self.distincts.iter_mut().try_for_each(|distinct| distinct.add(&columns, rows, &mut self.resources))?;
        let content = if self.mode == Mode::Final { Content::States } else { Content::Rows };
        if self.sets.is_empty() {
            let mut rows = *rows;
            // If all calls are DISTINCT, their pairs create the groups later.
            if self.distincts.iter().map(|distinct| distinct.calls.len()).sum::<usize>() == self.table.aggregates.len()
            {
                self.distincts.iter().for_each(|distinct| rows = rows.and_not(&distinct.paired_rows(&columns, &rows)));
            }
            return self.table.add(content, &columns, &rows, &mut self.resources);
        }
        for (number, set) in self.sets.iter().enumerate() {
            let mut expanded =
                keys_of_set(&self.table.layout, number, set.iter().map(|key| (*key, columns[*key].clone())));
            expanded.extend_from_slice(&columns[expanded.len()..]);
            self.resources.contexts.in_batch(|| self.table.add(content, &expanded, rows, &mut self.resources))?;
        }
        Ok(())
    }

    /// Ends input that no other process shares.
    pub fn finish_input(&mut self) -> Result<(), OrochiError> {
        for distinct in &mut self.distincts {
            distinct.table.finish(&mut self.resources)?;
            distinct.drain(&mut self.table, &mut self.resources)?;
        }
        self.table.finish(&mut self.resources)
    }

    /// The next batch of complete groups, and those of them that this process emits.
    pub fn next_groups(&mut self) -> Result<Option<(Range<usize>, Selection)>, OrochiError> {
        loop {
            let groups = self.next..self.table.len().min(self.next + MAX_ROWS);
            if groups.is_empty() {
                (self.next, self.exchanged) = (0, Vec::new());
                if !self.table.next_partition(&mut self.resources)? && !self.claim_partition()? {
                    self.clear();
                    self.filled = true;
                    return Ok(None);
                }
                continue;
            }
            self.next = groups.end;
            let rows = Selection::first(groups.len())
                .and_not(self.exchanged.get(groups.start / MAX_ROWS).unwrap_or(&Selection::none()));
            if !rows.is_empty() {
                return Ok(Some((groups, rows)));
            }
        }
    }

    /// A column of the scan slot, for the selected groups of a range. The child's columns are NULL unless they are keys.
    pub fn column(&mut self, number: usize, groups: Range<usize>, rows: &Selection) -> Result<Column, OrochiError> {
        if let Some(key) = self.keys.iter().position(|key| *key == number) {
            return self.table.key_column(key, groups, rows);
        }
        let missing = || OrochiError::Internal(format!("VectorAggregate output has no column {number}"));
        let kind = self.kinds.get(number).copied().flatten().ok_or_else(missing)?;
        let Some(call) = number.checked_sub(self.child_columns) else { return Ok(Column::null(kind)) };
        match call.checked_sub(self.table.aggregates.len()) {
            Some(grouping_call) => {
                let masks =
                    groups.map(|group| self.grouping_mask(group, &self.grouping_calls[grouping_call])).collect();
                Ok(Column { values: Values::Words(masks), nulls: Selection::none(), same: false })
            }
            None if self.mode == Mode::Partial => self.table.aggregates.states(call..call + 1, groups, rows),
            None => self.table.aggregates.results(call, kind, groups, rows),
        }
    }
}

pub fn out_of_memory(_: OutOfMemory) -> OrochiError {
    OrochiError::OutOfMemory { detail: "Failed while allocating the groups of VectorAggregate.".into() }
}

/// The error that PostgreSQL's aggregate would raise.
pub fn aggregate_error(aggregate_error: AggregateError) -> OrochiError {
    match aggregate_error {
        AggregateError::OutOfMemory => out_of_memory(OutOfMemory),
        AggregateError::Overflow => OrochiError::FloatOverflow,
    }
}
