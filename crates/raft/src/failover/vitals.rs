//! What a server finds out about itself, and sends in its heartbeats.

use super::archive::Backlog;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
