//! Health checks. A check looks at something and says how it is and what to do about it.

use crate::pg::server;
use crate::pg::server::shmem;
use crate::pg::transaction::subtransaction;
use pgrx::prelude::*;
use pgrx::spi::SpiHeapTupleData;
use std::sync::{Mutex, PoisonError};

/// How something is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// As it should be.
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

/// One row of `orochi.health()`. It is shown to everybody: no error texts or data of other databases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthRow {
    /// What was checked, the same word every time.
    pub check: &'static str,
    /// How it is.
    pub status: Status,
    /// The object in question, if the check is about one of several.
    pub object: Option<String>,
    /// What was found, as full sentences.
    pub detail: String,
    /// What to do, as full sentences.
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

    /// Says what to do.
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

/// Runs all checks in order of registration.
pub fn run() -> Vec<HealthRow> {
    // Copied, so that a check that raises does not leave the list locked.
    let checks = CHECKS.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let mut rows = Vec::new();
    checks.iter().for_each(|check| check(&mut rows));
    rows
}

/// What a query finds for a check: a value and a text in each row. Names without a schema are PostgreSQL's, whatever the session that asks
/// has in its `search_path`.
pub fn query<T: pgrx::datum::FromDatum + pgrx::datum::IntoDatum>(text: &str) -> Vec<(T, String)> {
    rows(text, |row| Ok(row.get::<T>(1)?.zip(row.get::<String>(2)?)))
}

/// What a query finds for a check that says everything itself: the object, the detail and the hint of each row.
pub fn findings(text: &str) -> Vec<[String; 3]> {
    rows(text, |row| {
        let (object, detail) = (row.get::<String>(1)?, row.get::<String>(2)?);
        Ok(object.zip(detail).zip(row.get::<String>(3)?).map(|((object, detail), hint)| [object, detail, hint]))
    })
}

/// Reads rows without keeping a lock. Nothing is found where somebody else has locked what the query looks at.
fn rows<R>(text: &str, read: impl Fn(&SpiHeapTupleData) -> Result<Option<R>, spi::Error>) -> Vec<R> {
    let look = || -> Result<Vec<R>, spi::Error> {
        server::with_system_names(|| {
            Spi::connect(|client| {
                let found = client.select(text, None, &[])?;
                found.filter_map(|row| read(&row).transpose()).collect()
            })
        })
    };
    // What has been dropped while the query looked is gone when it looks again.
    let found = subtransaction::look(look)
        .or_else(|failure| if subtransaction::is_locked(&failure) { Err(failure) } else { subtransaction::look(look) });
    match found {
        Ok(rows) => rows.unwrap_or_default(),
        Err(failure) if subtransaction::is_locked(&failure) => Vec::new(),
        Err(failure) => failure.raise_as("could not check the health of Orochi".into()),
    }
}

/// What to do when the library is not preloaded.
pub const PRELOAD_HINT: &str = "Add orochi to shared_preload_libraries in postgresql.conf and restart the server.";

/// The server's own conditions: its version, and that the library is preloaded.
pub fn check_server(rows: &mut Vec<HealthRow>) {
    rows.push(HealthRow::new("server version", Status::Ok, format!("PostgreSQL {}.", server::version())));
    rows.push(if shmem::is_preloaded() {
        HealthRow::new("preload", Status::Ok, "The library was loaded when the server started.")
    } else {
        let detail = "The library is not in shared_preload_libraries: columnar tables, workers and counters are off.";
        HealthRow::new("preload", Status::Fail, detail).hint(PRELOAD_HINT)
    });
}
