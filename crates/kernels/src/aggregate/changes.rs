//! Detects runs of equal keys, so that only the first row of each run needs a group lookup.

use crate::batch::{Column, MAX_ROWS, Values};
use orochi_encoding::Selection;
use orochi_simd::kernel;

/// Rows of which one is asked for its group, if so many next to each other have the same keys on average.
const SHORT_RUN: usize = 4;

/// The rows of a batch whose keys may be others than those of the row before.
pub struct Changes {
    differs: [bool; MAX_ROWS],
    /// The same of what is kept in bits.
    edges: Selection,
}

impl Changes {
    /// There are no keys yet.
    pub fn none() -> Self {
        Self { differs: [false; MAX_ROWS], edges: Selection::none() }
    }

    /// Adds those of a key column; false if its values do not tell: see [`Self::add_words`]. Values that are equal may count as a change.
    pub fn add(&mut self, column: &Column) -> bool {
        if column.same {
            return true;
        }
        if !column.nulls.is_empty() {
            self.edges = self.edges.or(&edges(&column.nulls));
        }
        match &column.values {
            Values::Words(words) => mark(words, &mut self.differs),
            Values::Decimals(decimals) => mark(&decimals.integers, &mut self.differs),
            Values::Truth(truth) => self.edges = self.edges.or(&edges(truth)),
            Values::Bytes(bytes) => match &bytes.codes {
                Some(codes) => mark(codes, &mut self.differs),
                // A join repeats build rows by their offsets.
                None if bytes.starts.windows(2).take(32).any(|pair| pair[0] == pair[1] && pair[0] != 0) => {
                    mark(&bytes.starts, &mut self.differs)
                }
                None => return false,
            },
        }
        true
    }

    /// Adds those of a key column by the words that stand for its values.
    pub fn add_words(&mut self, words: &[u64; MAX_ROWS]) {
        mark(words, &mut self.differs);
    }

    /// The rows that begin a run, if these are few.
    pub fn heads(&self, rows: &Selection) -> Option<Selection> {
        let most = rows.count() / SHORT_RUN;
        if most == 0 {
            return None;
        }
        let mut differs = Selection::first(MAX_ROWS);
        differs.keep(&self.differs, |differs| *differs);
        differs.insert(0);
        let heads = next_selected(&differs.or(&self.edges), rows);
        (heads.count() <= most).then_some(heads)
    }
}

/// Moves each mark to the first of `rows` at or after it. An addition carries it across the gap.
fn next_selected(marks: &Selection, rows: &Selection) -> Selection {
    let (mut words, mut carry) = (*marks.words(), false);
    for (word, selected) in words.iter_mut().zip(rows.words()) {
        let sum;
        (sum, carry) = (*word & !selected).carrying_add(!selected, carry);
        *word = (*word | sum) & selected;
    }
    Selection::from_words(words)
}

/// The rows behind those of the set.
fn behind(set: &Selection) -> Selection {
    let (mut words, mut before) = (*set.words(), 0);
    for word in &mut words {
        let shifted = *word << 1 | before >> 63;
        before = std::mem::replace(word, shifted);
    }
    Selection::from_words(words)
}

/// The rows that are in the set where the one before is not, or the other way round.
fn edges(set: &Selection) -> Selection {
    let behind = behind(set);
    set.and_not(&behind).or(&behind.and_not(set))
}

kernel! {
    fn mark<T: PartialEq>(values: &[T], differs: &mut [bool; MAX_ROWS]) {
        for ((differs, previous), value) in differs[1..].iter_mut().zip(values).zip(values.get(1..).unwrap_or_default()) {
            *differs |= previous != value;
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use crate::batch::Decimals;

    #[test]
    fn every_change_is_seen() {
        let set = |holds: fn(usize) -> bool| {
            let mut set = Selection::none();
            (0..MAX_ROWS).filter(|row| holds(*row)).for_each(|row| set.insert(row));
            set
        };
        let words = |every: i64| (0..MAX_ROWS as i64).map(|row| row / every).collect::<Vec<i64>>();
        let columns = [
            Column { values: Values::Words(words(100).into()), nulls: set(|row| row / 64 == 3), same: false },
            Column { values: Values::Decimals(Decimals::new(words(130), 2)), nulls: Selection::none(), same: false },
            Column::truth(set(|row| row / 77 % 2 == 1), Selection::none()),
            Column { values: Values::Words(vec![7].into()), nulls: Selection::none(), same: true },
        ];
        let mut changes = Changes::none();
        assert!(columns.iter().all(|column| changes.add(column)));
        let mut rows = Selection::first(1000);
        [0, 500, 510].into_iter().chain(560..790).for_each(|row| rows.remove(row));
        let heads = changes.heads(&rows).expect("few changes");
        let key = |row: usize| (row / 100, row / 130, row / 77 % 2, row / 64 == 3);
        for row in rows.iter() {
            let begins = rows.before(row).is_none_or(|previous| key(row) != key(previous));
            assert_eq!(heads.contains(row), begins, "{row}");
        }
        changes.add_words(&std::array::from_fn(|row| row as u64));
        assert_eq!(changes.heads(&rows), None);
    }
}
