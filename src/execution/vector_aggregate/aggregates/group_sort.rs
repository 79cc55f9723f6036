//! Applies ORDER BY and DISTINCT to the collected rows of one group at a time.

use super::collection::Collection;
use super::comparator::{Class, Comparator};
use crate::execution::vector_aggregate::state::out_of_memory;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_kernels::aggregate::{Equality, Interner, Value, ValueBuffer, grow, interval_span};
use std::cmp::Ordering;
use std::ops::Range;

/// For groups of this size, ranking all distinct values once beats comparing within each group.
const RANKED_GROUP_ROWS: usize = 128;

/// A prefix of the sort key, and the row.
pub type Entry = (i64, u32);

/// Integers that sort as a column's non-null values do.
enum Keys {
    /// [`Comparator::key`] of its numbers.
    Numbers,
    Ranks(Vec<i64>),
    None,
}

impl Keys {
    fn new(comparator: &mut Comparator, column: &ValueBuffer, ranks_all: bool) -> Result<Self, OrochiError> {
        if column.numbers().is_some() && comparator.orders_numbers() {
            return Ok(Self::Numbers);
        }
        if !ranks_all && !column.has_dictionary() && comparator.class != Class::Interval {
            return Ok(Self::None);
        }
        let mut keys = Vec::new();
        grow(&mut keys, column.len(), 0).map_err(out_of_memory)?;

        let distinct = if let Some((entries, codes)) = column.dictionary() {
            keys.copy_from_slice(codes);
            entries
        } else if comparator.class == Class::Interval {
            for (row, key) in keys.iter_mut().enumerate() {
                let Value::Bytes(image) = column.get(row) else { continue };
                let Ok(span) = i64::try_from(interval_span(image)) else { return Ok(Self::None) };
                *key = comparator.key(span);
            }
            return Ok(Self::Ranks(keys));
        } else {
            let (mut interner, mut distinct) = (Interner::new(Equality::Whole), Vec::new());
            for (row, key) in keys.iter_mut().enumerate() {
                check_for_interrupts();
                let value = column.get(row);
                let image = match &value {
                    Value::Null => continue,
                    Value::Decimal(_) => return Ok(Self::None),
                    Value::Word(word) => bytemuck::bytes_of(word),
                    Value::Bytes(image) => image,
                };
                *key = interner.number(image).map_err(out_of_memory)?.into();
                grow(&mut distinct, interner.len(), value).map_err(out_of_memory)?;
            }
            distinct
        };
        let ranks = comparator.ranks(&distinct)?;
        keys.iter_mut().for_each(|key| *key = ranks.get(*key as usize).copied().unwrap_or(0));
        Ok(Self::Ranks(keys))
    }
}

pub struct GroupSort {
    pub comparators: Vec<Comparator>,
    is_distinct: bool,
    /// Computed on first use.
    keys: Vec<Keys>,
    pub entries: Vec<Entry>,
}

impl GroupSort {
    pub fn new(comparators: Vec<Comparator>, is_distinct: bool) -> Self {
        Self { comparators, is_distinct, keys: Vec::new(), entries: Vec::new() }
    }

    pub fn reset(&mut self) {
        (self.keys, self.entries) = (Vec::new(), Vec::new());
    }

    /// Sorts rows into `entries`. Given ascending `positions`, only the entries at those are guaranteed.
    pub fn sort(
        &mut self,
        collection: &Collection,
        rows: Range<usize>,
        positions: Option<&[usize]>,
    ) -> Result<(), OrochiError> {
        for comparator in &mut self.comparators[self.keys.len()..] {
            let ranks_all = self.keys.is_empty() && collection.rows_per_group() >= RANKED_GROUP_ROWS;
            self.keys.push(Keys::new(comparator, &collection.columns[comparator.argument], ranks_all)?);
        }
        let mut entries = std::mem::take(&mut self.entries);
        entries.clear();
        entries.try_reserve(rows.len()).map_err(|error| out_of_memory(error.into()))?;
        entries.extend(rows.map(|row| (0, row as u32)));
        let is_exact = self.set_prefixes(collection, &mut entries);
        match positions.filter(|_| is_exact) {
            Some(positions) => select(&mut entries, positions, 0, &|entry| entry.0),
            None => entries.sort_unstable_by_key(|entry| entry.0),
        }
        if !is_exact {
            for ties in entries.chunk_by_mut(|a, b| a.0 == b.0) {
                ties.sort_unstable_by(|a, b| self.compare(collection, a.1, b.1));
            }
        }
        if self.is_distinct {
            entries.dedup_by(|a, b| a.0 == b.0 && (is_exact || self.compare(collection, a.1, b.1).is_eq()));
        }
        self.entries = entries;
        Ok(())
    }

    /// Returns whether the prefixes determine the order.
    fn set_prefixes(&self, collection: &Collection, entries: &mut [Entry]) -> bool {
        let Some(first) = self.comparators.first() else {
            entries.iter_mut().for_each(|(key, row)| *key = (*row).into());
            return true;
        };
        let column = &collection.columns[first.argument];
        match (&self.keys[0], column.numbers()) {
            (Keys::Numbers, Some(numbers)) => {
                entries.iter_mut().for_each(|(key, row)| *key = first.key(numbers[*row as usize]))
            }
            (Keys::Ranks(ranks), _) => entries.iter_mut().for_each(|(key, row)| *key = ranks[*row as usize]),
            _ => return false,
        }
        let mut is_exact = self.comparators.len() == 1;
        if column.has_nulls() {
            let null = if first.nulls_first { i64::MIN } else { i64::MAX };
            for (key, row) in entries {
                is_exact &= *key != null;
                *key = if column.is_null(*row as usize) { null } else { *key };
            }
        }
        is_exact
    }

    pub fn compare(&mut self, collection: &Collection, a: u32, b: u32) -> Ordering {
        check_for_interrupts();
        let (a, b) = (a as usize, b as usize);
        for (comparator, keys) in self.comparators.iter_mut().zip(&self.keys) {
            let column = &collection.columns[comparator.argument];
            let order = match keys {
                Keys::Ranks(ranks) if !column.is_null(a) && !column.is_null(b) => ranks[a].cmp(&ranks[b]),
                _ => comparator.compare(column.get(a), column.get(b)),
            };
            if order.is_ne() {
                return order;
            }
        }
        Ordering::Equal
    }
}

/// Puts the items that a sort would put there at strictly ascending `positions`. The slice starts at position `offset`.
pub fn select<T>(items: &mut [T], positions: &[usize], offset: usize, key: &impl Fn(&T) -> i64) {
    let (before, [middle, after @ ..]) = positions.split_at(positions.len() / 2) else { return };
    check_for_interrupts();
    let (lower, _, upper) = items.select_nth_unstable_by_key(middle - offset, key);
    select(lower, before, offset, key);
    select(upper, after, middle + 1, key);
}
