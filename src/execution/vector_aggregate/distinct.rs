//! DISTINCT for mergeable aggregates. A separate table deduplicates (keys, argument) pairs, and each pair is aggregated once at the end of
//! the input. The table is partitioned by the whole pair, so even a single group is divided among processes and fits in memory.

use super::aggregates::{BITMAP_SHIFT, filtered};
use super::grouping_sets::keys_of_set;
use super::partitions::Content;
use super::resources::Resources;
use super::table::Table;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, Values};
use std::rc::Rc;

pub struct Distinct {
    pub table: Table,
    /// The number of its grouping set, if the query has any.
    pub set: Option<usize>,
    /// Input columns.
    pub keys: Vec<usize>,
    /// The argument, or the fields of a row, which counts even if they are NULL.
    pub arguments: Vec<usize>,
    pub filter: Option<usize>,
    /// The aggregates with this argument and filter.
    pub calls: Vec<usize>,
    /// The table has the high bits of the argument as its last key, and counts the low bits.
    pub has_bitmaps: bool,
}

impl Distinct {
    /// The rows that have a pair.
    pub fn paired_rows(&self, columns: &[Rc<Column>], rows: &Selection) -> Selection {
        let rows = filtered(columns, rows, self.filter);
        match self.arguments[..] {
            [argument] => rows.and_not(&columns[argument].null_rows()),
            _ => rows,
        }
    }

    pub fn add(
        &mut self,
        columns: &[Rc<Column>],
        rows: &Selection,
        resources: &mut Resources,
    ) -> Result<(), OrochiError> {
        let (rows, argument) = (self.paired_rows(columns, rows), &columns[self.arguments[0]]);
        let mut pair: Vec<_> = self.keys.iter().map(|column| columns[*column].clone()).collect();
        if let (true, Values::Words(words)) = (self.has_bitmaps, &argument.values) {
            let values = Values::Words(words.iter().map(|word| word >> BITMAP_SHIFT).collect());
            pair.push(Rc::new(Column { values, nulls: Selection::none(), same: argument.same }));
        }
        pair.extend(self.arguments.iter().map(|column| columns[*column].clone()));
        self.table.add(Content::Rows, &pair, &rows, resources)
    }

    /// Aggregates the pairs in memory and in private partitions.
    pub fn drain(&mut self, target: &mut Table, resources: &mut Resources) -> Result<(), OrochiError> {
        loop {
            for pairs in self.table.batches() {
                resources.contexts.in_batch(|| {
                    let rows = Selection::first(pairs.len());
                    let mut columns = self.table.key_columns(pairs.clone(), &rows)?;
                    let argument = (self.arguments.len() == 1).then(|| columns[self.keys.len()].clone());
                    if let Some(set) = self.set {
                        columns = keys_of_set(&target.layout, set, self.keys.iter().copied().zip(columns));
                    }
                    let (aggregates, assignment) = target.assign(&columns, &rows)?;
                    if self.has_bitmaps {
                        let counts = self.table.aggregates.results(0, Kind::Word(8), pairs, &rows)?;
                        return self
                            .calls
                            .iter()
                            .try_for_each(|call| aggregates.add_counts(*call, &counts, &rows, assignment.members));
                    }
                    self.calls.iter().try_for_each(|call| {
                        aggregates.add_to(*call, argument.as_deref().as_slice(), &rows, assignment)
                    })
                })?;
                target.enforce_limit(resources)?;
            }
            self.table.reset();
            resources.release_table(self.table.number);
            if !self.table.next_partition(resources)? {
                return Ok(());
            }
        }
    }
}
