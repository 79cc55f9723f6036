//! The HTTP worker's main thread: applies the settings, and calls PostgreSQL on behalf of the HTTP thread.

use super::listener::Listener;
use super::settings::{self, Config, ConfigError};
use crate::pg::pg_sys;
use crate::pg::pg_sys::panic::ErrorReport;
use crate::pg::server::worker::{self, WorkMemory, WorkerSpec};
use crate::pg::server::{self, process, threads};
use pgrx::prelude::*;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const CONFIG_INTERVAL: Duration = Duration::from_secs(1);
const RESTART_DELAY: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_QUEUED_CALLS: usize = 256;

/// The HTTP thread's only way to PostgreSQL.
#[derive(Clone)]
pub struct MainThread(SyncSender<Box<dyn FnOnce() + Send>>);

impl MainThread {
    /// Runs `body`, which must not block, in a transaction on the main thread. `None` after an error or a timeout.
    pub async fn call<T: Send + 'static>(&self, body: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (reply, result) = oneshot::channel();
        self.0.try_send(Box::new(|| drop(reply.send(body())))).ok()?;
        // SAFETY: only the main thread accepts signals, and its handler for this one sets its latch.
        unsafe { libc::kill(libc::getpid(), libc::SIGUSR1) };
        tokio::time::timeout(CALL_TIMEOUT, result).await.ok()?.ok()
    }
}

pub fn register() {
    if server::preloading() && !server::binary_upgrade() && settings::port() != 0 {
        WorkerSpec { kind: "orochi http", function: "orochi_http_main", argument: 0 }
            .start_with_server(RESTART_DELAY, true);
    }
}

// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_http_main(_argument: pg_sys::Datum) {
    threads::skip_destructors_at_exit();
    worker::begin(None);
    worker::set(&[(c"lock_timeout", c"20ms")]);
    let (sender, calls) = sync_channel(MAX_QUEUED_CALLS);
    let mut endpoint = Endpoint { main: MainThread(sender), running: None, last_error: None };
    let (memory, mut next_check) = (WorkMemory::new(), Instant::now());
    loop {
        worker::reload_settings();
        if Instant::now() >= next_check {
            // The transaction also consumes cache invalidations.
            worker::in_transaction(|| endpoint.reconfigure());
            next_check = Instant::now() + CONFIG_INTERVAL;
        }
        for call in calls.try_iter().take(MAX_QUEUED_CALLS) {
            if let Err(failure) = memory.guarded(|| worker::in_transaction(call)) {
                log!("could not serve an HTTP request: {}", failure.message);
            }
        }
        process::wait_or_exit(CONFIG_INTERVAL, 1);
    }
}

struct Endpoint {
    main: MainThread,
    running: Option<(Config, Listener)>,
    last_error: Option<String>,
}

impl Endpoint {
    /// Logs each error once.
    fn reconfigure(&mut self) {
        let error = self.listen().err();
        super::health::beat(error.as_ref());
        let previous = std::mem::replace(&mut self.last_error, error.as_ref().map(ToString::to_string));
        if let Some(error) = error.filter(|_| previous != self.last_error) {
            ErrorReport::new(
                PgSqlErrorCode::ERRCODE_CONFIG_FILE_ERROR,
                "could not start the Orochi HTTP endpoint",
                "orochi",
            )
            .set_detail(error.to_string())
            .set_hint(error.hint())
            .report(PgLogLevel::WARNING);
        }
    }

    /// Invalid settings close the port.
    fn listen(&mut self) -> Result<(), ConfigError> {
        let wanted = Config::read();
        self.running.take_if(|(config, listener)| wanted.as_ref().ok() != Some(config) || listener.has_failed());
        if self.running.is_none() {
            let config = wanted?;
            let listener = Listener::start(config.clone(), self.main.clone())
                .map_err(|error| ConfigError::Listen(config.address, error))?;
            log!("Orochi HTTP endpoint listening on http://{}/", config.address);
            self.running = Some((config, listener));
        }
        Ok(())
    }
}
