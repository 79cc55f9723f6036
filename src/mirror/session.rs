//! A worker's work between two errors: it commits batches of source transactions, and serves requests.
//!
//! After an error, the values here may be ahead of the catalog, so the session must be dropped.

use super::apply::{Applier, Lane};
use super::catalog::{Mirror, State, Table, TableState};
use super::requests::{Kind, Request};
use super::source::catalog::Selection;
use super::source::slot::{self, Slot};
use super::source::{Endpoint, Lsn, Source};
use super::target::Target;
use super::{cutover, errors, membership, sync, verify};
use crate::cluster::connection::standby;
use crate::cluster::fence;
use crate::pg::error::OrRaise;
use crate::pg::server::{self, worker};
use pgrx::JsonB;
use serde_json::json;
use std::collections::HashMap;
use std::ffi::CString;
use std::time::{Duration, Instant};

/// How long a batch collects changes. While the mirror is behind, longer batches collapse more of them.
const BATCH_TIME: Duration = Duration::from_millis(500);
const CATCH_UP_BATCH_TIME: Duration = Duration::from_secs(3);
/// Without changes: how often requests are looked for, and how often the position is stored.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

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

pub struct Session {
    pub mirror: Mirror,
    pub tables: Vec<Table>,
    pub endpoint: Endpoint,
    /// Has no open transaction.
    pub control: Source,
    pub applier: Option<Applier>,
    /// DDL has spoiled a synchronization, so the next one keeps it out.
    pub blocks_source_ddl: bool,
    head: Head,
}

/// Shown in `pg_stat_activity` and `orochi.mirrors`.
pub fn report_activity(activity: impl Into<Vec<u8>>) {
    worker::report_activity(CString::new(activity).ok().as_deref());
}

impl Session {
    pub fn open(mirror: Mirror) -> Self {
        report_activity("connecting");
        let (endpoint, tables) =
            server::transaction(|| (Endpoint::new(&mirror.connection, mirror.owner), mirror.tables()));
        let control = Source::connect(&endpoint);
        Self { head: Head::read(&control), mirror, tables, endpoint, control, applier: None, blocks_source_ddl: false }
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

    /// Returns after the cutover. `needs_sync` outlives the session, and is cleared by a synchronization.
    pub fn run(&mut self, needs_sync: &mut bool) {
        *needs_sync |= self.mirror.applied_lsn.is_none() || !self.is_schema_current();
        self.complete_copies(needs_sync);
        server::transaction(|| sync::label_targets(&self.tables));
        if self.mirror.is_restored {
            verify::invalidate_differing(self);
            self.complete_copies(needs_sync);
        }
        while self.mirror.state == State::Running {
            worker::reload_settings();
            worker::report_statistics();
            let requests = server::transaction(|| Request::pending(&self.mirror));
            if requests.is_empty() {
                self.apply_batch(None);
                continue;
            }
            self.catch_up();
            for request in requests {
                match request.kind {
                    _ if self.mirror.state != State::Running => {}
                    Kind::Wait => server::transaction(|| request.complete(&[])),
                    Kind::Verify => {
                        request.serve(|| verify::serve(self, &request));
                        // Its snapshots may have found new tables.
                        self.complete_copies(needs_sync);
                    }
                    Kind::Cutover | Kind::UnverifiedCutover => request.serve(|| cutover::serve(self, &request)),
                }
            }
        }
    }

    fn complete_copies(&mut self, needs_sync: &mut bool) {
        while *needs_sync || self.tables.iter().any(|table| table.is_mirrored() && table.state != TableState::Ready) {
            let snapshot = sync::synchronize(self);
            *needs_sync = false;
            sync::continue_copy(self, &snapshot);
        }
    }

    /// Applies all that the source has committed by now.
    pub fn catch_up(&mut self) {
        // A synchronous commit that writes WAL also flushes the asynchronous ones before it.
        self.control.run("SELECT pg_logical_emit_message(true, 'orochi_mirror', '') WHERE pg_current_wal_insert_lsn() > pg_current_wal_flush_lsn()");
        self.head = Head::read(&self.control);
        let goal = Some(self.head.position);
        self.apply_batch(goal);
        while self.mirror.applied_lsn < goal {
            self.apply_batch(goal);
        }
    }

    /// No transaction may be open.
    pub fn open_stream(&self, lanes: Vec<Lane>, limit: Option<Lsn>) -> Applier {
        await_durability();
        let stream = self.or_stop(slot::stream(&self.endpoint, &self.control, &self.mirror));
        Applier::new(stream, lanes, self.mirror.applied_lsn.unwrap_or_default(), limit)
    }

    /// Commits whole source transactions together with their position, and does so early at `goal`.
    fn apply_batch(&mut self, goal: Option<Lsn>) {
        let lanes = || self.mirrored().map(|table| Lane::new(table.clone(), None, false)).collect();
        let opened = self.applier.is_none().then(|| self.open_stream(lanes(), None));
        let Some(mut applier) = opened.or(self.applier.take()) else { return };
        report_activity("streaming");
        let (started, head) = (Instant::now(), self.head);
        applier.collect(|applier| match applier.bytes {
            _ if goal.is_some_and(|goal| applier.position >= goal) => true,
            0 => started.elapsed() >= IDLE_POLL_INTERVAL,
            _ if applier.position < head.position => started.elapsed() >= CATCH_UP_BATCH_TIME,
            _ => started.elapsed() >= BATCH_TIME,
        });
        if applier.bytes > 0 || goal.is_some() || head.seen.elapsed() >= IDLE_CHECKPOINT_INTERVAL {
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
        self.mirrored().for_each(|table| _ = Target::require(table));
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
            for table in self.tables.iter_mut().filter(|table| table.is_mirrored()) {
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
    }
}

/// Waits until this node's commits would survive a crash or a failover. Only then may the source forget their changes.
pub fn await_durability() {
    fence::check().or_raise();
    standby::await_flush(u64::MAX, None).or_raise();
}
