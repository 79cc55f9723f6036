//! Strict aggregates whose state is a few words: regressions, bitwise operations, and sums of intervals.

use super::Accumulator;
use super::values::push;
use crate::execution::expression::Gatherer;
use crate::execution::records::broken;
use crate::execution::vector_aggregate::state::out_of_memory;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::types::interval_value::IntervalValue;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::regression::{self, Statistic};
use orochi_kernels::aggregate::{Members, Reader, Value, grow};
use orochi_kernels::batch::{Column, Operand, double, double_word};

/// Every state starts as zeros, and its first word is the number of inputs.
#[derive(Clone, Copy)]
pub enum Fold {
    Regression(Statistic),
    PairCount,
    /// Accumulates the bits that some input lacks.
    BitAnd,
    BitOr,
    BitXor,
    IntervalSum,
    IntervalAverage,
}

impl Fold {
    pub fn of(aggregate: Oid) -> Option<Self> {
        Some(match aggregate.to_u32() {
            pg_sys::F_CORR => Self::Regression(Statistic::Correlation),
            pg_sys::F_COVAR_POP => Self::Regression(Statistic::PopulationCovariance),
            pg_sys::F_COVAR_SAMP => Self::Regression(Statistic::SampleCovariance),
            pg_sys::F_REGR_AVGX => Self::Regression(Statistic::AverageX),
            pg_sys::F_REGR_AVGY => Self::Regression(Statistic::AverageY),
            pg_sys::F_REGR_INTERCEPT => Self::Regression(Statistic::Intercept),
            pg_sys::F_REGR_SLOPE => Self::Regression(Statistic::Slope),
            pg_sys::F_REGR_R2 => Self::Regression(Statistic::RSquared),
            pg_sys::F_REGR_SXX => Self::Regression(Statistic::Sxx),
            pg_sys::F_REGR_SXY => Self::Regression(Statistic::Sxy),
            pg_sys::F_REGR_SYY => Self::Regression(Statistic::Syy),
            pg_sys::F_BIT_AND_INT2 | pg_sys::F_BIT_AND_INT4 | pg_sys::F_BIT_AND_INT8 => Self::BitAnd,
            pg_sys::F_BIT_OR_INT2 | pg_sys::F_BIT_OR_INT4 | pg_sys::F_BIT_OR_INT8 => Self::BitOr,
            pg_sys::F_BIT_XOR_INT2 | pg_sys::F_BIT_XOR_INT4 | pg_sys::F_BIT_XOR_INT8 => Self::BitXor,
            pg_sys::F_REGR_COUNT => Self::PairCount,
            pg_sys::F_SUM_INTERVAL => Self::IntervalSum,
            pg_sys::F_AVG_INTERVAL => Self::IntervalAverage,
            _ => return None,
        })
    }

    fn width(self) -> usize {
        match self {
            Self::Regression(_) => 6,
            Self::IntervalSum | Self::IntervalAverage => 3,
            _ => 2,
        }
    }
}

pub struct Folds {
    fold: Fold,
    words: Vec<i64>,
}

impl Folds {
    pub fn new(fold: Fold) -> Self {
        Self { fold, words: Vec::new() }
    }

    fn state(&self, group: usize) -> &[i64] {
        &self.words[group * self.fold.width()..][..self.fold.width()]
    }

    fn regressions(&mut self) -> &mut [regression::Sums] {
        bytemuck::cast_slice_mut(&mut self.words)
    }

    #[inline(always)]
    fn add_bits(&mut self, group: usize, count: i64, bits: i64) {
        let [inputs, state] = &mut self.words.as_chunks_mut().0[group];
        *inputs += count;
        *state = if let Fold::BitXor = self.fold { *state ^ bits } else { *state | bits };
    }

    /// An interval is its microseconds, and a word with its days and months.
    #[inline(always)]
    fn add_interval(&mut self, group: usize, count: i64, other: [i64; 2]) {
        let [inputs, time, date] = &mut self.words.as_chunks_mut().0[group];
        // Infinities have extreme months. They and overflows are left to PostgreSQL.
        let months = |date: i64| i16::try_from(date >> 46).is_ok().then_some(date >> 32);
        let sum = || {
            let days = (*date as i32).checked_add(other[1] as i32)?;
            Some([time.checked_add(other[0])?, (months(*date)? + months(other[1])?) << 32 | i64::from(days as u32)])
        };
        [*time, *date] = sum().unwrap_or_else(|| (IntervalValue([*time, *date]) + IntervalValue(other)).0);
        *inputs += count;
    }
}

impl Accumulator for Folds {
    fn reset(&mut self) {
        self.words = Vec::new();
    }

    fn memory(&self) -> usize {
        self.words.capacity() * 8
    }

    fn grow(&mut self, groups: usize) -> Result<(), OrochiError> {
        grow(&mut self.words, groups * self.fold.width(), 0).map_err(out_of_memory)
    }

    fn add(&mut self, arguments: &[&Column], rows: &Selection, members: Members<'_>) -> Result<(), OrochiError> {
        let rows = arguments.iter().fold(*rows, |rows, argument| rows.and_not(&argument.null_rows()));
        let words = |argument: usize| arguments[argument].words().unwrap_or(Operand::Same(0));
        match self.fold {
            Fold::Regression(_) => {
                let (y, x, states) = (words(0), words(1), self.regressions());
                let add = |row| {
                    regression::add(&mut states[members.of(row) as usize], double(y.get(row)), double(x.get(row)))
                };
                return rows.iter().all(add).ok_or(OrochiError::FloatOverflow);
            }
            Fold::IntervalSum | Fold::IntervalAverage => {
                for row in rows.iter() {
                    if let Value::Bytes(interval) = Value::of(arguments[0], row) {
                        self.add_interval(members.of(row) as usize, 1, bytemuck::pod_read_unaligned(interval));
                    }
                }
            }
            fold => {
                let (values, flip) = (words(0), -i64::from(matches!(fold, Fold::BitAnd)));
                rows.iter().for_each(|row| self.add_bits(members.of(row) as usize, 1, values.get(row) ^ flip));
            }
        }
        Ok(())
    }

    fn save(&mut self, group: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(bytemuck::cast_slice(self.state(group)));
    }

    fn merge(&mut self, group: usize, from: &mut Reader<'_>) -> Result<(), OrochiError> {
        let mut other = [0; 6];
        for word in &mut other[..self.fold.width()] {
            *word = from.word().ok_or_else(broken)?;
        }
        match self.fold {
            Fold::Regression(_) => regression::merge(&mut self.regressions()[group], &other.map(double))
                .ok_or(OrochiError::FloatOverflow)?,
            Fold::IntervalSum | Fold::IntervalAverage => self.add_interval(group, other[0], [other[1], other[2]]),
            _ => self.add_bits(group, other[0], other[1]),
        }
        Ok(())
    }

    fn finalize(&mut self, group: usize, out: &mut Gatherer) -> Result<(), OrochiError> {
        let state = self.state(group);
        let word = match self.fold {
            Fold::PairCount => Some(state[0]),
            _ if state[0] == 0 => None,
            Fold::Regression(statistic) => regression::result(&self.regressions()[group], statistic).map(double_word),
            Fold::BitAnd => Some(!state[1]),
            Fold::BitOr | Fold::BitXor => Some(state[1]),
            Fold::IntervalSum => return out.push_image(bytemuck::cast_slice(&state[1..])),
            Fold::IntervalAverage => {
                let IntervalValue(average) = IntervalValue([state[1], state[2]]) / state[0] as f64;
                return out.push_image(bytemuck::bytes_of(&average));
            }
        };
        push(out, word.map_or(Value::Null, Value::Word))
    }
}
