//! The input rows of holistic aggregates. Calls with the same arguments and filter share them.

use orochi_encoding::Selection;
use orochi_kernels::aggregate::{Members, OutOfMemory, ValueBuffer, grow};
use orochi_kernels::batch::{Column, Kind, MAX_ROWS, append_selected};
use std::ops::Range;
use std::rc::Rc;

/// Bytes per row that sorting takes.
const SORT_BYTES: usize = 28;

#[derive(PartialEq, Eq)]
pub struct Inputs {
    pub arguments: Vec<(usize, Kind)>,
    pub filter: Option<usize>,
    /// For percentiles and `mode`: NULLs are left out, and the rows of a group may be reordered.
    pub is_multiset: bool,
}

pub struct Collection {
    pub inputs: Inputs,
    pub columns: Vec<ValueBuffer>,
    len: usize,
    /// The group of each row; empty while all belong to the first.
    groups: Vec<u32>,
    /// After [`Self::cluster`], where the rows of each group end.
    ends: Vec<u32>,
}

impl Collection {
    pub fn new(inputs: Inputs) -> Self {
        let columns = inputs.arguments.iter().map(|(_, kind)| ValueBuffer::new(*kind)).collect();
        Self { inputs, columns, len: 0, groups: Vec::new(), ends: Vec::new() }
    }

    pub fn reset(&mut self) {
        *self = Self::new(Inputs { arguments: std::mem::take(&mut self.inputs.arguments), ..self.inputs });
    }

    /// Includes what clustering and sorting will take.
    pub fn memory(&mut self) -> usize {
        if self.len > i32::MAX as usize {
            // Row numbers have 32 bits.
            return 1 << 48;
        }
        let is_in_place =
            self.inputs.is_multiset && self.columns.iter_mut().all(|column| column.numbers_mut().is_some());
        let working = if is_in_place { self.groups.len() * 12 } else { self.len * SORT_BYTES };
        working + self.columns.iter().map(ValueBuffer::size).sum::<usize>()
    }

    pub fn add(&mut self, columns: &[Rc<Column>], rows: &Selection, members: Members<'_>) -> Result<(), OutOfMemory> {
        let mut rows = super::filtered(columns, rows, self.inputs.filter);
        if self.inputs.is_multiset {
            rows = rows.and_not(&columns[self.inputs.arguments[0].0].null_rows());
        }
        for (buffer, (argument, _)) in self.columns.iter_mut().zip(&self.inputs.arguments) {
            buffer.append(&columns[*argument], &rows, &rows)?;
        }
        if !self.groups.is_empty() || !matches!(members, Members::One(0)) {
            grow(&mut self.groups, self.len, 0)?;
            self.groups.try_reserve(MAX_ROWS)?;
            match members {
                Members::One(group) => append_selected(&mut self.groups, &[group], &rows),
                Members::Each(groups) | Members::Runs(groups, _) => append_selected(&mut self.groups, groups, &rows),
            }
        }
        self.len += rows.count();
        Ok(())
    }

    /// Brings the rows of each group together with a stable counting sort. No rows may be added afterwards.
    pub fn cluster(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        let mut targets = std::mem::take(&mut self.groups);
        if targets.is_empty() {
            return grow(&mut self.ends, groups, self.len as u32);
        }
        grow(&mut self.ends, groups, 0)?;
        targets.iter().for_each(|group| self.ends[*group as usize] += 1);
        self.ends.iter_mut().fold(0, |start, count| start + std::mem::replace(count, start));
        for target in &mut targets {
            let next = &mut self.ends[*target as usize];
            *target = std::mem::replace(next, *next + 1);
        }
        self.columns.iter_mut().try_for_each(|column| column.permute(&targets))
    }

    pub fn rows(&self, group: usize) -> Range<usize> {
        group.checked_sub(1).map_or(0, |previous| self.ends[previous] as usize)..self.ends[group] as usize
    }

    pub fn rows_per_group(&self) -> usize {
        self.len / self.ends.len().max(1)
    }
}
