//! The background worker of a mirror. It connects as the owner, and retries after errors until it is terminated.

use super::catalog::{Mirror, State, Table, TableState};
use super::session::{self, Retry, Session};
use super::source::{SHARED_SETTINGS, protection, slot};
use super::{errors, supervisor, suspension};
use crate::pg::LockMode;
use crate::pg::error::report::Report;
use crate::pg::memory::exhaustion::ExitOnExhaustion;
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::server::{self, process, session_settings, watchdog, worker};
use pgrx::bgworkers::BackgroundWorker;
use pgrx::datum::JsonB;
use pgrx::{PgLogLevel, pg_guard};
use serde_json::json;
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::time::{Duration, Instant};

/// Its `backend_type` in `pg_stat_activity`.
pub const KIND: &str = "orochi mirror";
const TRANSIENT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Each attempt makes the source decode or copy again, so the delay grows.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// After this many errors in a row, DDL or the source's protection will probably interrupt a table's next copy too.
const MAX_INTERRUPTIONS: u32 = 5;
const SETTINGS: &[(&CStr, &CStr)] = &[
    // The source has fired the triggers and checked the foreign keys.
    (c"session_replication_role", c"replica"),
    (c"orochi.protect_mirrors", c"off"),
    (c"orochi.ignore_sealed_writes", c"on"),
    (c"orochi.read_frozen", c"on"),
    (c"check_function_bodies", c"off"),
    (c"lock_timeout", c"0"),
];

/// False if `max_worker_processes` is exhausted.
pub fn start(mirror: i32, owner: Oid) -> bool {
    let argument = u64::from(server::database::current().to_u32()) << 32 | u64::from(owner.to_u32());
    worker::WorkerSpec { kind: KIND, function: "orochi_mirror_main", argument }.start_now_with(&mirror.to_string())
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_mirror_main(argument: Datum) {
    let packed = argument.value() as u64;
    let Ok(id) = BackgroundWorker::get_extra().parse() else { return };
    crate::pg::server::threads::skip_destructors_at_exit();
    worker::begin_as(Oid::from((packed >> 32) as u32), Oid::from(packed as u32));
    worker::mark_as_own();
    let _protection = ExitOnExhaustion::enter(None);
    worker::in_transaction(|| {
        worker::set(SHARED_SETTINGS);
        worker::set(SETTINGS);
        if !session_settings::get(c"transaction_timeout").is_empty() {
            worker::set(&[(c"transaction_timeout", c"0")]);
        }
    });
    worker::yield_in_deadlocks();
    watchdog::install();
    if server::transaction(|| claim(id)) {
        run(id);
    }
}

fn claim(id: i32) -> bool {
    server::begin_writing();
    let (mirror, lock) = (Mirror::read("mirror_id = $1 FOR NO KEY UPDATE", id.into()), supervisor::worker_lock(id));
    let Some(mirror) = mirror.filter(|it| it.owner == server::current_user() && !supervisor::mirror_has_worker(id))
    else {
        return false;
    };
    lock.acquire_for_session(LockMode::Exclusive);
    mirror.update("pid = pg_backend_pid()", &[]);
    true
}

fn run(id: i32) {
    let read = || server::transaction(|| Mirror::read("mirror_id = $1", id.into()));
    let (mut retry, mut failures, memory) = (Retry::default(), 0_u32, worker::WorkMemory::new());
    let mut streaks = BTreeMap::<i32, Streak>::new();
    while let Some(before) = read() {
        let (started, position) = (Instant::now(), before.applied_lsn);
        let Ok(Err(error)) = memory.guarded(|| errors::attempt(|| work(before, &mut retry))) else {
            return;
        };
        let culprit = suspension::take_culprit();
        if errors::is_abandoned(&error) {
            continue;
        }
        let Some(mirror) = read() else { return };
        failures = if mirror.applied_lsn != position
            && is_copied(&mirror)
            && (mirror.error.is_none() || culprit.is_none() && errors::is_schema_change(&error))
        {
            1
        } else {
            failures + 1
        };
        retry.blocks_source_ddl = retry.needs_sync && errors::is_schema_change(&error);
        // A table's error may come from a constraint that the source has dropped.
        retry.needs_sync |= errors::is_schema_change(&error) || culprit.is_some() && !errors::is_transient(&error);
        if mirror.applied_lsn != position && is_copied(&mirror) {
            streaks.clear();
        }
        let streak = culprit.map_or_else(Streak::default, |(table, spent)| {
            let streak = streaks.entry(table).or_default();
            *streak = Streak { table: Some(table), errors: streak.errors + 1, spent: streak.spent + spent };
            *streak
        });
        if errors::attempt(|| server::transaction(|| streak.suspend(&mirror, &mut retry, &error))).unwrap_or(false) {
            streaks.retain(|_, it| it.table != streak.table);
            failures = 0;
            continue;
        }
        // A first error is not reported: concurrent DDL on the source can cause almost any, and the next session follows it.
        if (failures == 1 || streak.errors == 1) && mirror.state == State::Running {
            continue;
        }
        if !errors::is_transient(&error) {
            errors::attempt(|| read().map(abandon_slot)).ok();
        }
        report(&mirror, &error);
        if mirror.state != State::Running {
            return;
        }
        worker::report_activity(None);
        let backoff =
            Duration::from_secs(1 << failures.saturating_sub(2).min(6)).max(started.elapsed()).min(MAX_RETRY_DELAY);
        let next = Instant::now() + if errors::is_transient(&error) { TRANSIENT_RETRY_DELAY } else { backoff };
        while let Some(delay) = next.checked_duration_since(Instant::now()) {
            process::wait_or_exit(delay, 0);
        }
        worker::reload_settings();
    }
}

/// The errors that one table has caused since the mirror has last advanced.
#[derive(Clone, Copy, Default)]
struct Streak {
    table: Option<i32>,
    errors: u32,
    spent: Duration,
}

impl Streak {
    /// Suspends the table if a retry is unlikely to help. A new copy is costly, so problems of a whole server never do that.
    fn suspend(&self, mirror: &Mirror, retry: &mut Retry, error: &Report) -> bool {
        let Some(table) = mirror.tables().into_iter().find(|it| Some(it.table_id) == self.table) else { return false };
        let is_due = match &*error.sqlstate {
            _ if retry.suspensions.has(table.table_id) => true,
            "55P03" => self.spent >= suspension::max_wait(&table),
            _ if errors::is_schema_change(error) || errors::is_source_disconnect(error) => {
                self.errors >= MAX_INTERRUPTIONS
            }
            code => {
                self.errors > 1
                    && !errors::is_transient(error)
                    && !["25", "53", "58"].iter().any(|class| code.starts_with(class))
            }
        };
        server::set_for_transaction(c"lock_timeout", super::source::LOCAL_LOCK_TIMEOUT);
        is_due && retry.suspensions.add(mirror, table.table_id, error, self.spent)
    }
}

fn is_copied(mirror: &Mirror) -> bool {
    server::transaction(|| mirror.tables())
        .iter()
        .all(|table| table.state != TableState::Copying || table.problem.is_some())
}

fn work(mirror: Mirror, retry: &mut Retry) {
    if mirror.state != State::Running && !mirror.owns_slot {
        return;
    } else if mirror.state == State::Failed {
        // The mirror keeps the error that has stopped it.
        let statement = protection::unpublish_keyless(&mirror);
        errors::attempt(|| Session::open(mirror, retry).control.run(&statement)).ok();
        return;
    }
    // A crash must not lose a mirror whose slot exists.
    session::await_durability();
    let mut session = Session::open(mirror, retry);
    if session.mirror.state == State::Paused {
        session.control.run(&protection::unpublish_keyless(&session.mirror));
    }
    if session.mirror.state != State::CutOver {
        session.check_source();
    }
    if session.mirror.state == State::Running {
        session.run();
    }
    if session.mirror.state == State::CutOver {
        session.applier = None;
        session::await_durability();
        slot::clean_up(&session.control, &session.mirror);
        server::transaction(|| {
            session.mirror.update("owns_slot = false, retained_wal_bytes = NULL, safe_wal_bytes = NULL", &[])
        });
    }
    server::transaction(|| session.mirror.update("error = NULL", &[]));
}

/// A mirror that fails before it has copied anything must not retain WAL on the source.
fn abandon_slot(mirror: Mirror) {
    let is_unused =
        mirror.applied_lsn.is_none() || !server::transaction(|| mirror.tables()).iter().any(Table::is_streamed);
    if is_unused && mirror.state == State::Running && mirror.owns_slot {
        server::transaction(|| {
            mirror.update("applied_lsn = NULL, retained_wal_bytes = NULL, safe_wal_bytes = NULL", &[])
        });
        session::await_durability();
        let mut retry = Retry::default();
        let session = Session::open(mirror, &mut retry);
        slot::drop_slot(&session.control, &session.mirror.slot);
    }
}

/// Stores an error for `orochi.mirrors`, and logs it unless it repeats the last one.
pub fn report(mirror: &Mirror, error: &Report) {
    server::transaction(|| {
        if mirror.error.as_ref().is_none_or(|last| last.message != error.message) {
            Report { context: Some(format!("mirror \"{}\"", mirror.name)), ..error.clone() }.emit(PgLogLevel::LOG);
        }
        mirror.update("error = $1, is_waiting = $2", &[JsonB(json!(error)).into(), errors::is_transient(error).into()]);
    });
}
