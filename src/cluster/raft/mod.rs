//! The consensus of the nodes: which there are, and which of them holds which shards.
//!
//! - [`state`]: what is agreed on, and the commands that change it; free of PostgreSQL.
//! - [`log`], [`machine`], [`network`], [`types`]: what openraft needs. [`runtime`]: what it runs on. [`directory`]: the files of a member.
//! - [`member`]: a member at work. [`worker`]: its process. [`link`]: its connections to others, which carry each [`message`].
//! - [`client`]: how sessions ask the worker. [`membership`], [`groups`]: what they want of it. [`view`], [`sql`], [`health`]: what it tells.
//! - [`failover`]: standbys. [`voters`]: one vote per machine. [`resume`]: how restored, copied and upgraded servers rejoin.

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
