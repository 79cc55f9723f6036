//! Builds a column from small numerics.

use super::datums::align_scales;
use orochi_encoding::Decimal;
use orochi_kernels::batch::Decimals;

/// Decimals of the rows so far.
#[derive(Default)]
pub struct DecimalList {
    integers: Vec<i64>,
    /// That of all of them; `None` if there are NULLs only.
    scale: Option<u8>,
    /// That of each, if they differ.
    scales: Vec<u8>,
}

impl DecimalList {
    pub fn reserve(&mut self, rows: usize) {
        self.integers.reserve(rows);
    }

    /// Adds one.
    #[inline]
    pub fn push(&mut self, decimal: Decimal) {
        if self.scale != Some(decimal.scale) || !self.scales.is_empty() {
            self.push_scale(decimal.scale);
        }
        self.integers.push(decimal.value);
    }

    fn push_scale(&mut self, scale: u8) {
        if let Some(known) = self.scale {
            self.scales.resize(self.integers.len(), known);
            self.scales.push(scale);
        } else {
            self.scale = Some(scale);
        }
    }

    /// Adds a NULL.
    pub fn push_null(&mut self) {
        if let Some(last) = self.scales.last() {
            self.scales.push(*last);
        }
        self.integers.push(0);
    }

    pub fn push_nulls(&mut self, count: usize) {
        self.integers.resize(self.integers.len() + count, 0);
        if let Some(last) = self.scales.last().copied() {
            self.scales.resize(self.integers.len(), last);
        }
    }

    /// All of them, each as it was added; NULLs are zeros.
    pub fn iter(&self) -> impl Iterator<Item = Decimal> {
        let all = self.scale.unwrap_or_default();
        let scale = move |row| self.scales.get(row).copied().unwrap_or(all);
        self.integers.iter().enumerate().map(move |(row, value)| Decimal { value: *value, scale: scale(row) })
    }

    /// Takes all of them out, with one scale; `None`, and they stay, if one gets too large.
    pub fn take(&mut self) -> Option<Decimals> {
        match self.scales.iter().max() {
            None => Some(Decimals::new(std::mem::take(&mut self.integers), self.scale.unwrap_or_default())),
            Some(most) => align_scales(&self.iter().map(Some).collect::<Vec<_>>(), *most),
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn scales_are_those_that_were_added() {
        let decimal = |value, scale| Decimal { value, scale };
        let mut list = DecimalList::default();
        list.push_null();
        for (value, scale) in [(150, 2), (7, 2)] {
            list.push(decimal(value, scale));
        }
        assert_eq!(list.iter().collect::<Vec<_>>(), [decimal(0, 2), decimal(150, 2), decimal(7, 2)]);
        list.push(decimal(2, 0));
        list.push_null();
        list.push(decimal(12345, 4));
        let found: Vec<Decimal> = list.iter().collect();
        assert_eq!(found[1..4], [decimal(150, 2), decimal(7, 2), decimal(2, 0)]);
        let aligned = list.take().unwrap();
        assert_eq!((aligned.scale, aligned.integers.to_vec()), (4, vec![0, 15000, 700, 20000, 0, 12345]));
        list.push(decimal(i64::MAX, 0));
        assert!(list.take().is_none());
        assert_eq!(list.iter().last(), Some(decimal(i64::MAX, 0)));
    }

    #[test]
    fn nulls_have_no_scale() {
        let mut list = DecimalList::default();
        list.push_null();
        list.push(Decimal { value: 150, scale: 2 });
        list.push_null();
        let taken = list.take().unwrap();
        assert_eq!((taken.integers.to_vec(), taken.scale, taken.shown), (vec![0, 150, 0], 2, None));
    }
}
