//! Probes the hash table.

use super::pairs::{BuildRows, Pairs, ProbeRows};
use super::plan::JoinKind;
use super::ranges::Range;
use super::state::{Joined, Phase, State, out_of_memory};
use crate::execution::batch_node::Batch;
use crate::execution::contexts::Contexts;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use orochi_encoding::Selection;
use orochi_kernels::batch::{Column, MAX_ROWS};
use orochi_kernels::join::NONE;
use std::rc::Rc;

/// Probe rows stay in their batch if at least one in this many matches. Otherwise they are compacted.
const SPARSE: usize = 8;
/// A nested loop tests a probe batch of at least this many rows against one build row at a time.
const MIN_BROADCAST_ROWS: usize = 64;

/// The progress within one probe batch.
pub struct Probing {
    batch: Rc<Batch>,
    /// The first match of each row.
    first: Box<[u32; MAX_ROWS]>,
    /// Rows that have one.
    found: Selection,
    /// Rows with a match that passes the join quals.
    matched: Selection,
    /// Where the next pair begins: its row, and its match.
    next: Option<(usize, u32)>,
    /// Only rows without a pair are left.
    paired: bool,
    /// The next build row of a nested loop.
    broadcast: Option<u32>,
}

impl State {
    /// The next rows; `None` when there are no more.
    pub fn next_joined(&mut self, contexts: Contexts) -> Result<Option<Joined>, OrochiError> {
        loop {
            check_for_interrupts();
            match self.phase {
                Phase::Build => {
                    if let Some(shared) = self.shared {
                        self.build_shared(shared, contexts)?;
                        continue;
                    }
                    // Reading ahead is the exception, because the first batch has to do without runtime filters.
                    let may_skip_build = self.has_fallible_keys && !self.shape.join_kind.emits_unmatched_build();
                    if may_skip_build && self.probe.source.is_at_end()? {
                        return Ok(None);
                    }
                    self.read_build(contexts)?;
                    self.push_down_filters()?;
                    self.phase = self.first_phase();
                    if self.spill.is_open() {
                        self.write_probe_side(contexts)?;
                        self.next_part(contexts)?;
                    }
                }
                Phase::Probe => {
                    if let Some(mut probing) = self.probing.take() {
                        if let Some(joined) = contexts.in_batch(|| self.step(&mut probing))? {
                            self.probing = Some(probing);
                            if joined.rows.is_empty() {
                                continue;
                            }
                            return Ok(Some(joined));
                        }
                        self.spill.record_matches(probing.matched);
                        continue;
                    }
                    match self.next_probe_batch()? {
                        Some(batch) => self.probing = Some(contexts.in_batch(|| self.begin(batch))?),
                        None if self.shape.join_kind.marks() && self.emits_final_rows() => self.phase = Phase::Rest(0),
                        None => self.next_part(contexts)?,
                    }
                }
                Phase::Rest(from) => match self.rest(from) {
                    Some(joined) => return Ok(Some(joined)),
                    None => self.next_part(contexts)?,
                },
                Phase::Done => return Ok(None),
            }
        }
    }

    /// Looks up the keys of a batch.
    fn begin(&mut self, batch: Batch) -> Result<Probing, OrochiError> {
        let keys = self.probe.keys(&batch)?;
        let keys: Vec<&Column> = keys.iter().map(|key| &**key).collect();
        let mut first = Box::new([NONE; MAX_ROWS]);
        let matched = self.spill.earlier_matches();
        let needs_one = matches!(self.shape.join_kind, JoinKind::ProbeSemi | JoinKind::ProbeAnti);
        let mut found =
            self.table.first(&keys, &if needs_one { batch.rows.and_not(&matched) } else { batch.rows }, &mut first);
        if !self.ranges.is_empty() && !found.is_empty() {
            found = self.search_ranges(&batch, found, &mut first)?;
        }
        let is_loop = keys.is_empty() && self.ranges.is_empty();
        // A broadcast tests a build row against the whole batch. That must at most double the tests that its first match would end.
        let may_match_early = self.only_marks() && self.probed_rows < found.count();
        self.probed_rows += found.count();
        let broadcast = (is_loop && !may_match_early && self.fills_broadcast(&found)).then_some(0);
        let next = found.at_or_after(0).map(|row| (row, first[row]));
        Ok(Probing { batch: Rc::new(batch), first, found, matched, next, broadcast, paired: false })
    }

    /// The next rows of a batch; `None` when there are no more.
    fn step(&mut self, probing: &mut Probing) -> Result<Option<Joined>, OrochiError> {
        let join_kind = self.shape.join_kind;
        if let Some(joined) = self.nested_loop(probing)? {
            return Ok(Some(joined));
        }
        if !probing.paired && matches!(join_kind, JoinKind::ProbeSemi | JoinKind::ProbeAnti) {
            let (matched, rights) = self.matched(probing)?;
            probing.paired = true;
            probing.matched = probing.matched.or(&matched);
            if join_kind == JoinKind::ProbeSemi && !matched.is_empty() {
                // What stands above may take a key from either side.
                let rights = BuildRows::Some(self.build_rows(&rights));
                return Ok(Some(Joined { pairs: self.in_place(probing, rights), rows: matched }));
            }
        }
        if !probing.paired && join_kind.emits_pairs() && !self.spill.is_chunked() && self.is_single(probing) {
            probing.paired = true;
            return self.single(probing);
        }
        while !probing.paired {
            check_for_interrupts();
            let pairs = self.some_pairs(probing)?;
            if let Some(joined) = pairs.filter(|joined| join_kind.emits_pairs() && !joined.rows.is_empty()) {
                return Ok(Some(joined));
            }
        }
        if !join_kind.emits_unmatched_probe() || self.spill.has_more_chunks() {
            return Ok(None);
        }
        let rows = probing.batch.rows.and_not(&probing.matched);
        probing.matched = probing.batch.rows;
        Ok(self.unmatched(probing, rows))
    }

    fn fills_broadcast(&self, rows: &Selection) -> bool {
        rows.count() >= MIN_BROADCAST_ROWS.min(self.table.len())
    }

    /// Pairs the batch with the next build row, whose columns act as constants.
    fn nested_loop(&mut self, probing: &mut Probing) -> Result<Option<Joined>, OrochiError> {
        let join_kind = self.shape.join_kind;
        let is_unfinished = probing.broadcast.is_some_and(|row| (row as usize) < self.table.len() / 2);
        if is_unfinished && self.may_look_ahead && !self.fills_broadcast(&probing.found) {
            // Most rows of a semi or anti join have matched. The others start again, with several build rows at a time.
            probing.broadcast = None;
            probing.paired = false;
        }
        probing.paired |= probing.broadcast.is_some();
        while let Some(build) =
            probing.broadcast.filter(|row| (*row as usize) < self.table.len() && !probing.found.is_empty())
        {
            check_for_interrupts();
            probing.broadcast = Some(build + 1);
            if self.only_marks() && self.marks.contains(build) {
                continue;
            }
            let (mut rows, mut pairs) = (probing.found, self.in_place(probing, BuildRows::One(build)));
            self.apply_quals(&mut rows, &mut pairs)?;
            probing.matched = probing.matched.or(&rows);
            if join_kind.marks() && !rows.is_empty() {
                self.marks.set(build);
            }
            if matches!(join_kind, JoinKind::ProbeSemi | JoinKind::ProbeAnti) {
                probing.found = probing.found.and_not(&rows);
            }
            // Returning without rows lets the caller free what the quals have allocated.
            return Ok(Some(Joined {
                pairs,
                rows: if join_kind.emits_pairs() || join_kind == JoinKind::ProbeSemi {
                    rows
                } else {
                    Selection::none()
                },
            }));
        }
        Ok(None)
    }

    /// Probe rows with NULLs for the build side.
    fn unmatched(&mut self, probing: &Probing, rows: Selection) -> Option<Joined> {
        (!rows.is_empty()).then(|| Joined { pairs: self.in_place(probing, BuildRows::None), rows })
    }

    /// Whether no row has a second match, so that the probe batch can be reused for the output.
    fn is_single(&self, probing: &Probing) -> bool {
        let dense = probing.found.count() * SPARSE >= probing.batch.len || self.shape.join_kind.emits_unmatched_probe();
        let last = |row| self.following(row, probing.first[row]) == NONE;
        dense && (self.table.is_unique() || probing.found.iter().all(last))
    }

    /// The pairs of a batch whose rows have no more than one match.
    fn single(&mut self, probing: &mut Probing) -> Result<Option<Joined>, OrochiError> {
        let len = probing.batch.len;
        let mut rights = self.build_rows(&probing.first[..len]);
        let mut rows = probing.found;
        let mut pairs = self.in_place(probing, BuildRows::Some(rights.clone()));
        self.apply_quals(&mut rows, &mut pairs)?;
        if self.shape.join_kind.marks() {
            rows.iter().for_each(|row| self.marks.set(rights[row]));
        }
        probing.matched = rows;
        if self.shape.join_kind.emits_unmatched_probe() {
            let failed = probing.found.and_not(&rows);
            if !failed.is_empty() {
                failed.iter().for_each(|row| rights[row] = NONE);
                pairs = self.in_place(probing, BuildRows::Some(rights));
            }
            rows = probing.batch.rows;
            probing.matched = rows;
        }
        Ok((!rows.is_empty()).then_some(Joined { pairs, rows }))
    }

    /// Pairs that reuse the probe batch without copying it.
    fn in_place(&mut self, probing: &Probing, rights: BuildRows) -> Pairs {
        self.pairs(probing.batch.len, ProbeRows::All(probing.batch.clone()), rights)
    }

    /// New pairs, of which nothing has been evaluated.
    fn pairs(&mut self, len: usize, lefts: ProbeRows, rights: BuildRows) -> Pairs {
        self.program.release_batch();
        Pairs::new(len, lefts, rights, self)
    }

    /// Removes the pairs that fail the join quals.
    fn apply_quals(&mut self, rows: &mut Selection, pairs: &mut Pairs) -> Result<(), OrochiError> {
        if !self.shape.join_kind.emits_pairs() {
            self.visited_pairs += rows.count();
        }
        for condition in &self.residual {
            self.program.filter(*condition, rows, pairs)?;
        }
        for range in self.ranges.iter().filter(|range| range.needs_filter()) {
            range.filter(&mut self.program, rows, pairs)?;
        }
        Ok(())
    }

    /// The rows that have a match which passes the join quals, and the first such match of each.
    fn matched(&mut self, probing: &Probing) -> Result<(Selection, Vec<u32>), OrochiError> {
        let mut current = probing.first.get(..probing.batch.len).unwrap_or_default().to_vec();
        if self.residual.is_empty() && !self.ranges.iter().any(Range::needs_filter) {
            return Ok((probing.found, current));
        }
        let mut matched = Selection::none();
        let mut left = probing.found;
        // The number of candidates that each remaining row has tested.
        let mut tested = 0;
        while !left.is_empty() {
            check_for_interrupts();
            let remaining = left.count();
            let capacity = if self.may_look_ahead && tested > 0 { MAX_ROWS } else { probing.batch.len };
            let met = if remaining * SPARSE >= capacity {
                tested += 1;
                self.test_in_place(probing, left, &mut current)?
            } else {
                // A few rows with many candidates must fill the batches. Doubling tests at most twice as many as necessary.
                let count = if self.may_look_ahead { tested.clamp(1, MAX_ROWS / remaining) } else { 1 };
                tested += count;
                self.test_compacted(probing, left, count, &mut current)?
            };
            matched = matched.or(&met);
            left = left.and_not(&met).filter(|row| current[row] != NONE);
        }
        Ok((matched, current))
    }

    /// Tests the current candidate of some rows. Returns the rows that match, and advances the others.
    fn test_in_place(
        &mut self,
        probing: &Probing,
        rows: Selection,
        current: &mut [u32],
    ) -> Result<Selection, OrochiError> {
        let mut pairs = self.in_place(probing, BuildRows::Some(self.build_rows(current)));
        let mut met = rows;
        self.apply_quals(&mut met, &mut pairs)?;
        for row in rows.and_not(&met).iter() {
            current[row] = self.following(row, current[row]);
        }
        Ok(met)
    }

    /// The same for the next `count` candidates of each row.
    fn test_compacted(
        &mut self,
        probing: &Probing,
        rows: Selection,
        count: usize,
        current: &mut [u32],
    ) -> Result<Selection, OrochiError> {
        let mut lefts = Vec::with_capacity(rows.count() * count);
        let mut candidates = Vec::with_capacity(lefts.capacity());
        for row in rows.iter() {
            let end = lefts.len() + count;
            while current[row] != NONE && lefts.len() < end {
                lefts.push(row as u32);
                candidates.push(current[row]);
                current[row] = self.following(row, current[row]);
            }
        }
        let rights = BuildRows::Some(self.build_rows(&candidates));
        let mut pairs = self.pairs(lefts.len(), ProbeRows::Some(probing.batch.clone(), lefts.clone()), rights);
        let mut passing = Selection::first(lefts.len());
        self.apply_quals(&mut passing, &mut pairs)?;
        let mut met = Selection::none();
        for pair in passing.iter() {
            let row = lefts[pair] as usize;
            if !met.contains(row) {
                met.insert(row);
                current[row] = candidates[pair];
            }
        }
        Ok(met)
    }

    /// Up to a batch of the remaining pairs, compacted; `None` if all could be skipped.
    fn some_pairs(&mut self, probing: &mut Probing) -> Result<Option<Joined>, OrochiError> {
        let only_marks = self.only_marks();
        let needs_skips = self.needs_skips();
        if needs_skips {
            self.skips.prepare(self.table.len()).map_err(out_of_memory)?;
        }
        let (mut lefts, mut rights) = (Vec::with_capacity(MAX_ROWS), Vec::with_capacity(MAX_ROWS));
        let mut next = probing.next;
        let mut later = probing.found.iter().skip_while(|row| probing.next.is_some_and(|(current, _)| *row <= current));
        while let Some((row, mut candidate)) = next.filter(|_| lefts.len() < MAX_ROWS) {
            // A build row needs only one match. Without further clauses, the rest of its chain was marked with it.
            if needs_skips {
                candidate = self.first_unmarked(row, candidate);
            } else if only_marks && self.marks.contains(candidate) {
                candidate = NONE;
            }
            if candidate != NONE {
                lefts.push(row as u32);
                rights.push(self.build_row(candidate));
                // The next position is checked when the marked ones have been skipped.
                candidate = if needs_skips && self.range_index.is_some() {
                    candidate + 1
                } else {
                    self.following(row, candidate)
                };
            }
            next = match candidate {
                NONE => later.next().map(|row| (row, probing.first[row])),
                following => Some((row, following)),
            };
        }
        drop(later);
        probing.next = next;
        probing.paired = probing.next.is_none();
        if lefts.is_empty() {
            return Ok(None);
        }
        let len = lefts.len();
        let (sides, builds) = (lefts.clone(), rights.clone());
        let mut pairs = self.pairs(len, ProbeRows::Some(probing.batch.clone(), lefts), BuildRows::Some(rights));
        let mut rows = Selection::first(len);
        self.apply_quals(&mut rows, &mut pairs)?;
        if self.shape.join_kind.emits_unmatched_probe() {
            rows.iter().for_each(|pair| probing.matched.insert(sides[pair] as usize));
        }
        if self.shape.join_kind.marks() {
            rows.iter().for_each(|pair| self.marks.set(builds[pair]));
        }
        Ok(Some(Joined { pairs, rows }))
    }

    /// The next build rows that are emitted after probing.
    fn rest(&mut self, from: u32) -> Option<Joined> {
        let wanted = self.shape.join_kind == JoinKind::BuildSemi;
        let end = self.table.len() as u32;
        let mut rows = Vec::with_capacity(MAX_ROWS);
        let mut at = from;
        while at < end && rows.len() < MAX_ROWS {
            if self.marks.contains(at) == wanted {
                rows.push(at);
            }
            at += 1;
        }
        self.phase = Phase::Rest(at);
        (!rows.is_empty()).then(|| {
            let len = rows.len();
            let lefts = if wanted { ProbeRows::Keys(self.key_columns.clone()) } else { ProbeRows::None };
            Joined { pairs: self.pairs(len, lefts, BuildRows::Some(rows)), rows: Selection::first(len) }
        })
    }
}
