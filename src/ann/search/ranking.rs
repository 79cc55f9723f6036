//! Exact reranking: turns rounds of candidates into batches of sorted rows.
//!
//! The first batch is as large as the query's LIMIT, and no row is returned before its batch is full. A near row that
//! turns up in a late round therefore still takes its proper place. One that turns up in a later batch is skipped, and a
//! complete scan then asks to be restarted.
//!
//! Under a distance limit, a round without a candidate within it suggests that no row is left, but does not prove it. A complete
//! scan that needs more rows then sweeps the rest of the index.

use super::Mode;
use crate::ann::indexed::Tid;
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

/// Size of the first batch of a scan without LIMIT that need not be complete.
const DEFAULT_BATCH: usize = 16;

/// A row, with a lower bound of the distance operator's result.
#[derive(Debug, Clone, Copy)]
pub struct Candidate {
    pub bound: f64,
    pub tid: Tid,
}

impl Ord for Candidate {
    fn cmp(&self, other: &Self) -> Ordering {
        self.bound.total_cmp(&other.bound).then_with(|| self.tid.cmp(&other.tid))
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate {}

/// Which candidates a round should produce.
#[derive(Debug, Clone, Copy)]
pub struct Scope {
    /// Rows beyond this distance fail the scan's quals. A bound that exceeds it must be certain.
    pub radius: f64,
    /// All remaining rounds follow at once, so the order of candidates does not matter. Every bound must be certain.
    pub is_sweep: bool,
}

/// The index and its table.
pub trait Source {
    /// See [`super::Search::advance`].
    fn advance(&mut self, scope: Scope, out: &mut Vec<Candidate>) -> bool;
    /// The exact distance; `None` if the row is invisible or fails the scan's quals.
    fn distance(&mut self, tid: Tid) -> Option<f64>;
}

pub struct Ranking {
    mode: Mode,
    scope: Scope,
    batch_size: usize,
    pending: BinaryHeap<Reverse<Candidate>>,
    /// The rest of the current batch, with exact distances.
    batch: std::vec::IntoIter<Candidate>,
    last_distance: f64,
    has_more_rounds: bool,
    /// Whether all rounds precede the first row.
    is_exhaustive: bool,
    /// Whether the scan ends instead of sweeping.
    may_stop_early: bool,
    /// See [`super::Search::EXTRA_ROUNDS`].
    extra_rounds: usize,
    returned: usize,
    skipped: usize,
}

impl Ranking {
    pub fn new(mode: Mode, limit: Option<usize>, radius: f64) -> Self {
        Self {
            mode,
            scope: Scope { radius, is_sweep: false },
            batch_size: limit.unwrap_or(if mode == Mode::Complete { usize::MAX } else { DEFAULT_BATCH }).max(1),
            pending: BinaryHeap::new(),
            batch: Vec::new().into_iter(),
            last_distance: f64::NEG_INFINITY,
            has_more_rounds: true,
            is_exhaustive: false,
            may_stop_early: mode != Mode::Complete,
            extra_rounds: 0,
            returned: 0,
            skipped: 0,
        }
    }

    /// Only affects a complete scan.
    pub fn with_effort(self, is_exhaustive: bool, may_stop_early: bool, extra_rounds: usize) -> Self {
        if self.mode != Mode::Complete {
            return self;
        }
        let scope = Scope { is_sweep: is_exhaustive, ..self.scope };
        Self { scope, is_exhaustive, may_stop_early, extra_rounds, ..self }
    }

    /// If a complete scan has skipped rows, a size of the first batch that includes them, with a margin.
    pub fn needed_batch(&self) -> Option<usize> {
        (self.mode == Mode::Complete && self.skipped > 0).then(|| (self.returned + self.skipped) * 3 / 2)
    }

    pub fn next(&mut self, source: &mut impl Source) -> Option<Tid> {
        if self.batch.as_slice().is_empty() {
            self.batch = self.next_batch(source).into_iter();
            self.batch_size = self.batch_size.saturating_mul(2);
        }
        let row = self.batch.next()?;
        self.last_distance = row.bound;
        self.returned += 1;
        Some(row.tid)
    }

    fn next_batch(&mut self, source: &mut impl Source) -> Vec<Candidate> {
        let mut best = BinaryHeap::<Candidate>::new();
        let mut displaced = Vec::new();
        let (mut has_improved, mut extra_rounds) = (false, self.extra_rounds);
        loop {
            let cutoff = best.peek().filter(|_| best.len() == self.batch_size).map(|worst| worst.bound);
            let is_within = |distance: f64| cutoff.is_none_or(|cutoff| distance.total_cmp(&cutoff).is_lt());
            let Some(&Reverse(Candidate { bound, tid })) = self.pending.peek() else {
                // No candidate was too far to matter, so the next round may have better ones.
                if !self.has_more_rounds || (cutoff.is_some() && !has_improved) {
                    break;
                }
                self.add_candidates(source);
                has_improved = false;
                continue;
            };
            if !is_within(bound) {
                if !self.has_more_rounds || !has_improved || extra_rounds == 0 {
                    break;
                }
                self.add_candidates(source);
                (has_improved, extra_rounds) = (false, extra_rounds - 1);
                continue;
            }
            self.pending.pop();
            let Some(distance) = source.distance(tid) else { continue };
            // PostgreSQL sorts every NaN last, and -0 with 0.
            let distance = if distance.is_nan() { f64::NAN.abs() } else { distance + 0.0 };
            // Nothing restarts an exhaustive scan. Its rows can be late only if the operator's arithmetic has overflowed.
            if self.mode != Mode::RelaxedOrder && !self.is_exhaustive && distance.total_cmp(&self.last_distance).is_lt()
            {
                self.skipped += 1;
                continue;
            }
            has_improved |= is_within(distance);
            best.push(Candidate { bound: distance, tid });
            if best.len() > self.batch_size {
                displaced.extend(best.pop().map(Reverse));
            }
        }
        self.pending.extend(displaced);
        best.into_sorted_vec()
    }

    /// Runs one round, or a whole sweep.
    fn add_candidates(&mut self, source: &mut impl Source) {
        let is_sweep = self.scope.is_sweep;
        self.next_round(source);
        while is_sweep && self.has_more_rounds {
            self.next_round(source);
        }
    }

    fn next_round(&mut self, source: &mut impl Source) {
        let mut round = Vec::new();
        self.has_more_rounds = source.advance(self.scope, &mut round) && self.mode != Mode::Off;
        let found = round.len();
        round.retain_mut(|candidate| {
            // An estimate that overflowed bounds nothing.
            if !candidate.bound.is_finite() {
                candidate.bound = f64::NEG_INFINITY;
            }
            candidate.bound <= self.scope.radius
        });
        if found > 0 && round.is_empty() {
            self.scope.is_sweep = true;
            self.has_more_rounds &= !self.may_stop_early;
        }
        self.pending.extend(round.into_iter().map(Reverse));
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    /// Rounds of rows whose block number is their distance. Odd rows fail the quals.
    struct Rounds(Vec<Vec<u32>>);

    impl Source for Rounds {
        fn advance(&mut self, _scope: Scope, out: &mut Vec<Candidate>) -> bool {
            let candidate = |block| Candidate { bound: f64::from(block) - 0.5, tid: Tid { block, offset: 1 } };
            out.extend(self.0.remove(0).into_iter().map(candidate));
            !self.0.is_empty()
        }

        fn distance(&mut self, tid: Tid) -> Option<f64> {
            tid.block.is_multiple_of(2).then_some(tid.block.into())
        }
    }

    fn rows(mode: Mode, limit: Option<usize>, radius: f64) -> Vec<u32> {
        let mut source = Rounds(vec![vec![8, 4, 5], vec![21, 20], vec![2, 30]]);
        let mut ranking = Ranking::new(mode, limit, radius);
        std::iter::from_fn(|| ranking.next(&mut source)).map(|tid| tid.block).collect()
    }

    #[test]
    fn late_rows_follow_the_mode() {
        assert_eq!(rows(Mode::Complete, None, f64::INFINITY), [2, 4, 8, 20, 30]);
        assert_eq!(rows(Mode::Complete, Some(4), f64::INFINITY), [2, 4, 8, 20, 30]);
        assert_eq!(rows(Mode::StrictOrder, Some(1), f64::INFINITY), [4, 8, 20, 30]);
        assert_eq!(rows(Mode::RelaxedOrder, Some(1), f64::INFINITY), [4, 8, 20, 2, 30]);
        assert_eq!(rows(Mode::Off, Some(4), f64::INFINITY), [4, 8]);
    }

    #[test]
    fn a_complete_scan_reports_or_avoids_skipped_rows() {
        for (is_exhaustive, count, needed) in [(false, 3, Some(6)), (true, 4, None)] {
            let mut source = Rounds(vec![vec![8, 4], vec![2, 30]]);
            let mut ranking = Ranking::new(Mode::Complete, Some(1), f64::INFINITY).with_effort(is_exhaustive, false, 0);
            assert_eq!(std::iter::from_fn(|| ranking.next(&mut source)).count(), count);
            assert_eq!(ranking.needed_batch(), needed);
        }
    }

    #[test]
    fn only_a_complete_scan_continues_after_a_round_outside_the_radius() {
        assert_eq!(rows(Mode::Complete, Some(4), 10.0), [2, 4, 8]);
        assert_eq!(rows(Mode::StrictOrder, Some(4), 10.0), [4, 8]);
    }
}
