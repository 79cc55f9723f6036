//! A hash table of groups with their aggregate states.

use super::aggregates::{Aggregates, Assignment, gather, push};
use super::partitions::{Content, Layout};
use super::spill::Spill;
use super::state::out_of_memory;
use crate::execution::expression::Gatherer;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{Groups, KeyValue, Members, Value};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, Values};
use std::ops::Range;
use std::rc::Rc;

pub struct Table {
    /// Its index among the node's tables.
    pub number: usize,
    pub layout: Layout,
    pub groups: Groups,
    pub aggregates: Aggregates,
    /// The states cannot be merged, so all input is partitioned before any is aggregated.
    pub is_partitioned: bool,
    pub spill: Spill,
    /// The rows that the groups in memory have taken.
    pub rows: usize,
    /// How many processes are likely to divide the rows.
    processes: usize,
    members: Box<[u32; MAX_ROWS]>,
    all_rows: [(Selection, u32); 1],
}

impl Table {
    pub fn new(number: usize, layout: Layout, aggregates: Aggregates, is_partitioned: bool, processes: usize) -> Self {
        let groups = Groups::new(layout.keys.iter().copied()).one_of(processes);
        Self {
            number,
            layout,
            groups,
            aggregates,
            is_partitioned,
            spill: Spill::default(),
            rows: 0,
            processes,
            members: Box::new([0; MAX_ROWS]),
            all_rows: [(Selection::first(MAX_ROWS), 0)],
        }
    }

    /// The number of groups in memory. Even without keys there is none before the first row.
    pub fn len(&self) -> usize {
        if self.rows == 0 { 0 } else { self.groups.len() }
    }

    /// The groups in memory, a batch at a time.
    pub fn batches(&self) -> impl Iterator<Item = Range<usize>> + use<> {
        let len = self.len();
        (0..len).step_by(MAX_ROWS).map(move |start| start..len.min(start + MAX_ROWS))
    }

    pub fn memory(&mut self) -> usize {
        self.groups.memory() + self.aggregates.memory()
    }

    /// Removes the groups in memory.
    pub fn reset(&mut self) {
        if std::mem::take(&mut self.rows) > 0 {
            self.groups = Groups::new(self.layout.keys.iter().copied()).one_of(self.processes);
            self.aggregates.reset();
        }
    }

    /// Finds or creates the groups of rows, by their leading columns.
    pub fn assign(
        &mut self,
        columns: &[Rc<Column>],
        rows: &Selection,
    ) -> Result<(&mut Aggregates, Assignment<'_>), OrochiError> {
        self.rows += rows.count();
        let keys: Vec<&Column> = columns[..self.layout.keys.len()].iter().map(|key| &**key).collect();
        if !keys.is_empty() {
            self.groups.assign(&keys, rows, &mut self.members).map_err(out_of_memory)?;
        }
        self.aggregates.grow(self.groups.len())?;
        let runs = if keys.is_empty() { &self.all_rows } else { self.groups.runs() };
        let members = match (runs, self.groups.ranges()) {
            ([(_, only)], _) => Members::One(*only),
            (_, []) => Members::Each(&self.members[..]),
            (_, ranges) => Members::Runs(&self.members[..], ranges),
        };
        Ok((&mut self.aggregates, Assignment { members, runs }))
    }

    /// Adds rows to the groups in memory, regardless of the limit.
    pub fn aggregate(&mut self, content: Content, columns: &[Rc<Column>], rows: &Selection) -> Result<(), OrochiError> {
        let states = &columns[self.layout.keys.len()..];
        let (aggregates, assignment) = self.assign(columns, rows)?;
        match content {
            Content::Rows => aggregates.add(columns, rows, assignment),
            Content::States => aggregates.merge(states, rows, assignment.members),
            Content::Keys => Ok(()),
        }
    }

    /// A key of the selected groups of a range.
    pub fn key_column(&self, key: usize, groups: Range<usize>, rows: &Selection) -> Result<Column, OrochiError> {
        if let Some(column) = self.groups.words(key, groups.clone()) {
            return Ok(column);
        }
        let kind = self.layout.keys[key].0;
        let append = |group, out: &mut Gatherer| match self.groups.key(group, key) {
            KeyValue::Null => push(out, Value::Null),
            KeyValue::Word(word) => push(out, Value::Word(word)),
            KeyValue::Bytes(bytes) => out.push_image(bytes),
        };
        let is_dense = matches!(kind, Kind::Bytes(_)) && rows.count() == groups.len();
        let Some((entries, codes)) = is_dense.then(|| self.groups.dictionary(key, groups.clone())).flatten() else {
            return gather(kind, groups, rows, append);
        };
        let mut column = gather(kind, 0..entries.len(), rows, |entry, out| append(entries[entry], out))?;
        if let Values::Bytes(bytes) = &mut column.values {
            bytes.codes = Some(codes.into());
        }
        Ok(column)
    }

    pub fn key_columns(&self, groups: Range<usize>, rows: &Selection) -> Result<Vec<Rc<Column>>, OrochiError> {
        (0..self.layout.keys.len()).map(|key| self.key_column(key, groups.clone(), rows).map(Rc::new)).collect()
    }
}
