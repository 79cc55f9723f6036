//! Transition states of exact sums. They take 16 bytes per group while all sums have one scale and fit in 64 bits, and 32 bytes otherwise.

use super::members::prefetch_states;
use super::wide_decimal::shifted;
use super::{OutOfMemory, grow};
use crate::batch::{MAX_ROWS, Operand};
use orochi_encoding::Selection;
use std::ops::Range;

/// A sum as an integer with decimal places, of so many values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sum {
    pub total: i128,
    pub count: u64,
    pub scale: u8,
    /// The most places that a value shows; the sum has no others.
    pub shown: u8,
}

impl Sum {
    /// Adds; false if the sum might not fit.
    #[inline(always)]
    pub fn add(&mut self, value: i128, scale: u8, shown: u8, count: u64) -> bool {
        let value = if scale == self.scale { Some(value) } else { self.align(value, scale) };
        let Some(total) = value.and_then(|value| self.total.checked_add(value)) else { return false };
        self.total = total;
        self.count += count;
        self.shown = self.shown.max(shown);
        true
    }

    /// Brings the sum and a value to the larger of their scales, and returns the value.
    #[inline(always)]
    fn align(&mut self, value: i128, scale: u8) -> Option<i128> {
        if scale < self.scale {
            return shifted(value, self.scale - scale);
        }
        self.total = shifted(self.total, scale - self.scale)?;
        self.scale = scale;
        Some(value)
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct NarrowSum {
    total: i64,
    count: u64,
}

impl NarrowSum {
    #[inline(always)]
    fn add(&mut self, value: i64, count: u64) -> bool {
        let Some(total) = self.total.checked_add(value) else { return false };
        *self = Self { total, count: self.count + count };
        true
    }
}

/// At most one of the two arrays has elements.
#[derive(Debug, Default)]
pub struct SumStates {
    narrow: Vec<NarrowSum>,
    /// The scale of all narrow sums, which the first value determines.
    scale: Option<u8>,
    wide: Vec<Sum>,
}

impl SumStates {
    pub fn len(&self) -> usize {
        self.narrow.len() + self.wide.len()
    }

    pub fn memory(&self) -> usize {
        self.narrow.capacity() * size_of::<NarrowSum>() + self.wide.capacity() * size_of::<Sum>()
    }

    pub fn grow(&mut self, groups: usize) -> Result<(), OutOfMemory> {
        if self.wide.is_empty() {
            grow(&mut self.narrow, groups, NarrowSum::default())
        } else {
            grow(&mut self.wide, groups, Sum::default())
        }
    }

    #[inline]
    pub fn get(&self, group: usize) -> Sum {
        let Some(&NarrowSum { total, count }) = self.narrow.get(group) else {
            return self.wide.get(group).copied().unwrap_or_default();
        };
        let scale = self.scale.filter(|_| count > 0).unwrap_or(0);
        Sum { total: total.into(), count, scale, shown: scale }
    }

    pub fn range(&self, groups: Range<usize>) -> Option<impl ExactSizeIterator<Item = Sum> + Clone> {
        (groups.end <= self.len()).then(|| groups.map(|group| self.get(group)))
    }

    /// Returns false, and changes no sum, if the addition needs [`Self::widened`].
    #[inline]
    pub fn add_narrow(&mut self, group: usize, Sum { total, count, scale, shown }: Sum) -> bool {
        let (Some(sum), Ok(total)) = (self.narrow.get_mut(group), i64::try_from(total)) else { return false };
        scale == shown && *self.scale.get_or_insert(scale) == scale && sum.add(total, count)
    }

    /// Adds the value of each row to its group, and returns the rows that need [`Self::widened`].
    pub fn add_rows(&mut self, values: Operand<'_>, scale: u8, rows: &Selection, groups: &[u32]) -> Selection {
        if self.narrow.is_empty() || rows.is_empty() || *self.scale.get_or_insert(scale) != scale {
            prefetch_states(&self.wide, rows, groups);
            return *rows;
        }
        let (sums, mut rest) = (self.narrow.as_mut_slice(), Selection::none());
        prefetch_states(sums, rows, groups);
        let mut add = |row: usize, group: u32, value: i64| {
            if !sums[group as usize].add(value, 1) {
                rest.insert(row)
            }
        };
        // Arrays of a whole batch need no bounds checks.
        if let Operand::Each(values) = values
            && let (Some(values), Some(groups)) = (values.first_chunk::<MAX_ROWS>(), groups.first_chunk::<MAX_ROWS>())
        {
            rows.iter().for_each(|row| add(row, groups[row], values[row]));
        } else {
            rows.iter().for_each(|row| add(row, groups[row], values.get(row)));
        }
        rest
    }

    /// Switches to the 32-byte form for good.
    #[inline]
    pub fn widened(&mut self) -> Result<&mut [Sum], OutOfMemory> {
        if !self.narrow.is_empty() {
            self.widen()?;
        }
        Ok(&mut self.wide)
    }

    #[cold]
    fn widen(&mut self) -> Result<(), OutOfMemory> {
        let mut wide = Vec::new();
        wide.try_reserve_exact(self.narrow.len())?;
        wide.extend((0..self.narrow.len()).map(|group| self.get(group)));
        (self.narrow, self.wide) = (Vec::new(), wide);
        Ok(())
    }
}
