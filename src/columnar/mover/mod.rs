//! The mover: row store and small stripes become full stripes (docs/internals/storage.md, "The mover").
//!
//! Every step is one ordinary transaction, so that each snapshot sees each row once. The caller holds the table's
//! `ShareUpdateExclusiveLock`, which keeps other movers, VACUUM and concurrent index builds away.

mod batch;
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
mod rewrite;
mod shrink_index;
mod sql;
mod sweep;
mod throttle;
mod transfer;

use super::store::key::RowNumber;
use super::store::{Store, metapage};
use super::stripe::{self, Described};
use super::write::options::Options;
use super::write::stripe_builder::StripeBuilder;
use super::write::{pressure, write_buffer};
use crate::columnar::settings;
use crate::monitor::counters::{self, Counter};
use crate::pg::Rel;
use crate::pg::access::relation::FileId;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::transaction::snapshot::LatestMvcc;
use batch::TakenOut;
use orochi_encoding::Limits;
use pack::Packing;
use recluster::Clustered;
use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use throttle::Throttle;

pub use compactor::compact_elsewhere;
pub use job::register;

/// How thorough a step is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Effort {
    /// In the background: what is worth it.
    Economic,
    /// On demand: everything.
    Thorough,
}

/// Blocks before the end of the row numbers, as it was when a pass began, that the next one looks at again: sessions take blocks for
/// themselves and use them up one after the other.
const OVERLAP: u32 = 64;

/// In a large table, gaps in the file, unused lock tuples and rows that were left behind are looked for so much less often than worn stripes: these looks go through all that
/// waits for VACUUM.
const RARE_CHECK_FACTOR: u32 = 4;

/// Where this process is with a table.
#[derive(Clone, Copy)]
struct Progress {
    /// Virtual block where the next batch starts; `None` between passes.
    block: Option<u32>,
    /// Rows of the next batch.
    batch: usize,
    /// Whether a pass has moved rows since stripes were last merged.
    merge_due: bool,
    /// Rows that were known to wait when the pass over the table began, less those moved since.
    expected: u64,
    /// The pass began at the first block.
    whole: bool,
    /// Where rows wait that came after the pass had begun, or that were left because they are few.
    tail: u32,
    /// Where the next pass begins unless it is to be a whole one: entries of rows that were moved lie before the new ones until VACUUM comes.
    start: u32,
    /// First row number from which on stripes have not been looked at for deleted rows.
    worn_from: u64,
    whole_passes: Throttle,
    worn: Throttle,
    clustered: Clustered,
    clustering: Throttle,
    sweeps: Throttle,
    packing: Option<Packing>,
    packs: Throttle,
    /// When the first of the looks is due that the last step has left out.
    left_out: Option<Instant>,
    /// A compaction looks at rows and stripes that begin before this virtual block.
    goal: Option<u32>,
    /// The compaction has looked at the whole row store.
    passed: bool,
    /// The compaction has looked at all stripes for deleted rows.
    worn_done: bool,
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
            worn_from: 0,
            whole_passes: Throttle::default(),
            worn: Throttle::default(),
            clustered: Clustered::default(),
            clustering: Throttle::default(),
            sweeps: Throttle::default(),
            packing: None,
            packs: Throttle::default(),
            left_out: None,
            goal: None,
            passed: false,
            worn_done: false,
        }
    }

    /// Moves a batch of rows that begins at a block, or begins to fill a stripe with them.
    fn drain(&mut self, store: &Store, block: u32, effort: Effort) {
        let (goal, batch) = (self.goal, self.batch);
        let drained = self.whole_passes.spend(|| drain::drain(store, block, goal, batch, effort).or_raise());
        self.batch = next_batch(batch, drained.locked_for, drained.out.rows);
        self.block = drained.next_block;
        self.tail = self.tail.min(drained.too_few.unwrap_or(u32::MAX));
        self.took_out(store.table(), drained.out);
    }

    /// Notes what has been taken out of the row store.
    fn took_out(&mut self, table: Rel, out: TakenOut) {
        self.merge_due |= out.rows > 0;
        self.expected = self.expected.saturating_sub(out.rows as u64);
        pressure::take_off(table, out.rows as u64);
        if self.goal.is_some() {
            self.tail = self.tail.min(out.left.unwrap_or(u32::MAX));
        }
    }

    /// Whether it is time to look at something, and a note if it is not.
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

/// Begins a compaction, which looks at everything that there is; returns its goal.
pub fn begin(table: Rel) -> u32 {
    set_progress(table, Progress::new());
    transfer::forget(table.file());
    metapage::next_block(table)
}

/// Does one step of a compaction whose goal is noted in `goal`; true if there may be more to do.
pub fn compact(table: Rel, goal: &mut Option<u32>) -> bool {
    let goal = *goal.get_or_insert_with(|| begin(table));
    step(table, Effort::Thorough, Some(goal))
}

/// When there is to be a look at what the last step has left out, if it did leave out anything.
fn next_look(table: Rel) -> Option<Instant> {
    let now = progress(table);
    let rows = (!now.whole).then(|| now.whole_passes.until().unwrap_or_else(Instant::now));
    rows.into_iter().chain(now.left_out).min()
}

/// Does one step, up to a goal if there is one; true if there may be more to do. The transaction has to end soon after, for rows may be
/// locked.
pub fn step(table: Rel, effort: Effort, goal: Option<u32>) -> bool {
    let Some(store) = open(table) else { return false };
    let mut now = progress(table);
    if go_on(&store, now) {
        return true;
    }
    now.goal = goal;
    now.left_out = None;
    // Once per pass, even if passes never come to an end of what there is to move: small stripes would pile up. Not everything is merged that can
    // be, for more comes with the next pass.
    let merge_due = std::mem::take(&mut now.merge_due);
    // A merge that fails does not keep rows from being moved next time.
    set_progress(table, now);
    let done = (merge_due && (merge_small(&store, &now, Effort::Economic) || renew_worn(&store, &mut now, effort)))
        || move_batch(&store, &mut now, effort);
    set_progress(table, now);
    drop(store);
    done || shrink_index::slim(table)
}

/// Opens a table that has rows for a step.
fn open(table: Rel) -> Option<Store> {
    drop(Store::open(table)?);
    counters::add(Counter::MoverRuns, 1);
    Some(Store::open_for_write(table))
}

/// Goes on with the transfer of rows into a stripe that has been written; false if there is none.
fn go_on(store: &Store, mut now: Progress) -> bool {
    let out = transfer::go_on(store).or_raise();
    if let Some(out) = out {
        now.took_out(store.table(), out);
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
        // What the pass has not met was rolled back or deleted, or is left where it is.
        pressure::take_off(table, std::mem::take(&mut now.expected));
        now.whole_passes.rest(RARE_CHECK_FACTOR * merge::time_to_wear(store).or_raise());
    }
    now.merge_due
        || merge_small(store, now, effort)
        || renew_worn(store, now, effort)
        || recluster(store, now, effort)
        || pack(store, now, effort)
        // At last, for the lock tuples that it removes are locked until the transaction ends.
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

/// Writes a stripe anew that has lost many rows; true if there was one.
fn renew_worn(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    let done = now.goal.is_some() && now.worn_done;
    if done || !now.is_due(now.worn, effort) {
        return false;
    }
    let from = if effort == Effort::Economic || now.goal.is_some() { now.worn_from } else { 0 };
    let next = now.worn.spend(|| merge::renew_worn(store, from, now.goal, effort).or_raise());
    now.worn_from = next.unwrap_or(0);
    if next.is_none() {
        now.worn.rest(merge::time_to_wear(store).or_raise());
        // Writers may delete faster than stripes are written anew.
        now.worn_done = now.goal.is_some();
    }
    next.is_some()
}

/// Sorts stripes together; true if there may be more.
fn recluster(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    if !now.is_due(now.clustering, effort) {
        return false;
    }
    let Progress { clustering, clustered, goal, .. } = now;
    let more = clustering.spend(|| recluster::recluster(store, clustered, *goal, effort).or_raise());
    if more {
        // Sorting is no look.
        now.clustering.forget();
    } else {
        now.clustering.rest(Duration::ZERO);
    }
    more
}

/// Removes lock tuples that are not used; true if there may be more.
fn sweep(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    if !now.is_due(now.sweeps, effort) {
        return false;
    }
    let more = now.sweeps.spend(|| sweep::sweep(store, effort).or_raise());
    if !more {
        now.sweeps.rest(RARE_CHECK_FACTOR * merge::time_to_wear(store).or_raise());
    }
    more
}

/// Packs the file; true if there may be more to do.
fn pack(store: &Store, now: &mut Progress, effort: Effort) -> bool {
    if !now.is_due(now.packs, effort) {
        return false;
    }
    let Progress { packs, packing, .. } = now;
    let more = packs.spend(|| pack::pack(store, packing, effort).or_raise());
    if !more {
        now.packs.rest(RARE_CHECK_FACTOR * merge::time_to_wear(store).or_raise());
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

/// The stripes that a snapshot sees, as far as the goal reaches.
fn stripes(store: &Store, snapshot: &LatestMvcc, goal: Option<u32>) -> Result<Vec<Described>, OrochiError> {
    let mut all = stripe::list(store, snapshot.snap())?;
    if let Some(goal) = goal {
        all.truncate(all.partition_point(|described| RowNumber(described.meta.first_row).block() < goal));
    }
    Ok(all)
}
