//! The mover: row store and small stripes become full stripes (docs/internals/storage.md, "The mover").
//!
//! Every step is one ordinary transaction, so that each snapshot sees each row once. The caller holds the table's
//! `ShareUpdateExclusiveLock`, which keeps other movers, VACUUM and concurrent index builds away.

mod batch;
mod cleanup;
mod compactor;
mod drain;
mod fill;
mod fold;
pub mod handover;
mod job;
mod merge;
pub mod offload;
mod old_tombstones;
mod pack;
mod recluster;
mod repack;
mod rewrite;
mod shrink_index;
mod sql;
mod sweep;
pub mod throttle;
mod transfer;

use super::store::key::RowNumber;
use super::store::{Store, metapage};
use super::stripe::{self, StripeDescriptor};
use super::write::options::Options;
use super::write::stripe_builder::StripeBuilder;
use super::write::{pressure, write_buffer};
use crate::columnar::settings;
use crate::monitor::counters::{self, Counter};
use crate::pg::Rel;
use crate::pg::access::relation::FileId;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::snapshot::LatestMvcc;
use batch::MovedRows;
use orochi_encoding::Limits;
use pack::Packing;
use recluster::Clustered;
use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use throttle::Throttle;

pub use compactor::{compact_in_worker, pack_in_worker};
pub use job::register;

/// How thorough a step is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// In the background: only work that pays off.
    Economic,
    /// On demand: everything.
    Thorough,
}

/// Blocks before the previous pass's end that the next pass rescans, because sessions reserve blocks and fill them gradually.
const OVERLAP: u32 = 64;

/// Checks for free pages, unused lock tuples and skipped rows are this much rarer than those for bloat, because they also scan dead tuples.
const RARE_CHECK_FACTOR: u32 = 4;

/// This process's progress on a table.
#[derive(Clone, Copy)]
struct Progress {
    /// Virtual block where the next batch starts; `None` between passes.
    block: Option<u32>,
    /// Rows of the next batch.
    batch: usize,
    /// Whether a pass has moved rows since stripes were last merged.
    merge_due: bool,
    /// The backlog when the pass began, minus the rows moved since.
    expected: u64,
    /// The pass began at the first block.
    whole: bool,
    /// The first block with rows that arrived during the pass, or were too few for a stripe.
    tail: u32,
    /// Where the next partial pass begins. It skips the index entries of moved rows, which remain until VACUUM.
    start: u32,
    /// The row number at which the check for bloated stripes resumes.
    bloated_from: u64,
    whole_passes: Throttle,
    bloated: Throttle,
    clustered: Clustered,
    clustering: Throttle,
    sweeps: Throttle,
    packing: Option<Packing>,
    packs: Throttle,
    /// When the first check that the last step postponed is due.
    left_out: Option<Instant>,
    /// A compaction covers rows and stripes that begin before this virtual block.
    goal: Option<u32>,
    /// The compaction has scanned the whole row store.
    passed: bool,
    /// The compaction has checked all stripes for bloat.
    bloated_done: bool,
}

impl Progress {
    fn new() -> Self {
        Self {
            block: None,
            batch: settings::mover_batch_rows(),
            merge_due: false,
            expected: 0,
            whole: true,
            tail: 0,
            start: 0,
            bloated_from: 0,
            whole_passes: Throttle::default(),
            bloated: Throttle::default(),
            clustered: Clustered::default(),
            clustering: Throttle::default(),
            sweeps: Throttle::default(),
            packing: None,
            packs: Throttle::default(),
            left_out: None,
            goal: None,
            passed: false,
            bloated_done: false,
        }
    }

    /// Moves a batch of rows that begins at a block, or begins to fill a stripe with them.
    fn drain(&mut self, store: &Store, block: u32, effort: Effort) {
        let (goal, batch) = (self.goal, self.batch);
        let drained = self.whole_passes.measure_step(|| drain::drain(store, block, goal, batch, effort).or_raise());
        self.batch = next_batch(batch, drained.locked_for, drained.out.rows);
        self.block = drained.next_block;
        self.tail = self.tail.min(drained.too_few.unwrap_or(u32::MAX));
        self.record_moved(store.table(), drained.out);
    }

    /// Accounts for moved rows.
    fn record_moved(&mut self, table: Rel, out: MovedRows) {
        self.merge_due |= out.rows > 0;
        self.expected = self.expected.saturating_sub(out.rows as u64);
        pressure::subtract(table, out.rows as u64);
        if self.goal.is_some() {
            self.tail = self.tail.min(out.left.unwrap_or(u32::MAX));
        }
    }

    /// Whether a check is due. If not, records when it will be.
    fn is_due(&mut self, pace: Throttle, effort: Effort) -> bool {
        let due = effort == Effort::Thorough || pace.due();
        if !due {
            self.left_out = self.left_out.into_iter().chain(pace.until()).min();
        }
        due
    }
}

thread_local! {
    static PROGRESS: RefCell<HashMap<FileId, Progress>> = RefCell::new(HashMap::new());
}

fn progress(table: Rel) -> Progress {
    PROGRESS.with_borrow(|map| map.get(&table.file()).copied()).unwrap_or_else(Progress::new)
}

fn set_progress(table: Rel, progress: Progress) {
    PROGRESS.with_borrow_mut(|map| {
        map.insert(table.file(), progress);
    });
}

/// Begins a compaction of the whole table, and returns its goal.
pub fn begin(table: Rel) -> u32 {
    set_progress(table, Progress::new());
    transfer::forget(table.file());
    metapage::next_block(table)
}

/// Runs one step of a compaction, whose goal is stored in `goal`; true if work may remain.
pub fn compact(table: Rel, goal: &mut Option<u32>) -> bool {
    let goal = *goal.get_or_insert_with(|| begin(table));
    step(table, Effort::Thorough, Some(goal))
}

/// When postponed work is due, if there is any.
fn next_check(table: Rel) -> Option<Instant> {
    let now = progress(table);
    let rows = (!now.whole).then(|| now.whole_passes.until().unwrap_or_else(Instant::now));
    rows.into_iter().chain(now.left_out).min()
}

/// Runs one step, up to a goal if there is one; true if work may remain. The transaction must end soon, because rows may be locked.
pub fn step(table: Rel, effort: Effort, goal: Option<u32>) -> bool {
    let Some(store) = open(table) else { return false };
    let mut now = progress(table);
    if resume(&store, now) {
        return true;
    }
    now.goal = goal;
    now.left_out = None;
    // Merge even if the row store never drains, or small stripes would accumulate. Not exhaustively, because the next pass adds more.
    let merge_due = std::mem::take(&mut now.merge_due);
    // A merge that fails does not keep rows from being moved next time.
    set_progress(table, now);
    let done = (merge_due
        && (merge_small(&store, &now, Effort::Economic) || rewrite_bloated(&store, &mut now, effort)))
        || move_batch(&store, &mut now, effort);
    set_progress(table, now);
    drop(store);
    done || shrink_index::rebuild_if_bloated(table)
}

/// Opens a table that has rows for a step.
fn open(table: Rel) -> Option<Store> {
    drop(Store::open(table)?);
    counters::add(Counter::MoverRuns, 1);
    Some(Store::open_for_write(table))
}

/// Continues a transfer of rows into a written stripe; false if there is none.
fn resume(store: &Store, mut now: Progress) -> bool {
    let out = transfer::resume(store).or_raise();
    if let Some(out) = out {
        now.record_moved(store.table(), out);
        set_progress(store.table(), now);
    }
    out.is_some()
}

/// Moves a batch of rows, and does the rest of the work when there are none left; true if there may be more to do.
fn move_batch(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    let table = store.table();
    let block = match now.block {
        Some(block) => block,
        None => begin_pass(table, now, effort),
    };
    now.drain(store, block, effort);
    if now.block.is_some() {
        return true;
    }
    now.start = now.tail;
    now.passed = now.goal.is_some();
    if now.whole {
        // Rows that the pass did not find were rolled back, deleted or skipped.
        pressure::subtract(table, std::mem::take(&mut now.expected));
        now.whole_passes.pause(RARE_CHECK_FACTOR * merge::time_until_bloated(store).or_raise());
    }
    now.merge_due
        || merge_small(store, now, effort)
        || rewrite_bloated(store, now, effort)
        || recluster(store, now, effort)
        || pack(store, now, effort)
        // Last, because the removed lock tuples stay locked until the transaction ends.
        || sweep(store, now, effort)
}

/// Begins a pass over the row store; returns the block to start with.
fn begin_pass(table: Rel, now: &mut Progress, effort: Effort) -> u32 {
    now.whole = match effort {
        Effort::Thorough => !now.passed,
        Effort::Economic => now.whole_passes.due(),
    };
    now.expected = pressure::waiting(table.oid());
    now.tail = metapage::next_block(table).saturating_sub(OVERLAP);
    now.whole_passes.forget();
    if now.whole { 0 } else { now.start }
}

/// Merges small stripes; true if there were enough.
fn merge_small(store: &Store, now: &Progress, effort: Effort) -> bool {
    merge::merge_small(store, now.goal, effort).or_raise()
}

/// Rewrites or folds one bloated stripe; true if there was one.
fn rewrite_bloated(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    let done = now.goal.is_some() && now.bloated_done;
    if done || !now.is_due(now.bloated, effort) {
        return false;
    }
    let from = if effort == Effort::Economic || now.goal.is_some() { now.bloated_from } else { 0 };
    let next = now.bloated.measure_step(|| merge::rewrite_bloated(store, from, now.goal, effort).or_raise());
    now.bloated_from = next.unwrap_or(0);
    if next.is_none() {
        now.bloated.pause(merge::time_until_bloated(store).or_raise());
        // Writers may delete faster than stripes are rewritten.
        now.bloated_done = now.goal.is_some();
    }
    next.is_some()
}

/// Sorts stripes together; true if there may be more.
fn recluster(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    if !now.is_due(now.clustering, effort) {
        return false;
    }
    let Progress { clustering, clustered, goal, .. } = now;
    let more = clustering.measure_step(|| recluster::recluster(store, clustered, *goal, effort).or_raise());
    if more {
        // Only checking counts toward the pause, not sorting.
        now.clustering.forget();
    } else {
        now.clustering.pause(Duration::ZERO);
    }
    more
}

/// Removes lock tuples that are not used; true if there may be more.
fn sweep(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    if !now.is_due(now.sweeps, effort) {
        return false;
    }
    let more = now.sweeps.measure_step(|| sweep::sweep(store, effort).or_raise());
    if !more {
        now.sweeps.pause(RARE_CHECK_FACTOR * merge::time_until_bloated(store).or_raise());
    }
    more
}

/// Packs the file; true if there may be more to do.
fn pack(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    if !now.is_due(now.packs, effort) {
        return false;
    }
    let Progress { packs, packing, .. } = now;
    let more = packs.measure_step(|| pack::pack(store, packing, effort).or_raise());
    if !more {
        now.packs.pause(RARE_CHECK_FACTOR * merge::time_until_bloated(store).or_raise());
    }
    more
}

/// Adapts the size of a batch to the time for which its rows were locked.
fn next_batch(batch: usize, locked_for: Duration, moved: usize) -> usize {
    let target = settings::mover_lock_target();
    let limit = settings::mover_batch_rows();
    if locked_for > target {
        return (batch / 2).max(64);
    }
    if moved == batch && locked_for < target / 2 {
        return (batch * 2).min(limit);
    }
    batch.min(limit)
}

/// A builder of stripes that the mover writes.
fn builder(table: Rel) -> Result<StripeBuilder, OrochiError> {
    StripeBuilder::new(table, &Options::of(table), Limits::default())
        .map_err(|error| write_buffer::writer_error(table, &error))
}

/// The visible stripes that begin before the goal.
fn stripes(store: &Store, snapshot: &LatestMvcc, goal: Option<u32>) -> Result<Vec<StripeDescriptor>, OrochiError> {
    let mut all = stripe::list(store, snapshot.snap())?;
    if let Some(goal) = goal {
        all.truncate(all.partition_point(|described| RowNumber(described.meta.first_row).block() < goal));
    }
    Ok(all)
}
