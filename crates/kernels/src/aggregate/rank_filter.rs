//! Spares `min` and `max` of dictionary-encoded strings most comparisons, which are costly under a collation.

use super::{Equality, Key, KeyValue, Members, grow};
use crate::batch::{Column, Kind, MAX_ROWS};
use orochi_encoding::Selection;
use std::cmp::Ordering;

const MAX_VALUES: usize = 2048;
const MAX_BYTES: usize = 512 << 10;
const NONE: u16 = u16::MAX;

/// Ranks each distinct value once.
#[derive(Debug)]
pub struct RankFilter {
    key: Key,
    /// The interned values, best first.
    sorted: Vec<u16>,
    ranks: Vec<u16>,
    /// By group, the best value that has passed.
    best: Vec<u16>,
}

impl RankFilter {
    pub fn new(kind: Kind) -> Self {
        Self { key: Key::new(kind, Equality::Whole), sorted: Vec::new(), ranks: Vec::new(), best: Vec::new() }
    }

    pub fn memory(&self) -> usize {
        self.key.memory() + self.best.capacity() * 2
    }

    /// The rows that beat all earlier ones of their groups. After `None`, for too many values or for a tie, the filter must be dropped.
    pub fn candidates(
        &mut self,
        column: &Column,
        rows: &Selection,
        members: Members<'_>,
        groups: usize,
        compare: &mut dyn FnMut(&[u8], &[u8]) -> Ordering,
    ) -> Option<Selection> {
        let mut words = [0; MAX_ROWS];
        self.key.words(column, rows, &mut words).ok()?;
        grow(&mut self.best, groups, NONE).ok()?;
        let values = self.key.words_used().filter(|values| *values <= MAX_VALUES && self.key.memory() <= MAX_BYTES)?;
        if values > self.sorted.len() {
            let value =
                |number: u16| if let KeyValue::Bytes(bytes) = self.key.value(number.into()) { bytes } else { &[] };
            for new in self.sorted.len() as u16..values as u16 {
                let position = self.sorted.binary_search_by(|known| compare(value(*known), value(new))).err()?;
                self.sorted.insert(position, new);
            }
            self.ranks.resize(values, 0);
            (0..).zip(&self.sorted).for_each(|(rank, number)| self.ranks[usize::from(*number)] = rank);
        }
        Some(rows.filter(|row| {
            let best = &mut self.best[members.of(row) as usize];
            let is_better = self.ranks[words[row] as usize] < *self.ranks.get(usize::from(*best)).unwrap_or(&NONE);
            *best = if is_better { words[row] as u16 } else { *best };
            is_better
        }))
    }
}
