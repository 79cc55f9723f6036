//! `count(DISTINCT x)` of dense integers. The high bits of `x` are a further group key, and each such group has a bitmap of the low bits.

use super::values::push;
use super::{Accumulator, Aggregates, Call, Duplicates, Evaluator};
use crate::execution::expression::Gatherer;
use crate::execution::records::broken;
use crate::execution::vector_aggregate::state::{aggregate_error, out_of_memory};
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::aggregate::{Members, Reader, Value, grow};
use orochi_kernels::batch::{Column, Operand};

/// The number of low bits. A bitmap is as large as a cache line.
pub const BITMAP_SHIFT: u32 = 9;
const WORDS: usize = (1 << BITMAP_SHIFT) / 64;

struct Bitmaps(Vec<[u64; WORDS]>);

fn integers(column: &Column) -> Result<Operand<'_>, OrochiError> {
    column.words().ok_or_else(|| OrochiError::Internal("bitmap count of a non-integer column".into()))
}

impl Accumulator for Bitmaps {
    fn reset(&mut self) {
        self.0 = Vec::new();
    }

    fn memory(&self) -> usize {
        self.0.capacity() * WORDS * 8
    }

    fn grow(&mut self, groups: usize) -> Result<(), OrochiError> {
        grow(&mut self.0, groups, [0; WORDS]).map_err(out_of_memory)
    }

    fn add(&mut self, arguments: &[&Column], rows: &Selection, members: Members<'_>) -> Result<(), OrochiError> {
        let (values, bitmaps) = (integers(arguments[0])?, &mut self.0[..]);
        rows.iter().for_each(|row| {
            let bit = values.get(row) as usize;
            bitmaps[members.of(row) as usize][bit / 64 % WORDS] |= 1 << (bit % 64);
        });
        Ok(())
    }

    fn save(&mut self, group: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(bytemuck::bytes_of(&self.0[group]));
    }

    fn merge(&mut self, group: usize, from: &mut Reader<'_>) -> Result<(), OrochiError> {
        self.0[group].iter_mut().try_for_each(|word| from.word().map(|other| *word |= other as u64)).ok_or_else(broken)
    }

    fn finalize(&mut self, group: usize, out: &mut Gatherer) -> Result<(), OrochiError> {
        push(out, Value::Word(self.0[group].iter().map(|word| i64::from(word.count_ones())).sum()))
    }
}

impl Aggregates {
    /// A single call that counts the distinct low bits of an input column without NULLs.
    pub fn bitmaps(argument: usize) -> Self {
        let evaluator = Evaluator::Accumulator(Box::new(Bitmaps(Vec::new())));
        let call =
            Call { arguments: vec![argument], filter: None, evaluator, duplicates: Duplicates::Kept, generic: None };
        Self { calls: vec![call], ..Self::default() }
    }

    /// Adds partial counts to a call of `count`.
    pub fn add_counts(
        &mut self,
        call: usize,
        counts: &Column,
        rows: &Selection,
        members: Members<'_>,
    ) -> Result<(), OrochiError> {
        let (&Evaluator::Kernel(kernel, _), counts) = (&self.calls[call].evaluator, integers(counts)?) else {
            return Err(super::not_mergeable());
        };
        for row in rows.iter() {
            let state = counts.get(row).to_le_bytes();
            self.kernels[kernel]
                .merge(members.of(row), &mut Reader(&state), &mut self.server)
                .map_err(aggregate_error)?;
        }
        Ok(())
    }
}
