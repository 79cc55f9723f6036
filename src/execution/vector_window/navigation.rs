//! `lag`, `lead`, `first_value`, `last_value` and `nth_value`.
//!
//! As in PostgreSQL, arguments are evaluated only for the rows whose values are returned.

use super::frame::{Layout, Spans};
use super::function::Evaluator;
use super::spool::{Chunk, Spool};
use crate::execution::expression::Root;
use crate::execution::vector_sort::storage::out_of_memory;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, MAX_ROWS};
use orochi_kernels::order::ColumnBuffer;

/// The row whose value is returned.
#[derive(Clone, Copy, PartialEq)]
pub enum Target {
    /// Relative to the current row, within the partition.
    Offset(i64),
    /// Within the frame, from 0.
    Nth(i64),
    Last,
}

pub struct Navigation {
    pub target: Target,
    pub kind: Kind,
    pub value: Root,
    pub default: Option<Root>,
}

/// Stands for a row outside of the partition or frame.
const OUTSIDE: i64 = -1;

fn targets(spans: &Spans, target: impl Fn(i64, i64, i64) -> i64) -> Vec<i64> {
    let within = |(row, (start, end))| {
        Some(target(row as i64, start, end)).filter(|target| (start <= *target) & (*target < end))
    };
    spans.iter().enumerate().map(|row: (usize, _)| within(row).unwrap_or(OUTSIDE)).collect()
}

impl Evaluator for Navigation {
    fn evaluate(&mut self, spool: &mut Spool, chunk: &Chunk, layout: &Layout) -> Result<Column, OrochiError> {
        let targets = match self.target {
            Target::Offset(offset) => targets(&layout.partitions, |row, _, _| chunk.start + row + offset),
            Target::Nth(index) => targets(&layout.frames, |_, start, _| start + index),
            Target::Last => targets(&layout.frames, |_, _, end| end - 1),
        };
        let mut outside = Selection::first(chunk.len);
        outside.keep(&targets, |target| *target == OUTSIDE);
        // Targets ascend, so each source chunk is visited once, and its distinct targets are buffered in order.
        let (mut buffer, mut indexes) = (ColumnBuffer::new(self.kind, 0), vec![0; chunk.len]);
        let (mut row, mut buffered, mut previous) = (0, 0u32, OUTSIDE);
        while let Some(first) = targets[row..].iter().find(|target| **target != OUTSIDE) {
            let source = spool.get(*first)?;
            let (mut is_wanted, end) = ([false; MAX_ROWS + 1], source.end());
            while let Some(&target) = targets.get(row).filter(|target| **target < end) {
                buffered += u32::from(target > previous);
                previous = previous.max(target);
                is_wanted[((target - source.start) as usize).min(MAX_ROWS)] = true;
                indexes[row] = buffered.saturating_sub(1);
                row += 1;
            }
            let mut wanted = Selection::first(source.len);
            wanted.keep(&is_wanted[..MAX_ROWS], |is_wanted| *is_wanted);
            buffer.add(&*spool.evaluate(self.value, &source, &wanted)?, &wanted).map_err(out_of_memory)?;
        }
        if let Some(default) = self.default.filter(|_| !outside.is_empty()) {
            buffer.add(&*spool.evaluate(default, chunk, &outside)?, &outside).map_err(out_of_memory)?;
            outside.iter().zip(buffered..).for_each(|(row, index)| indexes[row] = index);
            outside = Selection::none();
        }
        buffer.seal().map_err(out_of_memory)?;
        let column = buffer.take(&indexes);
        Ok(Column { nulls: column.nulls.or(&outside), ..column })
    }

    fn retained(&self, chunk: &Chunk, layout: &Layout) -> i64 {
        let last = chunk.len - 1;
        match self.target {
            Target::Offset(offset) => layout.partitions.starts[last].max(chunk.end() + offset),
            Target::Nth(index) => layout.frames.starts[last] + index,
            Target::Last => layout.frames.ends[last] - 1,
        }
    }
}
