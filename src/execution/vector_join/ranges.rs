//! Range joins: narrows the matches of each probe row by binary search (see [`RangeIndex`]).
//!
//! The search needs the operands of rows that another clause, or the first match of a semi join, keeps PostgreSQL from reaching. If one of them
//! raises an error, its clause leaves the search and is tested for each pair instead.

use super::ordinals::{Conversion, NUMERIC_TOLERANCE};
use super::pairs::{BuildRows, Pairs, ProbeRows};
use super::plan::Bound;
use super::state::{SideInput, State, out_of_memory};
use crate::execution::batch_node::Batch;
use crate::execution::expression::{Compiler, Input, Program, Root};
use crate::execution::speculation;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::executor::EvalContext;
use crate::pg::node::NodeRef;
use crate::pg::node::infallible::is_infallible;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, MAX_ROWS};
use orochi_kernels::join::{Limit, NONE, RangeIndex};
use std::rc::Rc;

/// One side of a range clause.
pub struct Operand {
    /// Belongs to the program over pairs.
    root: Root,
    conversion: Conversion,
    speculation: Option<Speculation>,
}

/// An operand in a program of its own, because an error leaves a program unusable.
struct Speculation {
    expression: NodeRef,
    context: EvalContext,
    program: Program,
    root: Root,
}

impl Operand {
    /// The compilers and the context must be those of the expression's node.
    pub fn new(
        expression: NodeRef,
        conversion: Conversion,
        pairs: &mut Compiler,
        new_compiler: impl FnOnce() -> Compiler,
        context: EvalContext,
    ) -> Result<Self, OrochiError> {
        let mut speculation = None;
        if !is_infallible(expression) && speculation::is_recoverable(expression) {
            let mut compiler = new_compiler();
            let root = compiler.add(expression)?;
            speculation = Some(Speculation { expression, context, program: compiler.finish(), root });
        }
        Ok(Self { root: pairs.add(expression)?, conversion, speculation })
    }

    /// The values for the search. `None` after an error, and then it must not be called again.
    fn attempt(
        &mut self,
        pairs: &mut Program,
        rows: &Selection,
        input: &mut dyn Input,
    ) -> Result<Option<Rc<Column>>, OrochiError> {
        // SAFETY: the expression and the context belong to the same node.
        let is_ready = |it: &&mut Speculation| !unsafe { it.context.awaits_subquery(it.expression) };
        let Some(Speculation { program, root, .. }) = self.speculation.as_mut().filter(is_ready) else {
            return pairs.evaluate(self.root, rows, input).map(Some);
        };
        program.release_batch();
        speculation::attempt(|| program.evaluate(*root, rows, input)).transpose()
    }
}

/// A compiled range clause.
pub struct Range {
    pub limit: Limit,
    pub bound: Bound,
    pub probe: Operand,
    pub build: Operand,
    /// An operand has raised an error, so the search ignores the clause.
    pub has_failed: bool,
}

impl Range {
    /// Discards the values that depend on parameters.
    pub fn restart(&mut self) {
        for speculation in [&mut self.probe.speculation, &mut self.build.speculation].into_iter().flatten() {
            speculation.program.restart();
        }
    }

    /// Whether pairs must be tested with [`Self::filter`]. A clause that the search cannot decide is among the join quals anyway.
    pub fn needs_filter(&self) -> bool {
        self.has_failed && self.bound != Bound::OpenEnded && self.build.conversion != Conversion::Numeric
    }

    /// Removes the pairs that fail the clause.
    pub fn filter(&self, program: &mut Program, rows: &mut Selection, pairs: &mut Pairs) -> Result<(), OrochiError> {
        if rows.is_empty() {
            return Ok(());
        }
        let probe = program.evaluate(self.probe.root, rows, pairs)?;
        let build = program.evaluate(self.build.root, rows, pairs)?;
        let known = rows.and_not(&probe.null_rows()).and_not(&build.null_rows());
        let mut limits = [0; MAX_ROWS];
        let mut values = [0; MAX_ROWS];
        self.probe.conversion.apply(&probe, &known, &mut limits);
        self.build.conversion.apply(&build, &known, &mut values);
        *rows = self.make_inclusive(&mut limits, &known).filter(|row| match self.limit {
            Limit::MaxStart => values[row] <= limits[row],
            Limit::MinStart | Limit::MinEnd => values[row] >= limits[row],
        });
        Ok(())
    }

    /// Turns the ordinals of probe rows into inclusive limits. Returns the rows whose limit can be met.
    fn make_inclusive(&self, values: &mut [i64; MAX_ROWS], rows: &Selection) -> Selection {
        let inward = if self.limit == Limit::MaxStart { -1 } else { 1 };
        if self.probe.conversion == Conversion::Numeric {
            values.iter_mut().for_each(|value| *value = value.saturating_sub(inward * NUMERIC_TOLERANCE));
        } else if self.bound == Bound::Exclusive {
            return rows.filter(|row| values[row].checked_add(inward).inspect(|limit| values[row] = *limit).is_some());
        }
        *rows
    }
}

impl State {
    fn build_range_index(&mut self) -> Result<RangeIndex, OrochiError> {
        let total = self.table.len();
        let mut index = RangeIndex::with_capacity(total).map_err(out_of_memory)?;
        for from in (0..total).step_by(MAX_ROWS) {
            check_for_interrupts();
            let len = MAX_ROWS.min(total - from);
            let mut pairs =
                Pairs::new(len, ProbeRows::None, BuildRows::Some((from as u32..(from + len) as u32).collect()), self);
            let (mut rows, mut starts, mut ends) = (Selection::first(len), [0; MAX_ROWS], [i64::MAX; MAX_ROWS]);
            self.program.release_batch();
            for range in self.ranges.iter_mut().filter(|range| !range.has_failed) {
                if rows.is_empty() {
                    break;
                }
                let Some(column) = range.build.attempt(&mut self.program, &rows, &mut pairs)? else {
                    range.has_failed = true;
                    continue;
                };
                let known = rows.and_not(&column.null_rows());
                range.build.conversion.apply(
                    &column,
                    &known,
                    if range.limit == Limit::MinEnd { &mut ends } else { &mut starts },
                );
                if range.bound != Bound::OpenEnded {
                    rows = known;
                }
            }
            (0..len).for_each(|row| index.push(starts[row], ends[row], rows.contains(row)));
        }
        Ok(index)
    }

    /// Replaces the first match of each row by the first position within its range. Returns the rows that have one.
    pub fn search_ranges(
        &mut self,
        batch: &Batch,
        mut rows: Selection,
        first: &mut [u32; MAX_ROWS],
    ) -> Result<Selection, OrochiError> {
        let mut index = self.range_index.take().map_or_else(|| self.build_range_index(), Ok)?;
        index.begin(&self.table, first, &rows, &|| {
            check_for_interrupts();
        });
        self.program.release_batch();
        for range in self.ranges.iter_mut().filter(|range| !range.has_failed) {
            if rows.is_empty() {
                break;
            }
            let Some(column) = range.probe.attempt(&mut self.program, &rows, &mut SideInput { batch, first: 0 })?
            else {
                range.has_failed = true;
                continue;
            };
            let (known, mut values) = (rows.and_not(&column.null_rows()), [i64::MAX; MAX_ROWS]);
            range.probe.conversion.apply(&column, &known, &mut values);
            let limited =
                range.make_inclusive(&mut values, if range.bound == Bound::OpenEnded { &rows } else { &known });
            rows = index.narrow(range.limit, &values, &limited);
        }
        first.fill(NONE);
        rows.iter().for_each(|row| first[row] = index.seek(row, 0));
        rows.keep(first, |position| *position != NONE);
        self.range_index = Some(index);
        Ok(rows)
    }

    /// The next match of a probe row. A match is a position in the range index if there is one, and otherwise a build row.
    #[inline]
    pub fn following(&self, row: usize, current: u32) -> u32 {
        match &self.range_index {
            Some(index) => index.seek(row, current + 1),
            None => self.table.following(row, current),
        }
    }

    /// The first match of a probe row from `from` on whose build row is not marked. [`Self::skips`] must be prepared.
    #[inline]
    pub fn first_unmarked(&mut self, row: usize, from: u32) -> u32 {
        let Self { skips, marks, table, range_index, .. } = self;
        match range_index {
            Some(index) => index.seek_skipping(row, from, |position| {
                skips.first_unmarked(position, |at| marks.contains(index.row(at)), |at| at + 1)
            }),
            None => skips.first_unmarked(from, |at| marks.contains(at), |at| table.following(row, at)),
        }
    }

    /// The build row of a match.
    #[inline]
    pub fn build_row(&self, found: u32) -> u32 {
        self.range_index.as_ref().map_or(found, |index| index.row(found))
    }

    /// The build rows of matches.
    pub fn build_rows(&self, found: &[u32]) -> Vec<u32> {
        match &self.range_index {
            Some(index) => found.iter().map(|position| index.row(*position)).collect(),
            None => found.to_vec(),
        }
    }
}
