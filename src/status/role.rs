//! Whether clients should be sent to this server.

use crate::cluster::failover::fence;
use crate::cluster::failover::fence::peers::Peers;
use crate::cluster::metadata::{map, removal};
use crate::pg::server;

/// LOCK_FILE_LINE_PM_STATUS, counted from 0.
const POSTMASTER_STATUS_LINE: usize = 7;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Primary,
    Standby,
    /// Not confirmed as its node's primary, superseded, or in a switchover.
    Fenced,
    /// A restored or copied node, or an unregistered standby of one.
    Detached,
    /// A former node, whose tables are no longer updated.
    Removed,
    /// A cluster member without data.
    Witness,
    Stopping,
}

impl Role {
    /// Only in a transaction, whose end resets its admission by the fence. Never waits.
    pub fn current() -> Self {
        let lock_file = std::fs::read_to_string("postmaster.pid").unwrap_or_default();
        if lock_file.lines().nth(POSTMASTER_STATUS_LINE) == Some("stopping") {
            Self::Stopping
        } else if map::of_server().is_err() {
            Self::Detached
        } else if removal::is_removed() {
            Self::Removed
        } else if Peers::read().is_some_and(|peers| peers.node.is_none()) {
            Self::Witness
        } else if server::in_recovery() {
            Self::Standby
        } else if fence::is_closed() {
            Self::Fenced
        } else {
            Self::Primary
        }
    }

    pub fn is_ready(self) -> bool {
        matches!(self, Self::Primary | Self::Standby)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Standby => "standby",
            Self::Fenced => "fenced",
            Self::Detached => "detached",
            Self::Removed => "removed",
            Self::Witness => "witness",
            Self::Stopping => "stopping",
        }
    }
}
