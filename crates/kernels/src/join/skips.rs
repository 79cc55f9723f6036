//! Skips the build rows of a semi or anti join that have already matched, in amortized almost constant time.
//!
//! The candidates of a key form a list, which other processes may share. So it is not modified. Instead, each marked candidate points to a
//! later one, and these pointers are compressed like the paths of a disjoint-set forest.

use super::NONE;
use crate::aggregate::OutOfMemory;

/// The candidate has not been skipped yet.
const UNKNOWN: u32 = NONE - 1;

/// For each marked candidate, a later one. All candidates between the two are marked.
#[derive(Debug, Default)]
pub struct Skips(Vec<u32>);

impl Skips {
    /// The memory for each candidate.
    pub const ROW_BYTES: usize = size_of::<u32>();

    /// Allocates the pointers, unless that has been done.
    pub fn prepare(&mut self, candidates: usize) -> Result<(), OutOfMemory> {
        self.0.try_reserve_exact(candidates.saturating_sub(self.0.len()))?;
        self.0.resize(candidates, UNKNOWN);
        Ok(())
    }

    /// The first candidate from `from` on that is not marked. A mark must never be removed, and the end of a list must not be marked.
    #[inline]
    pub fn first_unmarked(&mut self, from: u32, is_marked: impl Fn(u32) -> bool, next: impl Fn(u32) -> u32) -> u32 {
        let mut found = from;
        while is_marked(found) {
            let skip = &mut self.0[found as usize];
            if *skip == UNKNOWN {
                *skip = next(found);
            }
            found = *skip;
        }
        let mut passed = from;
        while passed != found {
            passed = std::mem::replace(&mut self.0[passed as usize], found);
        }
        found
    }
}

#[cfg(test)]
mod unit {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn marked_candidates_are_passed_once() {
        const ROWS: u32 = 1000;
        let mut skips = Skips::default();
        skips.prepare(ROWS as usize).expect("memory");
        let visits = Cell::new(0);
        for marked in 0..=ROWS {
            let is_marked = |row| {
                visits.set(visits.get() + 1);
                row < marked
            };
            let found = skips.first_unmarked(0, is_marked, |row| if row + 1 < ROWS { row + 1 } else { NONE });
            assert_eq!(found, if marked < ROWS { marked } else { NONE });
        }
        assert!(visits.get() < 4 * ROWS);
    }
}
