//! Aggregates over moving frames. Each row enters an accumulator once and leaves it at most once.

use super::frame::Layout;
use super::function::{Evaluator, Tally};
use super::spool::{Chunk, Spool};
use crate::execution::expression::Root;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Kind, Values};
use orochi_kernels::order::dense_words;
use std::rc::Rc;

/// An aggregate's argument for one chunk.
pub struct Argument {
    pub start: i64,
    pub column: Rc<Column>,
    pub words: Vec<i64>,
    /// The scale of all words, if they are integers or decimals of one scale.
    pub scale: Option<u8>,
    /// The rows that pass FILTER and are not NULL.
    valid: Selection,
}

impl Default for Argument {
    fn default() -> Self {
        Self {
            start: 0,
            column: Rc::new(Column::null(Kind::Truth)),
            words: Vec::new(),
            scale: None,
            valid: Selection::none(),
        }
    }
}

pub trait Accumulator {
    /// Empties the frame.
    fn clear(&mut self);
    fn add(&mut self, argument: &Argument, row: usize);
    /// Removes the oldest row.
    fn remove(&mut self, argument: &Argument, row: usize);
    /// Appends the result for the current frame, which has `count` values. False if it is NULL.
    fn emit(&mut self, count: i64) -> bool;
    /// Takes the results.
    fn finish(&mut self, nulls: Selection) -> Result<Column, OrochiError>;
}

#[derive(Clone, Copy)]
pub struct Inputs {
    pub value: Option<Root>,
    pub filter: Root,
    /// Frames start with their partition, so no row is ever removed.
    pub is_running: bool,
}

#[derive(Default)]
struct Cursor {
    position: i64,
    argument: Argument,
}

impl Cursor {
    #[cold]
    fn load(&mut self, spool: &mut Spool, inputs: &Inputs) -> Result<(), OrochiError> {
        let chunk = spool.get(self.position)?;
        let all = Selection::first(chunk.len);
        let mut column = spool.evaluate(inputs.filter, &chunk, &all)?;
        let rows = column.true_rows().and(&all);
        if let Some(value) = inputs.value.filter(|_| !rows.is_empty()) {
            column = spool.evaluate(value, &chunk, &rows)?;
        }
        let scale = match &column.values {
            Values::Words(_) => Some(0),
            Values::Decimals(decimals) if decimals.shown.is_none() => Some(decimals.scale),
            _ => None,
        };
        let (words, valid) = (dense_words(&column, chunk.len).into_owned(), rows.and_not(&column.null_rows()));
        self.argument = Argument { start: chunk.start, column, words, scale, valid };
        Ok(())
    }

    /// Visits the values up to `end`, and counts them.
    #[inline(always)]
    fn advance(
        &mut self,
        end: i64,
        spool: &mut Spool,
        inputs: &Inputs,
        mut visit: impl FnMut(&Argument, usize),
    ) -> Result<i64, OrochiError> {
        let mut count = 0;
        while self.position < end {
            let row = (self.position - self.argument.start) as usize;
            if row >= self.argument.words.len() {
                self.load(spool, inputs)?;
                continue;
            }
            if self.argument.valid.contains(row) {
                visit(&self.argument, row);
                count += 1;
            }
            self.position += 1;
        }
        Ok(count)
    }
}

struct Moving<A> {
    accumulator: A,
    inputs: Inputs,
    /// The accumulator holds the `count` values between these positions.
    start: Cursor,
    end: Cursor,
    count: i64,
}

pub fn moving(accumulator: impl Accumulator + 'static, inputs: Inputs) -> Box<dyn Evaluator> {
    Box::new(Moving { accumulator, inputs, start: Cursor::default(), end: Cursor::default(), count: 0 })
}

impl<A: Accumulator> Evaluator for Moving<A> {
    fn evaluate(&mut self, spool: &mut Spool, chunk: &Chunk, layout: &Layout) -> Result<Column, OrochiError> {
        let (mut indexes, mut results, mut nulls) = (vec![0; chunk.len], 0, Selection::none());
        for (index, (start, end)) in indexes.iter_mut().zip(layout.frames.iter()) {
            if results == 0 || (start, end) != (self.start.position, self.end.position) {
                if start >= self.end.position {
                    self.accumulator.clear();
                    (self.start.position, self.end.position, self.count) = (start, start, 0);
                }
                self.count -= self
                    .start
                    .advance(start, spool, &self.inputs, |argument, row| self.accumulator.remove(argument, row))?;
                self.count +=
                    self.end.advance(end, spool, &self.inputs, |argument, row| self.accumulator.add(argument, row))?;
                if !self.accumulator.emit(self.count) {
                    nulls.insert(results);
                }
                results += 1;
            }
            *index = results as u32 - 1;
        }
        let mut column = self.accumulator.finish(nulls)?;
        if results == chunk.len {
            return Ok(column);
        }
        // With a dictionary, expressions above evaluate each frame's result once.
        if let (Values::Bytes(bytes), true) = (&mut column.values, nulls.is_empty()) {
            bytes.codes.get_or_insert_with(|| (0..results as u16).collect());
        }
        Ok(column.take(&indexes))
    }

    fn retained(&self, _: &Chunk, _: &Layout) -> i64 {
        if self.inputs.is_running { self.end.position } else { self.start.position }
    }

    fn reset(&mut self) {
        (self.start, self.end) = Default::default();
    }
}

pub struct Counter {
    pub tally: Tally,
    pub sum: i64,
    pub results: Vec<i64>,
}

impl Accumulator for Counter {
    #[inline]
    fn clear(&mut self) {
        self.sum = 0;
    }

    #[inline]
    fn add(&mut self, argument: &Argument, row: usize) {
        self.sum = self.sum.wrapping_add(argument.words[row]);
    }

    #[inline]
    fn remove(&mut self, argument: &Argument, row: usize) {
        self.sum = self.sum.wrapping_sub(argument.words[row]);
    }

    #[inline]
    fn emit(&mut self, count: i64) -> bool {
        self.results.push(match self.tally {
            Tally::Count => count,
            Tally::Sum | Tally::Any => self.sum,
            Tally::All => (self.sum == count).into(),
        });
        count > 0 || self.tally == Tally::Count
    }

    fn finish(&mut self, nulls: Selection) -> Result<Column, OrochiError> {
        let values = match self.tally {
            Tally::Count | Tally::Sum => Values::Words(self.results.clone().into()),
            Tally::All | Tally::Any => {
                Values::Truth(Selection::first(self.results.len()).filter(|row| self.results[row] != 0))
            }
        };
        self.results.clear();
        Ok(Column { values, nulls, same: false })
    }
}
