//! Sums, averages and variances of floats over moving frames.
//!
//! Float addition cannot be undone, so a frame whose start moves is added up again in row order, as PostgreSQL does.
//! Neighboring frames are added in SIMD lanes, which gives the same bits.

use super::aggregate::{Accumulator, Argument};
use crate::pg::error::OrochiError;
use crate::pg::{check_for_interrupts, pg_sys};
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, Values, double, double_word, float4, float4_word};
use std::ops::Range;

const LANES: usize = 32;
/// Neither sums nor squared deviations of smaller values overflow.
const SAFE_MAGNITUDE: f64 = 1e130;

#[derive(Clone, Copy, PartialEq)]
pub enum Statistic {
    /// In single precision.
    RealSum,
    Sum,
    Average,
    Variance {
        is_sample: bool,
        is_root: bool,
    },
}

/// The state of `float8_accum`.
#[derive(Clone, Copy)]
struct Moments {
    count: f64,
    sum: f64,
    deviations: f64,
}

#[cold]
fn raise_overflow() {
    let largest = double_word(f64::MAX).into();
    // SAFETY: the function takes two doubles by value.
    unsafe { crate::pg::fmgr::function::call(pg_sys::F_FLOAT8PL, [largest; 2]) };
}

impl Moments {
    /// Negative zero is the identity of addition.
    const EMPTY: Self = Self { count: 0.0, sum: -0.0, deviations: 0.0 };

    #[inline]
    fn with(self, value: f64, statistic: Statistic) -> Self {
        let mut next = Self { count: self.count + 1.0, sum: self.sum + value, ..self };
        match statistic {
            Statistic::RealSum => next.sum = (self.sum as f32 + value as f32).into(),
            Statistic::Sum => {}
            _ if self.count == 0.0 => next.deviations = if value.is_finite() { 0.0 } else { f64::NAN },
            _ => {
                let distance = value * next.count - next.sum;
                next.deviations += distance * distance / (next.count * self.count);
            }
        }
        if next.sum.is_infinite() || next.deviations.is_infinite() {
            if !self.sum.is_infinite() && !value.is_infinite() {
                raise_overflow();
            }
            next.deviations = f64::NAN;
        }
        next
    }

    #[inline]
    fn result(self, statistic: Statistic) -> i64 {
        match statistic {
            Statistic::RealSum => float4_word(self.sum as f32),
            Statistic::Sum => double_word(self.sum),
            // PostgreSQL's average starts from positive zero.
            Statistic::Average => double_word((self.sum + 0.0) / self.count),
            Statistic::Variance { is_sample, is_root } => {
                let variance = self.deviations / (self.count - f64::from(is_sample));
                double_word(if is_root { variance.sqrt() } else { variance })
            }
        }
    }
}

pub struct FloatSum {
    statistic: Statistic,
    is_real: bool,
    /// The state, if frames start with their partition. Otherwise the values are buffered.
    running: Option<Moments>,
    values: Vec<f64>,
    frames: Vec<Range<usize>>,
    may_overflow: bool,
    results: Vec<i64>,
}

orochi_simd::kernel! {
    /// The sums of up to `LANES` frames whose starts and ends ascend.
    fn sums(values: &[f64], frames: &[Range<usize>]) -> [f64; LANES] {
        let (first, last, mut sums) = (&frames[0], &frames[frames.len() - 1], [-0.0; LANES]);
        if frames.len() == LANES && frames.iter().enumerate().all(|(lane, frame)| *frame == (first.start + lane..first.end + lane)) {
            for window in values[first.start..last.end].windows(LANES) {
                sums.iter_mut().zip(window).for_each(|(sum, value)| *sum += value);
            }
            return sums;
        }
        let add = |sum: f64, range: Range<usize>| values[range].iter().fold(sum, |sum, value| sum + value);
        if last.start >= first.end {
            sums.iter_mut().zip(frames).for_each(|(sum, frame)| *sum = add(*sum, frame.clone()));
            return sums;
        }
        sums.iter_mut().zip(frames).for_each(|(sum, frame)| *sum = add(*sum, frame.start..last.start));
        values[last.start..first.end].iter().for_each(|value| sums.iter_mut().for_each(|sum| *sum += value));
        sums.iter_mut().zip(frames).for_each(|(sum, frame)| *sum = add(*sum, first.end..frame.end));
        sums
    }
}

impl FloatSum {
    pub fn new(statistic: Statistic, is_real: bool, is_running: bool) -> Self {
        let (values, frames, results) = Default::default();
        Self {
            statistic,
            is_real,
            running: is_running.then_some(Moments::EMPTY),
            values,
            frames,
            may_overflow: false,
            results,
        }
    }
}

impl Accumulator for FloatSum {
    #[inline]
    fn clear(&mut self) {
        self.running = self.running.and(Some(Moments::EMPTY));
    }

    #[inline]
    fn add(&mut self, argument: &Argument, row: usize) {
        let value = if self.is_real { float4(argument.words[row]).into() } else { double(argument.words[row]) };
        match &mut self.running {
            Some(moments) => *moments = moments.with(value, self.statistic),
            None => {
                self.may_overflow |= value.abs() > SAFE_MAGNITUDE;
                self.values.push(value);
            }
        }
    }

    #[inline]
    fn remove(&mut self, _: &Argument, _: usize) {}

    #[inline]
    fn emit(&mut self, count: i64) -> bool {
        match self.running {
            Some(moments) => self.results.push(moments.result(self.statistic)),
            None => self.frames.push(self.values.len() - count as usize..self.values.len()),
        }
        count > i64::from(matches!(self.statistic, Statistic::Variance { is_sample: true, .. }))
    }

    fn finish(&mut self, nulls: Selection) -> Result<Column, OrochiError> {
        let statistic = self.statistic;
        for frames in self.frames.chunks(LANES) {
            check_for_interrupts();
            if matches!(statistic, Statistic::Sum | Statistic::Average) && !self.may_overflow {
                let result = |(frame, sum): (&Range<usize>, f64)| {
                    Moments { count: frame.len() as f64, sum, deviations: 0.0 }.result(statistic)
                };
                self.results.extend(frames.iter().zip(sums(&self.values, frames)).map(result));
            } else {
                let moments = |frame: &Range<usize>| {
                    self.values[frame.clone()].iter().fold(Moments::EMPTY, |state, value| state.with(*value, statistic))
                };
                self.results.extend(frames.iter().map(|frame| moments(frame).result(statistic)));
            }
        }
        self.values.drain(..self.frames.last().map_or(0, |frame| frame.start));
        self.frames.clear();
        Ok(Column { values: Values::Words(self.results.drain(..).collect()), nulls, same: false })
    }
}
