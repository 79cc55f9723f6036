//! What a server finds out about itself, and sends in its heartbeats.

use super::archive::Backlog;
use crate::state::MemberId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Why a server cannot act as a primary, although its Raft member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Defect {
    ShuttingDown,
    HungPostmaster,
    RefusesLogins,
    DiskFull,
    WriteFails,
    /// It reaches most voters, but they do not reach it.
    Unreachable,
    #[serde(other)]
    Stalled,
}

/// The direct connections between a server and another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Link {
    /// Milliseconds since the other has answered a heartbeat.
    pub outbound: u64,
    /// Milliseconds since the other has sent a request.
    pub inbound: u64,
    /// Neither direction has had a recent outage.
    pub is_steady: bool,
}

impl Link {
    /// Of the worse direction.
    pub fn silence(self) -> Duration {
        Duration::from_millis(self.outbound.max(self.inbound))
    }
}

/// Version 0.3.0 neither sends nor reads this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// The result of the latest probe, which may be transient.
    pub defect: Option<Defect>,
    pub nofailover: bool,
    /// A primary's timeline.
    pub timeline: Option<u32>,
    /// The start of the oldest segment in `pg_wal`.
    pub oldest_wal: u64,
    /// Of a primary with `archive_mode = on`.
    pub backlog: Option<Backlog>,
    /// A primary's logical slots or a standby's synchronized copies, each with its `failover` option.
    pub logical_slots: BTreeMap<String, bool>,
    /// Added by the Raft thread, since cluster version 3.
    pub links: BTreeMap<MemberId, Link>,
}

impl Vitals {
    /// The logical slots of this primary that a promotion would lose.
    pub fn slots_missing_on<'a>(&'a self, standby: &'a Self) -> impl Iterator<Item = &'a String> {
        self.logical_slots.keys().filter(|name| !standby.logical_slots.contains_key(*name))
    }

    pub fn has_failover_slots(&self) -> bool {
        self.logical_slots.values().any(|failover| *failover)
    }
}
