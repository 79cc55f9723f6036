//! Keeps a failure or a wait with its table.
//!
//! A suspended table no longer follows the stream, so it cannot be read until it is copied again. In the catalog, it is `copying` and has a `problem`.

use super::catalog::{Mirror, Table, TableState};
use super::target::Target;
use super::{errors, guard};
use crate::pg::error::report::Report;
use crate::pg::server::{self, core_settings};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::time::{Duration, Instant};

const MIN_WAIT: Duration = Duration::from_secs(10);
/// A table may hold up the others for about as long as its new copy would.
const COPIED_ROWS_PER_SECOND: u64 = 100_000;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Failed attempts take at most a fifth of the worker's time.
const DELAY_PER_ATTEMPT_TIME: u32 = 4;

thread_local! {
    /// An error leaves it set on purpose, until [`take_culprit`].
    static CULPRIT: Cell<Option<(i32, Instant)>> = const { Cell::new(None) };
}

/// Attributes an error of `body` to a table.
pub fn blame<R>(table: &Table, body: impl FnOnce() -> R) -> R {
    let outer = CULPRIT.replace(Some((table.table_id, Instant::now())));
    let result = body();
    CULPRIT.set(outer.filter(|(id, _)| *id == table.table_id));
    result
}

/// Like [`blame`], and limits waits for local locks to [`max_wait`], unless they already have a limit.
pub fn with_limited_wait<R>(table: &Table, body: impl FnOnce() -> R) -> R {
    let wait = CString::new(format!("{}s", max_wait(table).as_secs())).ok();
    blame(table, || match core_settings::lock_timeout().is_zero() {
        true => server::with_setting(c"lock_timeout", wait.as_deref(), body),
        false => body(),
    })
}

/// The table of the last error, and how long the failed work took.
pub fn take_culprit() -> Option<(i32, Duration)> {
    CULPRIT.take().map(|(id, started)| (id, started.elapsed()))
}

/// How long the other tables wait with this one.
pub fn max_wait(table: &Table) -> Duration {
    match table.is_streamed() || table.state == TableState::Resyncing {
        true => {
            MIN_WAIT
                + Duration::from_secs(table.definition.estimated_rows.max(table.rows_copied) / COPIED_ROWS_PER_SECOND)
        }
        false => Duration::from_secs(1),
    }
}

struct Suspension {
    error: Report,
    count: u32,
    /// `None` once the attempt has begun.
    retry: Option<Instant>,
}

/// By table ID. A new worker has none, so it retries all tables.
#[derive(Default)]
pub struct Suspensions(BTreeMap<i32, Suspension>);

impl Suspensions {
    /// Suspends a table until its next attempt, unless no other table could go on. Needs a transaction.
    pub fn add(&mut self, mirror: &Mirror, id: i32, error: &Report, spent: Duration) -> bool {
        let (mut found, others): (Vec<_>, Vec<_>) =
            mirror.tables().into_iter().filter(Table::is_mirrored).partition(|it| it.table_id == id);
        let Some(table) = found
            .first_mut()
            .filter(|_| others.iter().any(|it| !self.0.contains_key(&it.table_id) || it.is_streamed()))
        else {
            return false;
        };
        let cause = [Some(format!("{}.", error.message)), error.detail.clone(), error.hint.clone()];
        suspend(table, errors::is_transient(error), &Vec::from_iter(cause.into_iter().flatten()).join(" "));
        let count = self.0.get(&id).map_or(0, |it| it.count) + 1;
        let delay = Duration::from_secs(1 << count.min(6)).min(MAX_RETRY_DELAY).max(spent * DELAY_PER_ATTEMPT_TIME);
        let error =
            Report { message: format!("table {} is suspended: {}", table.source, error.message), ..error.clone() };
        if count == 1 {
            pgrx::log!("mirror \"{}\": {}", mirror.name, error.message);
        }
        self.0.insert(id, Suspension { error, count, retry: Some(Instant::now() + delay) });
        true
    }

    pub fn has(&self, id: i32) -> bool {
        self.0.contains_key(&id)
    }

    /// Whether synchronizations leave the table out.
    pub fn holds(&self, table: &Table) -> bool {
        self.0.get(&table.table_id).is_some_and(|it| it.retry.is_some())
    }

    /// Whether the next synchronization would include the table.
    pub fn is_due(&self, table: &Table) -> bool {
        self.0.get(&table.table_id).is_none_or(|it| it.retry <= Some(Instant::now()))
    }

    /// Only at the start of a synchronization, whose tables must not change.
    pub fn release_due(&mut self) {
        self.0.values_mut().for_each(|it| it.retry = it.retry.filter(|retry| *retry > Instant::now()));
    }

    pub fn remove(&mut self, table: &Table) {
        self.0.remove(&table.table_id);
    }

    /// The error for the mirror's status. One that needs a repair comes first.
    pub fn error(&self, tables: &[Table]) -> Option<&Report> {
        let suspended = tables.iter().filter(|it| it.state == TableState::Copying);
        suspended
            .filter_map(|it| Some(&self.0.get(&it.table_id)?.error))
            .min_by_key(|error| errors::is_transient(error))
    }
}

/// `orochi.mirror_tables` derives the status from the problem's first word.
pub fn suspend(table: &mut Table, is_waiting: bool, cause: &str) {
    table.state = TableState::Copying;
    table.invalidate();
    table.problem = Some(format!("{}: {cause}", if is_waiting { "Waiting" } else { "Failing" }));
    table.save();
    Target::find(table).into_iter().for_each(guard::refuse_reads);
}
