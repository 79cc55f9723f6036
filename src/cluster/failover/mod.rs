//! Standbys, failover and switchover.
//!
//! The [`controller`] decides in the Raft thread, and the [`executor`] acts on PostgreSQL in the worker's main thread.
//! [`commands`], [`maintenance`] and [`status`] are the SQL interface. The [`fence`] stops a superseded primary.

mod archive;
mod commands;
pub(super) mod executor;
pub mod fence;
mod findings;
mod maintenance;
mod managed_settings;
mod probe;
mod repair;
mod replay;
pub(super) mod slots;
pub(super) mod status;

use orochi_raft::failover::{Instructions, controller};
use orochi_raft::state::MemberId;

/// A standby's replication slot and `application_name`.
pub fn slot_name(member: MemberId) -> String {
    format!("orochi_{member}")
}
