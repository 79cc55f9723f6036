//! Cluster-wide settings (docs/guides/cluster-settings.md).
//!
//! The values live in each server's `postgresql.auto.conf`, and never pass through Raft.
//!
//! - [`sql`]: the functions. [`coordinator`] runs a change on all servers, through [`protocol`].
//! - [`participant`]: one server's part. [`rules`]: what it refuses. [`values`]: what its files say.
//! - [`limits`]: the order that hot standby requires. [`drift`]: settings in heartbeats. [`secrets`]: log redaction.

mod coordinator;
pub(in crate::cluster) mod drift;
mod limits;
mod participant;
mod protocol;
mod rules;
pub mod secrets;
mod sql;
mod values;

pub use coordinator::copy_to;
pub use values::managed_digests;

/// Once, in `_PG_init`.
pub fn register() {
    values::define_setting();
}
