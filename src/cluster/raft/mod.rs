//! Raft consensus on cluster membership and shard placements.
//!
//! - [`state`]: the replicated state and its commands; free of PostgreSQL.
//! - [`log`], [`machine`], [`network`], [`types`]: openraft's traits. [`runtime`]: the async runtime. [`directory`]: a
//!   member's files.
//! - [`member`]: a running member. [`worker`]: its process. [`link`]: its connections, which carry each [`message`].
//! - [`client`]: requests from backends. [`membership`], [`groups`]: their operations. [`view`], [`sql`], [`health`]:
//!   status reporting.
//! - [`failover`]: standbys. [`voters`]: one vote per machine. [`resume`]: how restored, copied and upgraded servers
//!   rejoin.

mod audit;
pub mod client;
pub mod directory;
mod failover;
pub mod groups;
mod health;
mod link;
mod log;
mod machine;
mod member;
pub mod membership;
mod message;
mod network;
mod resume;
mod runtime;
mod sql;
pub mod state;
mod types;
mod view;
mod voters;
mod worker;

pub use groups::ensure_group;
pub use membership::{Tables, set_tables};

/// Registers the worker and the health check. Once, in `_PG_init`.
pub fn register() {
    worker::register();
    crate::monitor::health::register(health::check);
    resume::register();
}
