//! Access to S3-compatible object storage.
//!
//! Backends run no async runtime. They ask a worker of Orochi, through a socket in the data directory, and wait interruptibly.
//!
//! - [`settings`]: the configuration. [`fault`]: errors. [`state`]: the rows of `orochi.health()`.
//! - [`client`]: the interface for backends. [`wait_policy`]: who may wait. [`worker`]: the process that runs the client, [`orochi_objects`].

pub mod client;
pub mod fault;
mod setting_enums;
pub mod settings;
pub mod state;
pub mod upload;
mod wait_policy;
mod worker;

pub use orochi_objects::{blob, cache};

use crate::monitor::health;
use crate::workers::services::{self, Service};

/// The worker's name in `orochi.workers()`.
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
