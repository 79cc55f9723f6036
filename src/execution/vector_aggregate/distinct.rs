//! DISTINCT aggregates. A separate hash table, which can spill, deduplicates (keys, argument) pairs. At the end of
//! input, each pair is aggregated once.

use super::plan::Mode;
use super::server::Server;
use super::spill::Spill;
use super::state::{State, short, trouble};
use crate::execution::expression::Program;
use crate::pg::error::OrochiError;
use crate::pg::{check_for_interrupts, pg_sys};
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{Equality, Groups, Members};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS};

impl State {
    /// A table of nothing but keys.
    pub fn of_keys(key_types: Vec<(Kind, Equality)>) -> Self {
        Self {
            mode: Mode::Whole,
            batches: false,
            program: Program::default(),
            inputs: Vec::new(),
            keys: (0..key_types.len()).collect(),
            groups: Groups::new(key_types.iter().copied()),
            key_types,
            sets: Vec::new(),
            questions: Vec::new(),
            calls: Vec::new(),
            aggregates: Vec::new(),
            server: Server::default(),
            filled: false,
            next: 0,
            peak: 0,
            spill: Spill::default(),
            processes: 1,
            shared: None,
            given: Vec::new(),
            tables: 1,
            output: None,
        }
    }

    /// Divides the memory among the table of groups and those of different arguments.
    pub fn share_memory(&mut self) {
        let tables = 1 + self.calls.iter().filter(|call| call.distinct.is_some()).count();
        self.tables = tables;
        for distinct in self.calls.iter_mut().filter_map(|call| call.distinct.as_deref_mut()) {
            distinct.tables = tables;
        }
    }

    /// Notes keys and arguments of rows, but for those whose argument is NULL.
    pub fn note<'a>(
        &mut self,
        columns: impl Iterator<Item = &'a Column>,
        rows: &Selection,
        argument: &Column,
    ) -> Result<(), OrochiError> {
        let columns: Vec<&Column> = columns.collect();
        let rows = rows.and_not(&argument.null_rows());
        let mut groups = [0; MAX_ROWS];
        self.groups.assign(&columns, &rows, &mut groups).map_err(short)
    }

    /// Adds the different arguments to their aggregates, when all rows have been seen.
    ///
    /// # Safety
    /// `memory` must be a context that lives as long as the query.
    pub unsafe fn add_distinct(&mut self, memory: pg_sys::MemoryContext) -> Result<(), OrochiError> {
        for call in 0..self.calls.len() {
            let Some(mut distinct) = self.calls.get_mut(call).and_then(|call| call.distinct.take()) else { continue };
            // SAFETY: the caller's promise.
            unsafe {
                distinct.finish_spill(memory);
                loop {
                    self.add_groups_of(&distinct, call, memory)?;
                    if !distinct.next_file(memory)? {
                        break;
                    }
                }
            }
            self.peak = self.peak.max(distinct.peak);
            self.spill.partitions += distinct.spill.partitions;
            self.spill.bytes += distinct.spill.bytes;
            distinct.clear();
            if let Some(call) = self.calls.get_mut(call) {
                call.distinct = Some(distinct);
            }
        }
        Ok(())
    }

    /// # Safety
    /// As for [`Self::add_distinct`].
    unsafe fn add_groups_of(
        &mut self,
        distinct: &State,
        call: usize,
        memory: pg_sys::MemoryContext,
    ) -> Result<(), OrochiError> {
        let all = distinct.groups.len();
        let mut scratch = Box::new([0; MAX_ROWS]);
        for start in (0..all).step_by(MAX_ROWS) {
            check_for_interrupts();
            let end = (start + MAX_ROWS).min(all);
            let columns = distinct.key_columns(start..end)?;
            let rows = Selection::first(end - start);
            let Some((argument, keys)) = columns.split_last() else { continue };
            let keys: Vec<&Column> = keys.iter().collect();
            self.groups.assign(&keys, &rows, &mut scratch).map_err(short)?;
            let members = if keys.is_empty() { Members::One(0) } else { Members::Each(&scratch[..]) };
            if let Some(aggregate) = self.aggregates.get_mut(call) {
                aggregate.grow(self.groups.len()).map_err(short)?;
                aggregate.add(Some(argument), &rows, members, &mut self.server).map_err(trouble)?;
            }
            // SAFETY: the caller's promise.
            unsafe { self.spill_if_large(memory)? };
        }
        Ok(())
    }

    /// The keys of groups as columns.
    fn key_columns(&self, groups: std::ops::Range<usize>) -> Result<Vec<Column>, OrochiError> {
        let column = |(key, (kind, _)): (usize, &(Kind, Equality))| {
            self.key_column(key, *kind, groups.clone(), &Selection::first(groups.len()))
        };
        self.key_types.iter().enumerate().map(column).collect()
    }
}
