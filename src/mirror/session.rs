//! A worker's work between two errors: it commits batches of source transactions, and serves requests.
//!
//! After an error, the values here may be ahead of the catalog, so the session must be dropped.

use super::apply::{Applier, Lane};
use super::catalog::{Mirror, State, Table, TableState};
use super::definitions::{self, Comparison};
use super::requests::{Kind, Request};
use super::source::catalog::Selection;
use super::source::protection::IdentityWatch;
use super::source::slot::{self, Slot};
use super::source::{Endpoint, Lsn, PendingSnapshot, Source};
use super::suspension::{self, Suspensions};
use super::target::Target;
use super::{cutover, errors, membership, sync, verify};
use crate::cluster::failover::fence;
use crate::cluster::transport::standby;
use crate::pg::error::OrRaise;
use crate::pg::server::{self, worker};
use pgrx::JsonB;
use serde_json::json;
use std::collections::{BTreeSet, HashMap};
use std::ffi::CString;
use std::time::{Duration, Instant};

/// How long a batch collects changes. While the mirror is behind, longer batches collapse more of them.
const BATCH_TIME: Duration = Duration::from_millis(500);
const CATCH_UP_BATCH_TIME: Duration = Duration::from_secs(3);
/// Without changes: how often requests are looked for, and how often the position is stored.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Comparing definitions takes at most a tenth of the worker's time.
const PAUSE_PER_COMPARISON_TIME: u32 = 9;

/// The end of the source's WAL at a moment.
#[derive(Clone, Copy)]
struct Head {
    position: Lsn,
    /// By the source's clock, in microseconds since 2000.
    time: i64,
    seen: Instant,
}

impl Head {
    fn read(control: &Source) -> Self {
        let query =
            "json_build_array(pg_current_wal_flush_lsn(), (extract(epoch FROM now() - '2000-01-01') * 1e6)::bigint)";
        let (seen, (position, time)) = (Instant::now(), control.value(query, &[]));
        Self { position, time, seen }
    }
}

/// What a worker carries from one session to the next.
#[derive(Default)]
pub struct Retry {
    /// Cleared by a synchronization.
    pub needs_sync: bool,
    /// DDL has spoiled a synchronization, so the next one keeps it out.
    pub blocks_source_ddl: bool,
    /// The IDs of tables whose changes could not be applied.
    pub damaged: BTreeSet<i32>,
    pub suspensions: Suspensions,
    /// The fingerprint of the definitions that were last compared.
    pub compared: Option<(String, String)>,
    identity_watch: Option<IdentityWatch>,
}

pub struct Session<'a> {
    pub mirror: Mirror,
    pub tables: Vec<Table>,
    pub endpoint: Endpoint,
    /// Has no open transaction.
    pub control: Source,
    pub applier: Option<Applier>,
    pub retry: &'a mut Retry,
    next_comparison: Instant,
    head: Head,
}

/// Shown in `pg_stat_activity` and `orochi.mirrors`.
pub fn report_activity(activity: impl Into<Vec<u8>>) {
    worker::report_activity(CString::new(activity).ok().as_deref());
}

impl<'a> Session<'a> {
    pub fn open(mirror: Mirror, retry: &'a mut Retry) -> Self {
        report_activity("connecting");
        let (endpoint, tables) =
            server::transaction(|| (Endpoint::new(&mirror.connection, mirror.owner), mirror.tables()));
        let control = Source::connect(&endpoint);
        Self {
            head: Head::read(&control),
            mirror,
            tables,
            endpoint,
            control,
            applier: None,
            retry,
            next_comparison: Instant::now(),
        }
    }

    /// Stores the state of the slot, and checks that it can continue the mirror.
    pub fn check_source(&mut self) {
        server::transaction(|| self.measure());
        let history =
            self.or_stop(slot::check(&self.control, &Source::connect_for_replication(&self.endpoint), &self.mirror));
        let started = self.control.value("pg_postmaster_start_time()", &[]);
        if self.mirror.source_started != started && self.mirror.state == State::Running {
            self.or_stop(slot::check_continuity(&self.endpoint, &self.control, &self.mirror));
            self.mirror.source_started = started;
        }
        (self.mirror.source_system, self.mirror.timeline) = (Some(history.system), Some(history.timeline));
    }

    /// Stops the mirror if changes are lost. No transaction may be open.
    pub fn or_stop<T>(&self, result: Result<T, String>) -> T {
        result.unwrap_or_else(|reason| {
            server::transaction(|| self.mirror.update("state = 'failed'", &[]));
            let hint = "Copy all tables again with orochi.resync_mirror().";
            errors::not_ready(format!("mirror \"{}\" cannot continue", self.mirror.name), reason, hint).raise()
        })
    }

    /// Returns after the cutover.
    pub fn run(&mut self) {
        self.retry.needs_sync |= self.mirror.applied_lsn.is_none() || !self.is_schema_current();
        self.complete_copies();
        server::transaction(|| sync::label_targets(&self.tables));
        while self.mirror.state == State::Running {
            worker::reload_settings();
            worker::report_statistics();
            suspension::take_culprit();
            if self.mirror.is_restored && !self.tables.iter().any(Table::is_incomplete) {
                verify::invalidate_differing(self);
            }
            let mut requests = server::transaction(|| Request::pending(&self.mirror));
            // Their callers see the error of the suspended table.
            requests.retain(|_| !self.tables.iter().any(Table::is_incomplete));
            if !requests.is_empty() || self.next_comparison <= Instant::now() {
                self.compare_definitions();
            }
            self.complete_copies();
            if requests.is_empty() {
                self.apply_batch(None, None);
                continue;
            }
            self.catch_up();
            for request in requests {
                match request.kind {
                    _ if self.mirror.state != State::Running => {}
                    Kind::Wait => server::transaction(|| request.complete(&[])),
                    Kind::Verify | Kind::Rehearsal => {
                        let serve = if request.kind == Kind::Verify { verify::serve } else { cutover::rehearse };
                        request.serve(|| serve(self, &request));
                        // Its snapshots may have found new tables.
                        self.complete_copies();
                    }
                    Kind::Cutover | Kind::UnverifiedCutover => request.serve(|| cutover::serve(self, &request)),
                }
            }
        }
    }

    /// Requests a synchronization if the source has changed a shared object.
    fn compare_definitions(&mut self) {
        let started = Instant::now();
        self.retry.needs_sync |= !self.is_schema_current()
            || server::transaction(|| {
                let fingerprint = Some(definitions::fingerprint(&self.control));
                let compare = || Comparison::of_shared(&self.mirror, &self.tables, &self.control);
                let Some(comparison) = (fingerprint != self.retry.compared).then(compare).flatten() else {
                    return false;
                };
                let has_differences = comparison.has_differences();
                definitions::store(&self.mirror, &comparison.into_shared());
                self.retry.compared = fingerprint;
                has_differences
            });
        self.next_comparison =
            Instant::now() + IDLE_CHECKPOINT_INTERVAL.max(started.elapsed() * PAUSE_PER_COMPARISON_TIME);
    }

    fn complete_copies(&mut self) {
        loop {
            if self.mirror.publication.is_none()
                && !self.retry.identity_watch.as_ref().is_some_and(IdentityWatch::is_running)
            {
                self.retry.identity_watch = Some(IdentityWatch::start(&self.endpoint, &self.mirror));
            }
            if !self.retry.needs_sync
                && !self.tables.iter().any(|it| it.is_incomplete() && self.retry.suspensions.is_due(it))
            {
                return;
            }
            let snapshot = sync::synchronize(self);
            self.retry.needs_sync = server::transaction(|| membership::has_freed_name(&self.mirror, &self.tables));
            snapshot.iter().for_each(|snapshot| sync::continue_copy(self, snapshot));
        }
    }

    /// A position after all that the source has committed by now.
    pub fn flush_source(&self) -> Lsn {
        // A synchronous commit that writes WAL also flushes the asynchronous ones before it.
        self.control.run("SELECT pg_logical_emit_message(true, 'orochi_mirror', '') WHERE pg_current_wal_insert_lsn() > pg_current_wal_flush_lsn()");
        Head::read(&self.control).position
    }

    /// Applies all that the source has committed by now.
    pub fn catch_up(&mut self) {
        let goal = Some(self.flush_source());
        self.head = Head::read(&self.control);
        self.apply_batch(goal, None);
        while self.mirror.applied_lsn < goal {
            self.apply_batch(goal, None);
        }
    }

    /// No transaction may be open.
    pub fn open_stream(&self, lanes: Vec<Lane>, limit: Option<Lsn>) -> Applier {
        await_durability();
        let stream = self.or_stop(slot::stream(&self.endpoint, &self.control, &self.mirror));
        Applier::new(stream, lanes, self.mirror.applied_lsn.unwrap_or_default(), limit)
    }

    /// Commits whole source transactions together with their position, and does so early at `goal`. It does not pass a `pending` snapshot.
    pub fn apply_batch(&mut self, goal: Option<Lsn>, pending: Option<&PendingSnapshot>) {
        let lanes = || self.streamed().map(|table| Lane::new(table.clone(), None, false)).collect();
        let opened = self.applier.is_none().then(|| self.open_stream(lanes(), None));
        let Some(mut applier) = opened.or(self.applier.take()) else { return };
        if pending.is_none() {
            report_activity("streaming");
        }
        let (started, head) = (Instant::now(), self.head);
        applier.collect(|applier| match applier.bytes {
            _ if goal.is_some_and(|goal| applier.position >= goal) => true,
            0 => started.elapsed() >= IDLE_POLL_INTERVAL,
            _ if applier.position < head.position => started.elapsed() >= CATCH_UP_BATCH_TIME,
            _ => started.elapsed() >= BATCH_TIME,
        });
        if pending.is_some_and(|it| !it.is_blocked(&self.control)) {
            return;
        } else if applier.bytes > 0 || goal.is_some() || head.seen.elapsed() >= IDLE_CHECKPOINT_INTERVAL {
            server::transaction(|| self.write_batch(&mut applier));
            await_durability();
            applier.stream.acknowledge(applier.position);
        }
        self.applier = Some(applier);
    }

    fn write_batch(&mut self, applier: &mut Applier) {
        // DDL is not in the stream. If there is none until now, there was none among the collected transactions.
        loop {
            let is_current = self.is_schema_current();
            if is_current {
                applier.flush();
            }
            if !is_current || applier.lanes.values().any(|lane| lane.needs_copy) {
                errors::schema_changed().raise();
            } else if !applier.is_in_transaction {
                break;
            }
            applier.collect(|_| true);
        }
        self.streamed().for_each(|table| _ = Target::require(table));
        let previous = self.head;
        self.measure();
        let reached = [previous, self.head].into_iter().filter(|head| head.position <= applier.position);
        let time = reached.map(|head| head.time).chain(applier.last_commit.and_then(|last| last.time)).max();
        let age =
            time.map(|time| Duration::from_micros((self.head.time - time).max(0) as u64) + self.head.seen.elapsed());
        self.mirror.last_commit = applier.last_commit.or(self.mirror.last_commit);
        self.checkpoint(applier.position, age, std::mem::take(&mut applier.changes));
    }

    /// In a transaction, also records harmless rewrites, so that a later ALTER TABLE is not suspected of them.
    fn is_schema_current(&mut self) -> bool {
        let versions = Selection::all(&self.mirror, &self.tables).versions(&self.control);
        let is_current = membership::is_current(&self.tables, &versions);
        if is_current && server::in_transaction() {
            let files: HashMap<_, _> = versions.iter().map(|version| (version.oid, version.file)).collect();
            for table in self.tables.iter_mut().filter(|table| table.is_streamed()) {
                if let Some(file) = files.get(&table.source_oid).filter(|file| **file != table.definition.version.file)
                {
                    table.definition.version.file = *file;
                    table.save();
                }
            }
        }
        is_current
    }

    pub fn mirrored(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().filter(|table| table.is_mirrored())
    }

    fn streamed(&self) -> impl Iterator<Item = &Table> {
        self.tables.iter().filter(|table| table.is_streamed())
    }

    /// The mirrored tables that do not wait for their next attempt.
    pub fn active(&self) -> impl Iterator<Item = &Table> {
        self.mirrored().filter(|table| !self.retry.suspensions.holds(table))
    }

    /// Leaves only the error of a suspended table.
    pub fn clear_error(&self) {
        let error = self.retry.suspensions.error(&self.tables);
        self.mirror.update(
            "error = $1, is_waiting = $2",
            &[error.map(|it| JsonB(json!(it))).into(), error.is_some_and(errors::is_transient).into()],
        );
    }

    /// Stores how much WAL the source has. This locks the mirror's row, which `pause_mirror` needs, so it belongs at a transaction's end.
    pub fn measure(&mut self) {
        self.head = Head::read(&self.control);
        let slot = Slot::read(&self.control, &self.mirror.slot);
        let (retained, safe) = slot.map_or((None, None), |slot| (slot.retained, slot.safe_wal_size));
        let arguments = [self.head.position.to_string().into(), retained.into(), safe.into()];
        self.mirror.update("source_lsn = $1::pg_lsn, retained_wal_bytes = $2, safe_wal_bytes = $3", &arguments);
    }

    /// Stores the position of this transaction's rows. `age` is the time since the source was there.
    pub fn checkpoint(&mut self, position: Lsn, age: Option<Duration>, changes: u64) {
        let assignments = "applied_lsn = $1::pg_lsn,
            current_as_of = greatest(CASE WHEN current_as_of > clock_timestamp() THEN NULL ELSE current_as_of END, clock_timestamp() - $2 * interval '1 s'),
            changes = changes + $3, source_system = $4, timeline = $5, owns_slot = true, last_commit = $7, source_started = $8,
            error = CASE WHEN $6 OR is_waiting THEN NULL ELSE error END";
        let mirror = &mut self.mirror;
        // The error may be that of the initial copy, or of a change that has not been sent again yet.
        let has_recovered = self.tables.iter().all(|table| table.state != TableState::Copying)
            && (Some(position) > mirror.applied_lsn || position >= self.head.position);
        let (age, timeline) = (age.map(|age| age.as_secs_f64()), mirror.timeline.map(i64::from));
        let system = mirror.source_system.as_deref();
        let arguments = [
            position.to_string().into(),
            age.into(),
            (changes as i64).into(),
            system.into(),
            timeline.into(),
            has_recovered.into(),
            mirror.last_commit.map(|last| JsonB(json!(last))).into(),
            mirror.source_started.as_deref().into(),
        ];
        mirror.update(assignments, &arguments);
        (mirror.applied_lsn, mirror.owns_slot) = (Some(position), true);
        if self.retry.suspensions.error(&self.tables).is_some() {
            self.clear_error();
        }
    }
}

/// Waits until this node's commits would survive a crash or a failover. Only then may the source forget their changes.
pub fn await_durability() {
    fence::check().or_raise();
    standby::await_flush(u64::MAX, None).or_raise();
}
