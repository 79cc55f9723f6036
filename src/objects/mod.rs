//! Access to S3-compatible object storage.
//!
//! Backends run no async runtime. They ask a worker of Orochi, through a socket in the data directory, and wait interruptibly.
//!
//! - [`settings`], [`config`]: the configuration. [`fault`]: errors.
//! - [`client`], [`credentials`], [`retry`]: the S3 client, which runs under tokio and never calls PostgreSQL.
//! - [`blob`]: how cold stripes map to objects. [`cache`]: the shared read cache, with prefetching.
//! - [`ask`]: the interface for backends. [`message`], [`serve`], [`worker`]: the protocol and the process that serves it.
//! - [`state`], [`self_test`]: the rows of `orochi.health()`.

pub mod ask;
pub mod blob;
pub mod cache;
pub mod client;
pub mod config;
mod credentials;
pub mod fault;
mod message;
mod retry;
mod self_test;
mod serve;
pub mod settings;
pub mod state;
mod worker;

use crate::monitor::health;
use crate::workers::services::{self, Service};

/// What `orochi.workers()` calls the worker.
const SERVICE: &str = "objects";

/// Registers the worker and the health check. Once, in `_PG_init`.
pub fn init() {
    services::register(Service {
        name: SERVICE,
        process: "orochi objects",
        function: "orochi_objects_main",
        wanted: settings::are_complete,
    });
    health::register(state::check);
}
