//! Per-group transition states of aggregates.

use super::exact::{Server, Sums};
use super::extreme::Extremes;
pub use super::extreme::Order;
use super::floats::{AllMoments, FloatSums, MODERATE, Moments, Overflow};
use super::members::{FEW_GROUPS, Members, each_run, reduce_few, side_by_side};
use super::sketches::{Sketch, Sketches};
use super::squares::Squares;
use super::wire::Reader;
use super::{OutOfMemory, grow};
use super::{wide_decimal, wide_numeric};
use crate::batch::{Column, Kind, Values};
use orochi_encoding::Selection;
use orochi_sketches::SketchKind;
use std::ops::Range;

/// An aggregate function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Function {
    /// `count(*)`.
    Rows,
    /// `count(x)`.
    Count,
    /// `sum` of `smallint` and `integer`: a `bigint`.
    SumToBigint,
    /// `sum` of `bigint` and `numeric`.
    SumToNumeric,
    /// `avg` of the same and of integers.
    Average,
    /// `sum` of floats.
    FloatSum,
    /// `avg` of floats.
    FloatAverage,
    /// Variance of floats, over the population or the sample, and its root.
    Variance {
        sample: bool,
        root: bool,
    },
    /// The same of integers and numerics.
    ExactVariance {
        sample: bool,
        root: bool,
    },
    /// `min` and `max`.
    Extreme {
        greatest: bool,
        order: Order,
    },
    /// `bool_and` and `bool_or`.
    Every,
    Any,
    /// An approximate aggregate.
    Sketch(SketchKind),
}

/// What an aggregate comes to.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Null,
    Word(i64),
    Double(f64),
    /// A value with its header.
    Bytes(Vec<u8>),
    /// A numeric with its header, to be divided by a number.
    Quotient(Vec<u8>, u64),
    VarianceSums(VarianceSums),
    /// A numeric as text, which may exceed the range of the type.
    NumericLiteral(String),
    /// `None` without values.
    Sketch(Option<Box<Sketch>>),
}

/// Exact sums of values and squares, numerics with their headers, from which a variance is to be computed.
#[derive(Debug, Clone, PartialEq)]
pub struct VarianceSums {
    pub sum: Vec<u8>,
    pub squares: Vec<u8>,
    pub count: u64,
    /// The variance of a sample, not of the population.
    pub sample: bool,
    /// Its root is wanted.
    pub root: bool,
}

impl VarianceSums {
    /// The numerator and the denominator of a positive variance as numerics, if 128-bit arithmetic suffices.
    pub fn fraction(&self) -> Option<[Vec<u8>; 2]> {
        let ((sum, scale), (squares, squared_scale)) =
            (wide_decimal::parse(&self.sum)?, wide_decimal::parse(&self.squares)?);
        let count = i128::from(self.count);
        let numerator = count.checked_mul(squares)?.checked_sub(sum.checked_mul(sum)?)?;
        let denominator = count.checked_mul(count - i128::from(self.sample))?;
        (squared_scale == scale * 2 && numerator > 0)
            .then(|| [wide_numeric(numerator, squared_scale), wide_numeric(denominator, 0)])
    }
}

#[derive(Debug)]
enum State {
    Counts(Vec<i64>),
    Sums(Sums),
    FloatSums(FloatSums),
    Moments(AllMoments),
    Squares(Squares),
    Extremes(Extremes),
    Sketches(Sketches),
    /// How many values were true, and how many false.
    Truths(Vec<(u64, u64)>),
}

/// One aggregate over all groups.
#[derive(Debug)]
pub struct Aggregate {
    function: Function,
    /// Floats are of type `real`.
    single: bool,
    /// What the server knows it by.
    number: usize,
    state: State,
}

/// Why an aggregate cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AggregateError {
    OutOfMemory,
    /// A sum of floats is out of range.
    Overflow,
}

impl From<OutOfMemory> for AggregateError {
    fn from(_: OutOfMemory) -> Self {
        AggregateError::OutOfMemory
    }
}

impl From<Overflow> for AggregateError {
    fn from(_: Overflow) -> Self {
        AggregateError::Overflow
    }
}

impl Aggregate {
    /// Without groups. `kind` is that of the argument, if there is one.
    pub fn new(function: Function, kind: Option<Kind>, number: usize) -> Self {
        let state = match function {
            Function::Rows | Function::Count => State::Counts(Vec::new()),
            Function::SumToBigint | Function::SumToNumeric | Function::Average => State::Sums(Sums::default()),
            Function::FloatSum => State::FloatSums(FloatSums::default()),
            Function::FloatAverage | Function::Variance { .. } => State::Moments(AllMoments::default()),
            Function::ExactVariance { .. } => State::Squares(Squares::default()),
            Function::Extreme { greatest, order } => State::Extremes(Extremes::new(greatest, order)),
            Function::Sketch(kind) => State::Sketches(Sketches::new(kind)),
            Function::Every | Function::Any => State::Truths(Vec::new()),
        };
        Self { function, single: kind == Some(Kind::Float4), number, state }
    }

    pub fn function(&self) -> Function {
        self.function
    }

    /// Removes all groups.
    pub fn reset(&mut self) {
        *self = Self::new(self.function, self.single.then_some(Kind::Float4), self.number);
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        match &self.state {
            State::Counts(counts) => counts.capacity() * 8,
            State::Sums(sums) => sums.memory(),
            State::FloatSums(sums) => sums.0.capacity() * 16,
            State::Moments(moments) => moments.0.capacity() * 24,
            State::Squares(squares) => squares.memory(),
            State::Extremes(extremes) => extremes.memory(),
            State::Sketches(sketches) => sketches.memory(),
            State::Truths(truths) => truths.capacity() * 16,
        }
    }

    /// Makes room for so many groups.
    pub fn grow(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        match &mut self.state {
            State::Counts(counts) => grow(counts, groups, 0),
            State::Sums(sums) => sums.grow(groups),
            State::FloatSums(sums) => sums.grow(groups),
            State::Moments(moments) => grow(&mut moments.0, groups, Moments::default()),
            State::Squares(squares) => squares.grow(groups),
            State::Extremes(extremes) => extremes.grow(groups),
            State::Sketches(sketches) => sketches.grow(groups),
            State::Truths(truths) => grow(truths, groups, (0, 0)),
        }
    }

    /// Adds the values of rows to their groups.
    pub fn add(
        &mut self,
        column: Option<&Column>,
        rows: &Selection,
        members: Members<'_>,
        server: &mut dyn Server,
    ) -> Result<(), AggregateError> {
        let rows = column.map_or(*rows, |column| rows.and_not(&column.null_rows()));
        match (&mut self.state, column) {
            (State::Counts(counts), _) => count(counts, &rows, members),
            (State::Sums(sums), Some(column)) => sums.add(column, &rows, members, server)?,
            (State::FloatSums(sums), Some(column)) => {
                if let Some(words) = column.words() {
                    sums.add(words, self.single, &rows, members)?;
                }
            }
            (State::Moments(moments), Some(column)) => {
                if let Some(words) = column.words() {
                    let squares = self.function != Function::FloatAverage;
                    moments.add(words, self.single, squares, &rows, members)?;
                }
            }
            (State::Squares(squares), Some(column)) => squares.add(column, &rows, members, server)?,
            (State::Extremes(extremes), Some(column)) => extremes.add(column, &rows, members, self.number, server),
            (State::Truths(truths), Some(column)) => {
                let truth = column.true_rows();
                for row in rows.iter() {
                    if let Some((yes, no)) = truths.get_mut(members.of(row) as usize) {
                        *(if truth.contains(row) { yes } else { no }) += 1;
                    }
                }
            }
            (State::Sketches(sketches), Some(column)) => {
                if let Some(words) = column.words() {
                    sketches.add(words, &rows, members);
                }
            }
            (_, None) => {}
        }
        Ok(())
    }

    /// Whether one call of [`Self::add`] for all runs of a batch is faster than a call for each.
    pub fn reduces_runs(&self, argument: &Column, rows: &Selection, members: Members<'_>) -> bool {
        matches!(
            (&self.function, members),
            (Function::Extreme { order: Order::Words | Order::Float8, .. }, Members::Runs(..))
        ) && argument.nulls.is_empty()
            && argument.words().is_some_and(|words| side_by_side(words, rows).is_some())
    }

    /// Whether it adds floats of double precision, and nothing else.
    pub fn adds_floats(&self) -> bool {
        !self.single && matches!(self.function, Function::FloatSum | Function::FloatAverage)
    }

    /// What such an aggregate has added up to for a group that has values, if that is far from overflowing.
    pub fn moderate_sum(&self, group: u32) -> Option<f64> {
        let sum = match &self.state {
            State::FloatSums(sums) => (*sums.0.get(group as usize)?)?,
            State::Moments(moments) => moments.0.get(group as usize)?.sum,
            _ => return None,
        };
        (sum.abs() < MODERATE).then_some(sum)
    }

    /// Says what it is after `count` values more.
    pub fn set_sum(&mut self, group: u32, sum: f64, count: usize) {
        match &mut self.state {
            State::FloatSums(sums) => {
                if let Some(known) = sums.0.get_mut(group as usize) {
                    *known = Some(sum);
                }
            }
            State::Moments(moments) => {
                if let Some(moments) = moments.0.get_mut(group as usize) {
                    moments.sum = sum;
                    moments.count += count as f64;
                }
            }
            _ => {}
        }
    }

    /// What groups come to, as a column, if that takes no help of the server's.
    pub fn column(&self, groups: Range<usize>) -> Option<Column> {
        match (&self.state, self.function) {
            (State::Counts(counts), _) => {
                let values = Values::Words(counts.get(groups)?.to_vec().into());
                Some(Column { values, nulls: Selection::none(), same: false })
            }
            (State::Sums(sums), Function::SumToBigint) => sums.words(groups),
            (State::Sums(sums), Function::SumToNumeric) => sums.decimals(groups),
            _ => None,
        }
    }

    /// What a group comes to.
    pub fn outcome(&self, group: usize, server: &mut dyn Server) -> Outcome {
        match &self.state {
            State::Counts(counts) => Outcome::Word(counts.get(group).copied().unwrap_or(0)),
            State::Sums(sums) => match (sums.count(group), self.function) {
                (0, _) => Outcome::Null,
                (_, Function::SumToBigint) => Outcome::Word(sums.integer(group)),
                (count, Function::Average) => sums
                    .average(group)
                    .map_or_else(|| Outcome::Quotient(sums.numeric(group, server), count), Outcome::Bytes),
                _ => Outcome::Bytes(sums.numeric(group, server)),
            },
            State::FloatSums(sums) => sums.0.get(group).copied().flatten().map_or(Outcome::Null, Outcome::Double),
            State::Moments(moments) => moments.0.get(group).map_or(Outcome::Null, |moments| self.moment(moments)),
            State::Squares(squares) => self.spread(squares, group, server),
            State::Extremes(extremes) => match extremes.value(group) {
                None => Outcome::Null,
                Some(Ok(word)) => Outcome::Word(word),
                Some(Err(bytes)) => Outcome::Bytes(bytes),
            },
            State::Sketches(sketches) => Outcome::Sketch(sketches.get(group).map(Box::new)),
            State::Truths(truths) => match (truths.get(group).copied().unwrap_or_default(), self.function) {
                ((0, 0), _) => Outcome::Null,
                ((_, no), Function::Every) => Outcome::Word((no == 0).into()),
                ((yes, _), _) => Outcome::Word((yes > 0).into()),
            },
        }
    }

    fn moment(&self, moments: &Moments) -> Outcome {
        let Function::Variance { sample, root } = self.function else {
            return if moments.count > 0.0 { Outcome::Double(moments.sum / moments.count) } else { Outcome::Null };
        };
        let degrees = if sample { moments.count - 1.0 } else { moments.count };
        if degrees <= 0.0 {
            return Outcome::Null;
        }
        let variance = moments.squares / degrees;
        Outcome::Double(if root { variance.sqrt() } else { variance })
    }

    fn spread(&self, squares: &Squares, group: usize, server: &mut dyn Server) -> Outcome {
        let Function::ExactVariance { sample, root } = self.function else { return Outcome::Null };
        let count = squares.count(group);
        if count <= u64::from(sample) {
            return Outcome::Null;
        }
        if let Some(moments) = squares.big_moments(group, server) {
            return Outcome::NumericLiteral(moments.variance(sample, root));
        }
        let (sum, squares) = squares.numerics(group, server);
        Outcome::VarianceSums(VarianceSums { sum, squares, count, sample, root })
    }

    /// Appends what a group has come to so far, for [`Self::merge`].
    pub fn save(&self, group: usize, out: &mut Vec<u8>) {
        let mut words = |words: &[u64]| words.iter().for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
        match &self.state {
            State::Counts(counts) => words(&[counts.get(group).copied().unwrap_or(0) as u64]),
            State::Sums(sums) => sums.save(group, out),
            State::FloatSums(sums) => {
                let sum = sums.0.get(group).copied().flatten();
                words(&[sum.is_some().into(), sum.unwrap_or(0.0).to_bits()]);
            }
            State::Moments(moments) => {
                let Moments { count, sum, squares } = moments.0.get(group).copied().unwrap_or_default();
                words(&[count, sum, squares].map(f64::to_bits));
            }
            State::Sketches(sketches) => sketches.save(group, out),
            State::Squares(squares) => squares.save(group, out),
            State::Extremes(extremes) => extremes.save(group, out),
            State::Truths(truths) => {
                let (yes, no) = truths.get(group).copied().unwrap_or_default();
                words(&[yes, no]);
            }
        }
    }

    /// Adds what [`Self::save`] wrote to a group. `Ok(None)` if these are no such bytes.
    pub fn merge(
        &mut self,
        group: u32,
        from: &mut Reader<'_>,
        server: &mut dyn Server,
    ) -> Result<Option<()>, AggregateError> {
        let place = group as usize;
        Ok(match &mut self.state {
            State::Counts(counts) => from.word().zip(counts.get_mut(place)).map(|(count, sum)| *sum += count),
            State::Sums(sums) => sums.merge(group, from, server)?,
            State::FloatSums(sums) => {
                let (Some(some), Some(bits)) = (from.word(), from.word()) else { return Ok(None) };
                let other = (some != 0).then_some(f64::from_bits(bits as u64));
                let Some(sum) = sums.0.get_mut(place) else { return Ok(None) };
                *sum = match (*sum, other) {
                    (Some(a), Some(b)) => {
                        let total = if self.single { f64::from(a as f32 + b as f32) } else { a + b };
                        if total.is_infinite() && !a.is_infinite() && !b.is_infinite() {
                            return Err(AggregateError::Overflow);
                        }
                        Some(total)
                    }
                    (known, other) => known.or(other),
                };
                Some(())
            }
            State::Moments(moments) => {
                let mut next = || from.word().map(|bits| f64::from_bits(bits as u64));
                let (Some(count), Some(sum), Some(squares)) = (next(), next(), next()) else { return Ok(None) };
                let Some(known) = moments.0.get_mut(place) else { return Ok(None) };
                if !known.merge(&Moments { count, sum, squares }) {
                    return Err(AggregateError::Overflow);
                }
                Some(())
            }
            State::Sketches(sketches) => sketches.merge(group, from),
            State::Squares(squares) => squares.merge(group, from, server)?,
            State::Extremes(extremes) => extremes.merge(group, from, self.number, server),
            State::Truths(truths) => {
                let (Some(yes), Some(no)) = (from.word(), from.word()) else { return Ok(None) };
                truths.get_mut(place).map(|known| *known = (known.0 + yes as u64, known.1 + no as u64))
            }
        })
    }
}

fn count(counts: &mut [i64], rows: &Selection, members: Members<'_>) {
    match members {
        Members::One(group) => {
            if let Some(count) = counts.get_mut(group as usize) {
                *count += rows.count() as i64;
            }
        }
        Members::Each(groups) | Members::Runs(groups, _) => {
            let mut add = |run: Range<usize>, group: u32| {
                if let Some(count) = counts.get_mut(group as usize) {
                    *count += run.len() as i64;
                }
            };
            if each_run(rows, members, &mut add).is_some() {
                return;
            }
            if let Some(groups) = groups.first_chunk().filter(|_| counts.len() <= FEW_GROUPS) {
                let found = reduce_few(rows, groups, 0, |_| 1, i64::wrapping_add);
                return counts.iter_mut().zip(found).for_each(|(count, found)| *count += found);
            }
            rows.iter().for_each(|row| {
                if let Some(count) = counts.get_mut(groups[row] as usize) {
                    *count += 1;
                }
            });
        }
    }
}
