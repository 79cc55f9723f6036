//! The state of this node's physical backups, which `orochi_ctl backup run` writes into the data directory of each of its servers.
//!
//! It is a file because it applies to all databases. A clone or a restored server inherits an outdated copy, which only retains more.

use serde::Deserialize;
use std::time::{Duration, SystemTime};
use std::{fs, io};

/// In the data directory.
pub const FILE: &str = "orochi_backup.json";
const DAY: u64 = 24 * 3600;
/// Allows for the clock skew between a node's machines.
const MARGIN: u64 = 3600;
/// Stands for an unknown age.
const MAX_DAYS: u64 = 36_500;

/// How far back a restore can go. It is rounded up to days, so that it rarely changes.
pub fn reach() -> Duration {
    let days = |backups: Backups| (backups.horizon.age().as_secs() + MARGIN).div_ceil(DAY);
    Duration::from_secs(DAY * Backups::read().map_or(MAX_DAYS, |backups| backups.map_or(0, days)))
}

/// Seconds since 1970.
#[derive(Clone, Copy, Deserialize)]
pub struct Time(u64);

impl Time {
    /// Zero for a time in the future.
    pub fn age(self) -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_secs(self.0))
    }
}

/// The contents of [`FILE`].
#[derive(Deserialize)]
pub struct Backups {
    /// No backup in the repository, and none in progress, began before this time.
    pub horizon: Time,
    /// The end of the latest backup.
    pub last_backup: Option<Time>,
    /// The latest restore point that all nodes can be restored to.
    pub last_point: Option<Time>,
    /// Seconds between backups.
    pub backup_interval: u32,
    /// Seconds between restore points.
    pub point_interval: u32,
}

impl Backups {
    /// `None` unless `orochi_ctl` backs this server up.
    pub fn read() -> io::Result<Option<Self>> {
        match fs::read(FILE) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
        }
    }
}
