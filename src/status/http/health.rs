//! The health check `HTTP endpoint`. It reads the worker's heartbeat, because another program may be answering on the port.

use super::settings::{self, Config, ConfigError};
use crate::monitor::health::{self, HealthRow, Status};
use crate::pg::server;
use crate::pg::server::shmem::{self, Area};
use crate::workers;
use std::io;
use std::sync::atomic::{AtomicI32, AtomicI64, Ordering::Relaxed};

const CHECK: &str = "HTTP endpoint";
/// The worker reports every second, and restarts within another.
const MAX_SILENCE_SECONDS: i64 = 8;

static AREA: Area<Heartbeat> = Area::new(c"orochi http heartbeat");

struct Heartbeat {
    /// When the endpoint was last listening; at first, when the server started.
    listening_at: AtomicI64,
    /// Why the port could not be opened; otherwise 0.
    errno: AtomicI32,
}

impl Default for Heartbeat {
    fn default() -> Self {
        Self { listening_at: workers::now().into(), errno: 0.into() }
    }
}

/// Once, in `_PG_init`.
pub fn register() {
    shmem::register(&AREA);
    health::register(check);
}

/// Publishes the worker's state.
pub fn beat(error: Option<&ConfigError>) {
    let Some(heartbeat) = AREA.get() else { return };
    let errno = if let Some(ConfigError::Listen(_, error)) = error { error.raw_os_error() } else { None };
    heartbeat.errno.store(errno.unwrap_or(0), Relaxed);
    if error.is_none() {
        heartbeat.listening_at.store(workers::now(), Relaxed);
    }
}

fn check(rows: &mut Vec<HealthRow>) {
    let Some(heartbeat) = AREA.get().filter(|_| settings::port() != 0) else { return };
    let silence = (workers::now() - heartbeat.listening_at.load(Relaxed)) / 1_000_000;
    let address = Config::read().and_then(|config| match heartbeat.errno.load(Relaxed) {
        0 => Ok(config.address),
        errno => Err(ConfigError::Listen(config.address, io::Error::from_raw_os_error(errno))),
    });
    let row = match address {
        Err(error) => {
            // The error may name the token file.
            let cause = if server::user_is_monitor() { format!(" {error}") } else { String::new() };
            HealthRow::new(CHECK, Status::Fail, format!("The endpoint is not listening.{cause}")).hint(error.hint())
        }
        Ok(_) if silence >= MAX_SILENCE_SECONDS => HealthRow::new(CHECK, Status::Fail, format!("The HTTP worker has sent no heartbeat for {silence} s."))
            .hint("Check the server log and max_worker_processes. If the process \"orochi http\" hangs, terminate it with pg_terminate_backend(); it restarts."),
        Ok(address) => HealthRow::new(CHECK, Status::Ok, format!("The endpoint is listening on {address}.")),
    };
    rows.push(row.object(format!("port {}", settings::port())));
}
