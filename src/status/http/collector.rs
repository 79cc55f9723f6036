//! The process that reads one database for a scrape or a page, with the privileges of `pg_monitor`. It sends a frame of JSON per result.

use super::collection::CollectionError;
use super::settings;
use crate::cluster::failover::fence;
use crate::monitor::metrics;
use crate::pg::pg_sys::{self, Datum, Oid};
use crate::pg::server::worker::{self, WorkerSpec};
use crate::pg::server::{self, database, process, timer};
use crate::status::{page, reports};
use orochi_ipc::{Client, SizeLimits};
use pgrx::prelude::*;
use serde::Serialize;
use std::ffi::CString;
use std::io;
use std::time::{Duration, Instant};

/// The HTTP thread limits the total size, so that it can report the reason.
const SIZE_LIMITS: SizeLimits = SizeLimits { header: u32::MAX, data: 0 };

#[derive(Clone, Copy)]
pub enum Kind {
    Metrics,
    Page,
}

impl Kind {
    /// Given `orochi.http_timeout`. A page must outlast the timeouts of `health()` for a node that hangs.
    pub fn timeout(self, setting: Duration) -> Duration {
        match self {
            Self::Metrics => setting,
            Self::Page => 3 * setting,
        }
    }

    /// Base backups and pg_rewind skip the contents of this directory.
    pub fn socket(self) -> &'static str {
        match self {
            Self::Metrics => "pg_stat_tmp/orochi_metrics.sock",
            Self::Page => "pg_stat_tmp/orochi_page.sock",
        }
    }
}

/// Returns the number that the process sends first.
pub fn start(kind: Kind, database: &str) -> Result<u64, CollectionError> {
    let oid = CString::new(database).ok().and_then(|name| database::find(&name)).ok_or(CollectionError::NoDatabase)?;
    let argument = (kind as u64) << 32 | u64::from(oid.to_u32());
    let worker = WorkerSpec { kind: "orochi collector", function: "orochi_collector_main", argument };
    worker.start_now().then_some(argument).ok_or(CollectionError::NoWorkerSlot)
}

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_collector_main(argument: Datum) {
    if let Err(error) = run(argument.value() as u64) {
        log!("could not send results to the Orochi HTTP worker: {error}");
    }
}

fn run(argument: u64) -> io::Result<()> {
    let kind = if argument >> 32 == Kind::Page as u64 { Kind::Page } else { Kind::Metrics };
    // Connected first, so that the HTTP thread notices any later exit.
    let mut client = Client::connect(kind.socket(), SIZE_LIMITS, process::wait_for_socket, Err)?;
    let timeout = settings::timeout() / 2;
    let mut send = |header: &[u8]| client.send(header, &[], &orochi_ipc::until(Instant::now() + timeout));
    send(&argument.to_be_bytes())?;
    timer::every(kind.timeout(settings::timeout()), terminate);
    worker::begin(Some(Oid::from(argument as u32)));
    worker::set(&[(c"max_parallel_workers_per_gather", c"0"), (c"lock_timeout", c"1s")]);
    fence::treat_as_client();
    match kind {
        Kind::Metrics => send(&collect(metrics::samples)?),
        Kind::Page => page::REPORTS.into_iter().try_for_each(|report| send(&collect(report)?)),
    }
}

fn collect<T: Serialize>(read: fn() -> T) -> serde_json::Result<Vec<u8>> {
    let result = worker::attempt(|| {
        server::transaction(|| {
            reports::require_extension();
            server::as_user(pg_sys::ROLE_PG_MONITOR.into(), read)
        })
    });
    let result =
        result.map_err(|failure| format!("Error: {}. {}", failure.message, failure.detail.unwrap_or_default()));
    serde_json::to_vec(&result)
}

/// Runs in a signal handler. Unlike a statement timeout, termination cannot be caught.
unsafe extern "C-unwind" fn terminate() {
    // SAFETY: raise is async-signal-safe.
    unsafe { libc::raise(libc::SIGTERM) };
}
