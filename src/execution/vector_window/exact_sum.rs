//! `sum` and `avg` with a numeric result, over moving frames.

use super::aggregate::{Accumulator, Argument};
use super::numerics::{NumericColumn, divide, render};
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::memory::ScratchContext;
use crate::pg::types::numeric_value::Numeric;
use orochi_encoding::{NumericParts, Selection};
use orochi_kernels::batch::{Column, Decimals, Values};
use orochi_kernels::order::Value;
use orochi_kernels::wide::{MAX_SCALE, POWERS, Wide};

#[derive(Default)]
pub struct ExactSum {
    is_average: bool,
    /// The total is `sum`, scaled by `scale`, plus the numeric `overflow`.
    sum: i128,
    scale: usize,
    overflow: Option<Vec<u8>>,
    /// The number of values with each display scale. The result has the largest.
    scales: Vec<i64>,
    /// The numbers of NaN, infinity and negative infinity.
    specials: [i64; 3],
    results: NumericColumn,
}

#[derive(Clone, Copy)]
enum Operation<'a> {
    Add(&'a [u8]),
    Subtract(&'a [u8]),
    Divide(&'a [u8]),
    Round(usize),
}

impl Operation<'_> {
    fn apply(self, numeric: &[u8]) -> Vec<u8> {
        check_for_interrupts();
        let _scratch = ScratchContext::enter();
        // SAFETY: each image is a value of a numeric column, a rendered integer, or an earlier result.
        let of = |image| unsafe { Numeric::from_image(image) };
        let result = match self {
            Self::Add(other) => of(numeric) + of(other),
            Self::Subtract(other) => of(numeric) - of(other),
            Self::Divide(other) => of(numeric) / of(other),
            Self::Round(scale) => of(numeric).round(scale as i32),
        };
        result.image().to_vec()
    }
}

impl ExactSum {
    pub fn new(is_average: bool) -> Self {
        Self { is_average, ..Self::default() }
    }

    /// `sign` is 1 to add a value and -1 to remove it.
    #[inline(always)]
    fn change(&mut self, argument: &Argument, row: usize, sign: i64) {
        let (stored, shown) = match &argument.column.values {
            Values::Decimals(Decimals { scale, shown: Some(shown), .. }) => {
                (Some(*scale), usize::from(shown[argument.column.place(row)]))
            }
            _ => (argument.scale, self.scale),
        };
        if stored == Some(self.scale as u8)
            && let Some(count) = self.scales.get_mut(shown)
            && let Some(sum) = self.sum.checked_add(i128::from(argument.words[row]) * i128::from(sign))
        {
            (self.sum, *count) = (sum, *count + sign);
        } else if let Some(value) = Value::of(&argument.column, row) {
            self.change_any(value, sign);
        }
    }

    fn change_any(&mut self, value: Value<'_>, sign: i64) {
        let (integer, scale) = match value {
            Value::Word(word) => (Some(word.into()), 0),
            Value::Decimal(decimal) => (Some(decimal.value.into()), decimal.scale.into()),
            Value::Bytes(image) => match NumericParts::of(image) {
                Some(NumericParts::Finite { scale, .. }) => {
                    (Wide::parse(image).map(|wide| wide.value), usize::from(scale))
                }
                Some(NumericParts::Infinite { negative }) => return self.specials[1 + usize::from(negative)] += sign,
                _ => return self.specials[0] += sign,
            },
        };
        if self.scales.len() <= scale {
            self.scales.resize(scale + 1, 0);
        }
        self.scales[scale] += sign;
        let common = self.scale.max(scale);
        let sum = integer.filter(|_| common <= MAX_SCALE as usize).and_then(|integer| {
            let term = integer.checked_mul(POWERS[common - scale].cast_signed() * i128::from(sign))?;
            self.sum.checked_mul(POWERS[common - self.scale].cast_signed())?.checked_add(term)
        });
        if let Some(sum) = sum {
            (self.sum, self.scale) = (sum, common);
            return;
        }
        let mut buffer = [0; 16];
        let image =
            if let Value::Bytes(image) = value { image } else { render(integer.unwrap_or(0), scale, &mut buffer) };
        let operation = if sign > 0 { Operation::Add(image) } else { Operation::Subtract(image) };
        self.overflow = Some(operation.apply(self.overflow.as_deref().unwrap_or(render(0, 0, &mut [0; 16]))));
    }

    /// The result by PostgreSQL's arithmetic.
    #[cold]
    fn image(&self, scale: usize, count: i64) -> Vec<u8> {
        let special = |header: u8| vec![6 << 2, 0, 0, 0, 0, header];
        match self.specials {
            [0, 0, 0] => {}
            [0, _, 0] => return special(0xd0),
            [0, 0, _] => return special(0xf0),
            _ => return special(0xc0),
        }
        let mut total = render(self.sum, self.scale, &mut [0; 16]).to_vec();
        if let Some(overflow) = &self.overflow {
            total = Operation::Add(overflow).apply(&total);
        }
        total = Operation::Round(scale).apply(&total);
        if self.is_average { Operation::Divide(render(count.into(), 0, &mut [0; 16])).apply(&total) } else { total }
    }
}

impl Accumulator for ExactSum {
    #[inline]
    fn clear(&mut self) {
        (self.sum, self.overflow, self.specials) = (0, None, [0; 3]);
        self.scales.fill(0);
    }

    #[inline]
    fn add(&mut self, argument: &Argument, row: usize) {
        self.change(argument, row, 1);
    }

    #[inline]
    fn remove(&mut self, argument: &Argument, row: usize) {
        self.change(argument, row, -1);
    }

    #[inline]
    fn emit(&mut self, count: i64) -> bool {
        if count == 0 {
            self.results.push(0, 0);
            return false;
        }
        while self.scales.last() == Some(&0) {
            self.scales.pop();
        }
        let scale = self.scales.len().saturating_sub(1);
        let mut result = None;
        if self.overflow.is_none() && self.specials.iter().all(|count| *count == 0) {
            if scale < self.scale {
                (self.sum, self.scale) = (self.sum / POWERS[self.scale - scale].cast_signed(), scale);
            }
            result = if self.is_average { divide(self.sum, scale, count) } else { Some((self.sum, scale)) };
        }
        match result {
            Some((value, scale)) => self.results.push(value, scale),
            None => self.results.push_image(self.image(scale, count)),
        }
        true
    }

    fn finish(&mut self, nulls: Selection) -> Result<Column, OrochiError> {
        self.results.finish(nulls)
    }
}
