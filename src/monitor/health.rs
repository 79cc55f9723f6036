//! Health checks. Subsystems register them, and each finding has a cause and a repair.

pub(super) mod certificates;
pub mod indexes;
mod memory;
pub mod pages;
mod postgres;
pub mod sequences;
pub mod settings;
pub mod standby_limit;
pub mod wraparound;

use crate::pg::error::Failure;
use crate::pg::server::{self, shmem};
use crate::pg::spi;
use crate::pg::transaction::subtransaction;
use std::sync::{Mutex, OnceLock, PoisonError};

/// Severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// No action is needed.
    Ok,
    /// Works, but needs attention.
    Warn,
    /// Does not work.
    Fail,
}

impl Status {
    /// Name in `orochi.health()`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
        }
    }
}

/// One row of `orochi.health()`. Any role can call it, so error texts need a privilege check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthRow {
    /// The stable name of the check.
    pub check: &'static str,
    /// The severity.
    pub status: Status,
    /// The object in question, if the check is about one of several.
    pub object: Option<String>,
    /// What was found, as full sentences.
    pub detail: String,
    /// The repair, as full sentences. SQL goes last, after "Run: ".
    pub hint: Option<String>,
}

impl HealthRow {
    /// A row without object and hint.
    pub fn new(check: &'static str, status: Status, detail: impl Into<String>) -> Self {
        Self { check, status, object: None, detail: detail.into(), hint: None }
    }

    /// Names the object.
    pub fn object(mut self, object: impl Into<String>) -> Self {
        self.object = Some(object.into());
        self
    }

    /// Adds the repair.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

/// A check adds its rows, at least one of which says `ok` if nothing is wrong. It runs in the transaction of the
/// session that asks, and must be quick.
pub type Check = fn(&mut Vec<HealthRow>);

static CHECKS: Mutex<Vec<Check>> = Mutex::new(Vec::new());

/// Adds a check. Only in `_PG_init`.
pub fn register(check: Check) {
    CHECKS.lock().unwrap_or_else(PoisonError::into_inner).push(check);
}

static CLUSTER_RUNNER: OnceLock<fn() -> Vec<HealthRow>> = OnceLock::new();

/// Installs the function that extends [`run_local`] to other servers. Once, in `_PG_init`.
pub fn set_cluster_runner(runner: fn() -> Vec<HealthRow>) {
    CLUSTER_RUNNER.get_or_init(|| runner);
}

/// The rows of `orochi.health()`.
pub fn run() -> Vec<HealthRow> {
    CLUSTER_RUNNER.get().map_or_else(run_local, |runner| runner())
}

/// Runs this server's checks in order of registration.
pub fn run_local() -> Vec<HealthRow> {
    // Copied, so that a check that raises does not leave the list locked.
    let checks = CHECKS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let mut rows = Vec::new();
    for check in checks.into_iter().chain([
        postgres::check as Check,
        wraparound::check,
        pages::check,
        indexes::check,
        sequences::check,
        memory::check,
    ]) {
        // One failing check must not hide the findings of the others.
        if let Err(failure) = subtransaction::attempt(|| check(&mut rows)) {
            let cause = format!(" Error: {}. {}", failure.message, failure.detail.unwrap_or_default());
            let detail =
                format!("A check could not run.{}", if server::user_is_monitor() { cause.trim_end() } else { "" });
            let hint = "Repair the other findings first. Members of pg_monitor see the error in the detail.";
            rows.push(HealthRow::new("health check", Status::Fail, detail).hint(hint));
        }
    }
    rows
}

/// The rows of a query that returns a value and a string. Unqualified names resolve in `pg_catalog`.
pub fn query<T: pgrx::datum::FromDatum + pgrx::datum::IntoDatum>(text: &str) -> Vec<(T, String)> {
    rows(text, |row| row.get::<T>(1).zip(row.get::<String>(2)))
}

/// The [`findings`] of a query as rows of one check.
pub fn report(check: &'static str, status: Status, text: &str) -> impl Iterator<Item = HealthRow> + use<> {
    findings(text)
        .into_iter()
        .map(move |[object, detail, hint]| HealthRow::new(check, status, detail).object(object).hint(hint))
}

/// The rows of a query that returns an object, a detail and a hint.
pub fn findings(text: &str) -> Vec<[String; 3]> {
    rows(text, |row| {
        let (object, detail) = (row.get::<String>(1), row.get::<String>(2));
        object.zip(detail).zip(row.get::<String>(3)).map(|((object, detail), hint)| [object, detail, hint])
    })
}

/// Finds nothing if the query would have to wait for a lock.
pub fn rows<R>(text: &str, read: impl Fn(&spi::Row) -> Option<R>) -> Vec<R> {
    // The retry covers objects that were dropped concurrently.
    let found = try_rows(text, &read)
        .or_else(|failure| if subtransaction::is_locked(&failure) { Err(failure) } else { try_rows(text, &read) });
    match found {
        Ok(rows) => rows,
        Err(failure) if subtransaction::is_locked(&failure) => Vec::new(),
        Err(failure) => failure.raise_as("health check query failed".into()),
    }
}

/// Runs a query without waiting for locks or keeping them.
pub fn try_rows<R>(text: &str, read: impl Fn(&spi::Row) -> Option<R>) -> Result<Vec<R>, Failure> {
    let without_jit = || server::with_setting(c"jit", Some(c"off"), || spi::rows(text, &[], read));
    subtransaction::probe(|| server::with_system_names(without_jit))
}

/// What to do when the library is not preloaded.
pub const PRELOAD_HINT: &str = "Add orochi to shared_preload_libraries in postgresql.conf and restart the server.";

/// The server's own conditions: its version, and that the library is preloaded.
pub fn check_server(rows: &mut Vec<HealthRow>) {
    rows.push(HealthRow::new("server version", Status::Ok, format!("PostgreSQL {}.", server::version())));
    rows.push(if shmem::is_preloaded() {
        HealthRow::new("preload", Status::Ok, "The library is preloaded.")
    } else {
        let detail =
            "The library is not in shared_preload_libraries: columnar tables, workers and counters are unavailable.";
        HealthRow::new("preload", Status::Fail, detail).hint(PRELOAD_HINT)
    });
}
