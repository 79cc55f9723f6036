//! Membership of the cluster: the PostgreSQL side of Raft. The consensus itself is in [`orochi_raft`].
//!
//! - [`worker`]: a member's process. [`directory`]: its files. [`link`]: its connections.
//! - [`client`]: requests from backends. [`changes`], [`groups`]: their operations. [`view`], [`sql`], [`health`]:
//!   status reporting.
//! - [`resume`]: how restored, copied and upgraded servers rejoin.
//! - [`upgrade`]: compatibility between releases. [`audit`]: the events of all members.
//! - [`configuration`]: cluster-wide settings. [`prepared_limit`]: `max_prepared_transactions`.

mod audit;
pub(super) mod changes;
pub(super) mod client;
pub mod configuration;
pub(super) mod directory;
mod groups;
mod health;
pub(super) mod link;
mod prepared_limit;
pub(super) mod resume;
mod sql;
pub(super) mod upgrade;
pub(super) mod view;
mod worker;

pub use changes::{Tables, set_tables};
pub use groups::ensure_group;
pub use orochi_raft::state;

use orochi_raft::{message, types};

/// Registers the worker and the health check. Once, in `_PG_init`.
pub fn register() {
    prepared_limit::register();
    worker::register();
    configuration::register();
    crate::monitor::health::register(health::check);
    resume::register();
}
