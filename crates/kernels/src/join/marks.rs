//! A set of rows of the build side.

use std::sync::atomic::{AtomicU64, Ordering};

/// Rows that were met, one bit for each.
#[derive(Debug)]
pub enum Marks {
    /// By this process.
    Own(Vec<u64>),
    /// By any of several.
    Common(&'static [AtomicU64]),
}

impl Default for Marks {
    fn default() -> Self {
        Marks::Own(Vec::new())
    }
}

impl Marks {
    /// None of so many rows.
    pub fn none(rows: usize) -> Self {
        Marks::Own(vec![0; Self::words_of(rows)])
    }

    /// Words that the bits of so many rows take.
    pub fn words_of(rows: usize) -> usize {
        rows.div_ceil(64)
    }

    /// Adds a row.
    #[inline]
    pub fn set(&mut self, row: u32) {
        let (place, bit) = (row as usize / 64, 1 << (row % 64));
        match self {
            Marks::Own(words) => words.get_mut(place).into_iter().for_each(|word| *word |= bit),
            Marks::Common(words) => {
                if let Some(word) = words.get(place).filter(|word| word.load(Ordering::Relaxed) & bit == 0) {
                    word.fetch_or(bit, Ordering::Relaxed);
                }
            }
        }
    }

    /// Whether a row is among them. What another process has added is certain to be seen only when both have met since.
    #[inline]
    pub fn contains(&self, row: u32) -> bool {
        let place = row as usize / 64;
        let word = match self {
            Marks::Own(words) => words.get(place).copied(),
            Marks::Common(words) => words.get(place).map(|word| word.load(Ordering::Relaxed)),
        };
        word.is_some_and(|word| word >> (row % 64) & 1 == 1)
    }

    /// Bytes held.
    pub fn memory(&self) -> usize {
        match self {
            Marks::Own(words) => words.capacity() * 8,
            Marks::Common(words) => words.len() * 8,
        }
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    fn check(mut marks: Marks) {
        marks.set(0);
        marks.set(64);
        marks.set(129);
        marks.set(1000);
        let found: Vec<u32> = (0..200).filter(|row| marks.contains(*row)).collect();
        assert_eq!(found, [0, 64, 129]);
    }

    #[test]
    fn rows_are_told_apart() {
        check(Marks::none(130));
        static WORDS: [AtomicU64; 3] = [const { AtomicU64::new(0) }; 3];
        check(Marks::Common(&WORDS));
    }
}
