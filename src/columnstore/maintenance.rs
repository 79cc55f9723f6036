//! The maintenance job: refreshes segments, and asks for VACUUM where blocks are not all-visible.
//!
//! A refresh must [repay](super::payback) its cost. VACUUM waits for a tenth of the blocks while the table is written to.

use super::backoff::{MAX_BACKOFF, VOLATILE_BACKOFF};
use super::coverage::{self, Coverage};
use super::directory::Directory;
use super::listing::{Listed, list};
use super::payback::Ledger;
use super::refresh::{self, DUE_SHARE, Refresher};
use super::segment::Segment;
use super::{am, block_set, settings, vacuum_worker};
use crate::columnar::mover::throttle::Throttle;
use crate::pg::access::vacuum_options::VacuumOptions;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, server};
use crate::workers::jobs::{self, JobContext, JobError, JobReport, JobSpec};
use crate::workers::needs;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::time::{Duration, Instant};

const STALL_LIMIT: Duration = Duration::from_secs(300);
/// After this long the job commits, which releases its snapshot, and yields to other jobs.
const TIME_SLICE: Duration = Duration::from_millis(500);
/// An apparently unchanged table is rechecked this often, because statistics may be disabled.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
/// How often the job checks whether the VACUUM worker has finished.
const VACUUM_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A quiet table is vacuumed for this share of its blocks. VACUUM also reads all other indexes.
const QUIET_VACUUM_SHARE: f64 = 0.01;
/// The pause after a VACUUM, relative to its duration.
const VACUUM_PAUSE_FACTOR: u32 = 4;
/// Queries do not use the index of a smaller table.
const MIN_VACUUM_BLOCKS: u64 = 8;

thread_local! {
    static STATES: RefCell<HashMap<Oid, State>> = RefCell::default();
    static AWAITS_VACUUM: Cell<bool> = const { Cell::new(false) };
}

/// What the job remembers of an index.
#[derive(Default)]
struct State {
    /// The table's statistics when the last pass began, and its time.
    seen: Option<(i64, i64, Instant)>,
    /// The pass that was interrupted by the end of a time slice.
    pass: Option<Pass>,
    /// The last pass has left work for later.
    has_more: bool,
    /// It has left refreshable blocks, which further scans can make worth a refresh.
    awaits_scans: bool,
    /// The index's scans when it began.
    scans: i64,
    ledger: Ledger,
    pace: Throttle,
    vacuum: VacuumState,
}

/// One visit of all segments.
#[derive(Default, Clone, Copy)]
struct Pass {
    is_quiet: bool,
    /// The table is being written to, and its last VACUUMs have left most blocks changed.
    outruns_vacuum: bool,
    /// The job has not vacuumed the table yet.
    is_before_vacuum: bool,
    may_vacuum: bool,
    /// The VACUUM before the index's build has left empty blocks, for which autovacuum no longer sees a reason to come.
    needs_truncation: bool,
    /// The index's scans since the previous pass.
    new_scans: u64,
    next_segment: u32,
    coverage: Coverage,
    /// The blocks that a refresh could add after a VACUUM.
    vacuum_gain: u64,
    refreshed_blocks: u64,
    /// A refresh that would repay has to wait.
    has_postponed: bool,
}

#[derive(Default, Clone, Copy)]
struct VacuumState {
    /// When the worker was started, and the blocks that were not all-visible then.
    running: Option<(Instant, u64)>,
    not_before: Option<Instant>,
    /// The number of consecutive runs that left most blocks changed.
    failures: u8,
}

impl VacuumState {
    /// Schedules the next run, given the blocks that the last one has left.
    fn note_result(&mut self, unvacuumed: u64) {
        let Some((started, before)) = self.running.take() else { return };
        self.failures = if unvacuumed * 2 > before { (self.failures + 1).min(MAX_BACKOFF) } else { 0 };
        let pause = (started.elapsed() * VACUUM_PAUSE_FACTOR).max(settings::naptime() * (1 << self.failures));
        self.not_before = Some(Instant::now() + pause);
    }

    fn is_due(&self) -> bool {
        self.running.is_none() && self.not_before.is_none_or(|time| time <= Instant::now())
    }
}

pub fn register() {
    jobs::register(JobSpec { name: "columnstore", interval, stall_limit: STALL_LIMIT, run });
    // A DELETE does not reach the index, and an exit would lose the job's state, so the database's worker has to stay.
    needs::register(|| (settings::maintenance_enabled() && !list().is_empty()).then_some(Duration::from_secs(10)));
}

fn interval() -> Duration {
    if AWAITS_VACUUM.get() { settings::naptime().min(VACUUM_POLL_INTERVAL) } else { settings::naptime() }
}

fn run(context: &JobContext) -> Result<JobReport, JobError> {
    let mut report = JobReport::default();
    AWAITS_VACUUM.set(false);
    if !settings::maintenance_enabled() {
        return Ok(report);
    }
    let deadline = Instant::now() + TIME_SLICE;
    let mut indexes = server::transaction(list);
    let mut known = STATES.take();
    let mut states =
        HashMap::from_iter(indexes.iter().map(|it| (it.index, known.remove(&it.index).unwrap_or_default())));
    // The indexes that have waited longest come first.
    indexes.sort_by_key(|listed| states.get(&listed.index).and_then(|state: &State| state.seen).map(|(.., time)| time));
    let mut to_vacuum = Vec::new();
    for listed in &indexes {
        let Some(state) = states.get_mut(&listed.index).filter(|state| state.needs_pass(listed)) else { continue };
        if context.should_stop() || Instant::now() >= deadline {
            report.more = true;
            break;
        }
        if let Some(pass) = state.continue_pass(context, listed, deadline, &mut report)
            && state.wants_vacuum(&pass)
        {
            to_vacuum.push((listed, pass.coverage.unvacuumed));
        }
    }
    start_vacuum(&to_vacuum, &mut states);
    AWAITS_VACUUM.set(states.values().any(|state| state.vacuum.running.is_some()));
    STATES.set(states);
    Ok(report)
}

/// The tables that do not get their turn ask again in their next pass.
fn start_vacuum(wanted: &[(&Listed, u64)], states: &mut HashMap<Oid, State>) {
    let chosen = &wanted[..wanted.len().min(vacuum_worker::MAX_TABLES)];
    let mut tables = Vec::from_iter(chosen.iter().map(|(listed, _)| listed.table));
    tables.sort_unstable_by_key(|table| table.to_u32());
    tables.dedup();
    if tables.is_empty() || !vacuum_worker::start(&tables) {
        return;
    }
    for (listed, unvacuumed) in chosen {
        states.entry(listed.index).or_default().vacuum.running = Some((Instant::now(), *unvacuumed));
    }
}

impl State {
    fn needs_pass(&self, listed: &Listed) -> bool {
        let Some((writes, generation, time)) = self.seen else { return true };
        let has_vacuumed = self.vacuum.running.is_some() && !vacuum_worker::is_running();
        let has_changed = writes != listed.writes || generation != listed.generation;
        let was_scanned = self.awaits_scans && self.scans != listed.scans;
        let delay = if has_changed || was_scanned || self.has_more { settings::naptime() } else { RECHECK_INTERVAL };
        self.pass.is_some() || has_vacuumed || (time.elapsed() >= delay && self.pace.due())
    }

    /// Works on the index in one transaction, and returns its pass if that is complete.
    fn continue_pass(
        &mut self,
        context: &JobContext,
        listed: &Listed,
        deadline: Instant,
        report: &mut JobReport,
    ) -> Option<Pass> {
        let has_vacuumed = !vacuum_worker::is_running();
        let mut pass = self.pass.take().unwrap_or_else(|| {
            let is_quiet = self.seen.is_some_and(|(writes, ..)| writes == listed.writes);
            self.seen = Some((listed.writes, listed.generation, Instant::now()));
            let outruns_vacuum = !is_quiet && self.vacuum.failures >= VOLATILE_BACKOFF;
            let is_before_vacuum = self.vacuum.running.is_none() && self.vacuum.not_before.is_none();
            let new_scans = u64::try_from(listed.scans - self.scans).unwrap_or(0);
            self.scans = listed.scans;
            Pass { is_quiet, outruns_vacuum, is_before_vacuum, new_scans, ..Pass::default() }
        });
        self.has_more = true;
        let what = format!("refreshing columnstore index {}", listed.index_name);
        let ledger = &mut self.ledger;
        let step = || context.attempt(&what, || advance(listed, &mut pass, ledger, deadline, report).or_raise());
        let outcome = self.pace.measure_step(step);
        context.progress();
        if outcome == Some(Outcome::Interrupted) {
            self.pass = Some(pass);
            report.more = true;
            return None;
        }
        // Only surveys are paced. Refreshes back off by segment.
        if pass.refreshed_blocks > 0 {
            self.pace.forget();
        }
        self.pace.pause(Duration::ZERO);
        if has_vacuumed {
            self.vacuum.note_result(pass.coverage.unvacuumed);
        }
        if outcome != Some(Outcome::Complete) {
            return None;
        }
        self.awaits_scans = pass.coverage.refreshable > pass.refreshed_blocks;
        self.has_more = pass.has_postponed
            || pass.needs_truncation
            || pass.coverage.unvacuumed as f64 > QUIET_VACUUM_SHARE * pass.coverage.blocks as f64;
        Some(pass)
    }

    fn wants_vacuum(&self, pass: &Pass) -> bool {
        let share = if pass.is_quiet { QUIET_VACUUM_SHARE } else { DUE_SHARE };
        pass.may_vacuum
            && self.vacuum.is_due()
            && pass.coverage.blocks >= MIN_VACUUM_BLOCKS
            && (pass.vacuum_gain as f64 > share * pass.coverage.blocks as f64 || pass.needs_truncation)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Complete,
    Interrupted,
    /// The table or the index is locked.
    Busy,
}

/// Visits segments until the deadline. It only tries its locks, so it never queues.
fn advance(
    listed: &Listed,
    pass: &mut Pass,
    ledger: &mut Ledger,
    deadline: Instant,
    report: &mut JobReport,
) -> Result<Outcome, OrochiError> {
    // Index pages are not transactional, so the commit changes nothing.
    server::set_for_transaction(c"synchronous_commit", c"off");
    let Some(table) = OpenRel::try_table(listed.table, LockMode::AccessShare) else { return Ok(Outcome::Busy) };
    let Some(index) = OpenRel::try_table(listed.index, LockMode::ShareUpdateExclusive) else {
        return Ok(Outcome::Busy);
    };
    let (table, index) = (table.rel(), index.rel());
    if !am::is_columnstore(index) || !index.is_valid_index() || !refresh::is_possible(table) {
        return Ok(Outcome::Complete);
    }
    let (directory, heap_blocks) = (Directory::of(index), block_set::used_blocks(table));
    let mut refresher = None;
    while pass.next_segment < block_set::segment_count(heap_blocks) {
        let mut segment = Segment::read(table, directory, pass.next_segment, heap_blocks)?;
        segment.update_backoff(directory)?;
        if pass.outruns_vacuum {
            segment.note_futile_vacuums(directory)?;
        }
        pass.next_segment += 1;
        pass.coverage.add(&segment);
        if !segment.is_waiting() {
            pass.vacuum_gain += u64::from(segment.unvacuumed_blocks());
        }
        let repays = ledger.repays(&segment, pass.new_scans);
        if repays && segment.is_waiting() {
            pass.has_postponed = true;
        } else if repays {
            let refresher = match &mut refresher {
                Some(refresher) => refresher,
                None => refresher.insert(Refresher::new(table, directory, heap_blocks)?),
            };
            if refresher.can_refresh(&segment) {
                refresher.refresh(&segment)?;
                pass.refreshed_blocks += u64::from(segment.refreshable_blocks());
                ledger.note_refresh(&segment);
                report.work_done += 1;
            } else {
                pass.has_postponed = true;
            }
        }
        if Instant::now() >= deadline {
            return Ok(Outcome::Interrupted);
        }
    }
    let options = VacuumOptions::of(table);
    pass.may_vacuum = vacuum_worker::may_vacuum(&options);
    pass.needs_truncation = pass.is_before_vacuum
        && pass.may_vacuum
        && options.allows_truncation()
        && block_set::has_empty_end(table, heap_blocks);
    // Cached plans have chosen their scans by the coverage.
    let uncovered = pass.coverage.uncovered();
    if pass.refreshed_blocks * 4 > pass.coverage.blocks
        || coverage::is_far_more(uncovered, uncovered - pass.refreshed_blocks)
    {
        table.invalidate();
    }
    Ok(Outcome::Complete)
}
