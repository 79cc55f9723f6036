//! Interleaved sums of several float columns.
//!
//! Each column is summed in row order to match PostgreSQL, which makes a dependency chain. Interleaving columns
//! restores instruction-level parallelism.

use super::floats::are_moderate;
use super::members::{Members, side_by_side};
use super::{Aggregate, AggregateError, Server};
use crate::batch::{Column, double};
use orochi_encoding::Selection;
use std::rc::Rc;

/// Columns that are added at once.
const MAX_COLUMNS: usize = 12;
/// Rows that are added without a look at how many there are.
const BLOCK: usize = 16;

/// A column on its way into an aggregate.
pub struct PendingSum {
    /// Which of the aggregates.
    pub aggregate: usize,
    pub column: Rc<Column>,
    pub rows: Selection,
}

/// Adds those of the rows that are in `run` to a group.
pub fn add_all(
    aggregates: &mut [Aggregate],
    waiting: &[PendingSum],
    run: &Selection,
    group: u32,
    server: &mut dyn Server,
) -> Result<(), AggregateError> {
    for some in waiting.chunks(MAX_COLUMNS) {
        if add_together(aggregates, some, run, group).is_some() {
            continue;
        }
        for one in some {
            let rows = one.rows.and(run);
            if let Some(aggregate) = aggregates.get_mut(one.aggregate).filter(|_| !rows.is_empty()) {
                aggregate.add(Some(&one.column), &rows, Members::One(group), server)?;
            }
        }
    }
    Ok(())
}

/// `None`, and nothing is added, if the columns do not have the same number of rows side by side, or a sum might overflow.
fn add_together(aggregates: &mut [Aggregate], waiting: &[PendingSum], run: &Selection, group: u32) -> Option<()> {
    let mut columns: [&[i64]; MAX_COLUMNS] = [&[]; MAX_COLUMNS];
    let mut sums = [0.0; MAX_COLUMNS];
    for ((one, words), sum) in waiting.iter().zip(&mut columns).zip(&mut sums) {
        *sum = aggregates.get(one.aggregate)?.moderate_sum(group)?;
        let rows = one.rows.and(run).and_not(&one.column.null_rows());
        *words = side_by_side(one.column.words()?, &rows)
            .filter(|words| one.column.has_only_moderate_floats() || are_moderate(words))?;
    }
    let (first, len) = (columns[0], columns[0].len());
    columns.iter_mut().skip(waiting.len()).for_each(|column| *column = first);
    if columns.iter().any(|column| column.len() != len) {
        return None;
    }
    match waiting.len() {
        0 | 1 => return None,
        2..=4 => add_rows(sums.first_chunk_mut::<4>()?, columns.first_chunk::<4>()?, len),
        5..=8 => add_rows(sums.first_chunk_mut::<8>()?, columns.first_chunk::<8>()?, len),
        _ => add_rows(&mut sums, &columns, len),
    }
    for (one, sum) in waiting.iter().zip(sums) {
        aggregates.get_mut(one.aggregate)?.set_sum(group, sum, len);
    }
    Some(())
}

fn add_rows<const N: usize>(sums: &mut [f64; N], columns: &[&[i64]; N], len: usize) {
    let mut totals = *sums;
    let blocks = columns.map(|column| column.as_chunks::<BLOCK>().0);
    for number in 0..len / BLOCK {
        let rows = blocks.map(|blocks| blocks.get(number).unwrap_or(&[0; BLOCK]));
        for row in 0..BLOCK {
            for (total, words) in totals.iter_mut().zip(rows) {
                *total += double(words[row]);
            }
        }
    }
    for row in len / BLOCK * BLOCK..len {
        for (total, column) in totals.iter_mut().zip(columns) {
            *total += column.get(row).map_or(0.0, |word| double(*word));
        }
    }
    *sums = totals;
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::aggregate::Function;
    use crate::aggregate::StubServer;
    use crate::aggregate::state::Outcome;
    use crate::batch::{Kind, Values};

    #[test]
    fn sums_are_those_of_each_column_alone() {
        for count in 1..16 {
            let column = |number: usize| {
                let words = (0..900).map(|row| (0.1 * (row * (number + 1) % 97) as f64).to_bits() as i64).collect();
                Rc::new(Column { values: Values::Words(words), nulls: Selection::none(), same: false })
            };
            let functions = [Function::FloatSum, Function::FloatAverage];
            let aggregates = || -> Vec<Aggregate> {
                let new = |number| Aggregate::new(functions[number % 2], Some(Kind::Float8), number);
                let mut made: Vec<Aggregate> = (0..count).map(new).collect();
                made.iter_mut().for_each(|aggregate| aggregate.grow(1).unwrap());
                made
            };
            let rows = Selection::first(850).and_not(&Selection::first(7));
            let waiting: Vec<PendingSum> =
                (0..count).map(|aggregate| PendingSum { aggregate, column: column(aggregate), rows }).collect();
            let (mut together, mut alone) = (aggregates(), aggregates());
            for run in [Selection::first(500), Selection::first(900).and_not(&Selection::first(500))] {
                add_all(&mut together, &waiting, &run, 0, &mut StubServer).unwrap();
                for one in &waiting {
                    let rows = one.rows.and(&run);
                    alone[one.aggregate].add(Some(&one.column), &rows, Members::One(0), &mut StubServer).unwrap();
                }
            }
            let outcomes = |made: &[Aggregate]| -> Vec<Outcome> {
                made.iter().map(|aggregate| aggregate.outcome(0, &mut StubServer)).collect()
            };
            assert_eq!(outcomes(&together), outcomes(&alone));
        }
    }
}
