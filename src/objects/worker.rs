//! The object store background worker.

use super::settings;
use crate::pg::error::Failure;
use crate::pg::pg_sys;
use crate::pg::server::process;
use crate::pg::server::worker::{self};
use crate::workers::services;
use orochi_objects::config::{BucketConfig, CacheConfig};
use orochi_objects::serve::Server;
use pgrx::PgSqlErrorCode;
use pgrx::prelude::*;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// How often the process checks its settings and its thread.
const PERIOD: Duration = Duration::from_secs(1);

/// The thread, what bucket it serves, and the size of its cache.
static RUNNING: Mutex<Option<(BucketConfig, CacheConfig, Server)>> = Mutex::new(None);

/// The entry function, as the server looks it up.
// SAFETY: the name is unique to this library.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn orochi_objects_main(argument: pg_sys::Datum) {
    run(argument.value() as u64);
}

fn run(argument: u64) {
    let Some(seat) = services::enter(argument) else { return };
    worker::begin(None);
    services::start_heartbeat();
    process::at_exit_once(stop);
    loop {
        match supervise_thread() {
            Ok(served) => seat.add_work(served),
            Err(why) => return seat.record("serving object store requests", failure(why)),
        }
        if !seat.turn(PERIOD) {
            return;
        }
    }
}

/// Ensures that a thread serves the configured bucket. Returns the number of requests since the last call.
fn supervise_thread() -> Result<u64, String> {
    let (place, cache) = (settings::place(), settings::cache());
    let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((of, size, server)) = running.as_mut()
        && place.as_ref() == Some(&*of)
        && *size == cache
    {
        return server.failure().map_or_else(|| Ok(server.take_served()), Err);
    }
    // The socket is free before the next thread takes it.
    running.take();
    if let Some(place) = place {
        let server =
            Server::start(place.clone(), cache.clone(), process::spawn_thread).map_err(|error| error.to_string())?;
        *running = Some((place, cache, server));
    }
    Ok(0)
}

/// Ends the thread before the process does.
fn stop() {
    if let Ok(mut running) = RUNNING.try_lock() {
        running.take();
    }
}

fn failure(message: String) -> Failure {
    Failure::new(PgSqlErrorCode::ERRCODE_IO_ERROR, message)
}
