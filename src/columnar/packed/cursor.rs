//! Searches and walks the packed entries of an index.

use super::{Packed, Run};
use crate::columnar::store::key::RowNumber;
use crate::columnar::sys::conditions::Conditions;
use crate::pg::check_for_interrupts;
use crate::pg::index::btree::Entry;
use std::cmp::Ordering;

/// After this many consecutive mismatches, a scan skips ahead with a search from the root.
const MAX_STEPS: u32 = 8;

/// An entry of a run.
#[derive(Clone)]
pub struct Position {
    run: Run,
    at: usize,
}

impl Position {
    pub fn entry(&self) -> impl Entry {
        self.run.entry(self.at)
    }

    pub fn row(&self) -> RowNumber {
        self.run.row(self.at)
    }
}

pub struct Cursor<'r> {
    packed: Packed<'r>,
    /// From the root to a leaf. Empty before the first search, and beyond either end.
    path: Vec<Position>,
}

impl<'r> Cursor<'r> {
    pub fn new(packed: Packed<'r>) -> Self {
        Self { packed, path: Vec::new() }
    }

    pub fn current(&self) -> Option<&Position> {
        self.path.last()
    }

    /// Moves to the adjacent entry.
    pub fn step(&mut self, forward: bool) {
        while let Some(last) = self.path.last_mut() {
            last.at = if forward { last.at + 1 } else { last.at.wrapping_sub(1) };
            if last.at < last.run.len() {
                break;
            }
            self.path.pop();
        }
        while let Some(child) = self.current().and_then(|parent| parent.run.child(parent.at)) {
            check_for_interrupts();
            let run = self.packed.run(child);
            self.path.push(Position { at: if forward { 0 } else { run.len() - 1 }, run });
        }
    }

    /// Moves to the first entry in a direction that is not skipped. The skipped entries must all come before the others.
    fn seek(&mut self, forward: bool, skips: impl Fn(&Position) -> bool) {
        self.path.clear();
        let (mut next, mut low) = (Some(self.packed.header.root), 0);
        while let Some(offset) = next {
            check_for_interrupts();
            let mut probe = Position { run: self.packed.run(offset), at: 0 };
            let mut high = probe.run.len();
            low = 0;
            while low < high {
                probe.at = low.midpoint(high);
                if skips(&probe) == forward { low = probe.at + 1 } else { high = probe.at }
            }
            probe.at = low.saturating_sub(1);
            next = probe.run.child(probe.at);
            self.path.push(probe);
        }
        // This is the last entry left of the boundary, or the first of the index if there is none.
        if forward == (low > 0) {
            self.step(forward);
        }
    }

    pub fn seek_first(&mut self) {
        self.seek(true, |_| false);
    }

    /// Moves to the first entry at or after a key and row number.
    pub fn seek_key(&mut self, key: &impl Entry, row: RowNumber) {
        let index = self.packed.index;
        self.seek(true, |other| index.compare(&other.entry(), key).then_with(|| other.row().cmp(&row)).is_lt());
    }

    /// Moves to the next matching entry, or to the first one in that direction if there is no current entry.
    pub fn advance(&mut self, conditions: &Conditions, forward: bool) -> Option<&Position> {
        if self.path.is_empty() {
            self.seek(forward, |other| conditions.is_past_end(&other.entry(), !forward));
        } else {
            self.step(forward);
        }
        let mut steps = 0;
        loop {
            let Some(mismatch) = conditions.mismatch(&self.current()?.entry()) else { return self.current() };
            let failed = self.current()?.clone();
            steps += 1;
            if conditions.is_past_end(&failed.entry(), forward) {
                self.path.clear();
            } else if steps < MAX_STEPS {
                self.step(forward);
            } else {
                let ahead = if forward { Ordering::Greater } else { Ordering::Less };
                self.seek(forward, |other| mismatch.locate(&other.entry(), &failed.entry()) != ahead);
                steps = 0;
            }
        }
    }
}
