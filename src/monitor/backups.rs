//! The state of this node's physical backups, which `orochi_ctl` writes into the data directory of each of its servers.
//!
//! It is in files because it applies to all databases. A clone or a restored server inherits an outdated copy, which only retains more.

use crate::pg::error::OrochiError;
use crate::pg::server::session_settings;
use crate::pg::types::calendar;
use pgrx::PgSqlErrorCode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::time::{Duration, SystemTime};
use std::{fmt, fs, io};

/// In the data directory.
pub const FILE: &str = "orochi_backup.json";
/// In the data directory.
pub const DISCARDED_WAL_FILE: &str = "orochi_discarded_wal.json";
/// Part of the `archive_command` that `orochi_ctl backup setup` sets.
const PUSH_COMMAND: &str = "backup pgbackrest-push";
/// Has the configuration files of the servers that `orochi_ctl init` and `join` create.
const DEPLOYMENT_DIRECTORY: &str = "/etc/orochi/";
pub(super) const DAY: u64 = 24 * 3600;
const DAYS_FROM_1970_TO_2000: i64 = 10_957;
/// Allows for the clock skew between a node's machines.
const MARGIN: u64 = 3600;
/// Stands for an unknown age.
pub(super) const MAX_DAYS: u64 = 36_500;

/// How far back a restore can go.
pub fn reach() -> Duration {
    let unknown = Duration::from_secs(DAY * MAX_DAYS);
    match Backups::read() {
        Ok(Some(backups)) if !backups.is_disabled() => backups.horizon.age_in_days(),
        Err(_) => unknown,
        Ok(_) if is_archiving_with_ctl() => unknown,
        Ok(Some(backups)) if backups.disabled_until.is_some_and(|until| until.age().is_zero()) => {
            backups.horizon.age_in_days()
        }
        Ok(_) => Duration::ZERO,
    }
}

/// Whether `archive_command` writes to a repository of `orochi_ctl`.
pub fn is_archiving_with_ctl() -> bool {
    session_settings::get(c"archive_command").contains(PUSH_COMMAND)
}

/// Whether `orochi_ctl init` or `join` has created this server.
pub fn is_in_deployment() -> bool {
    session_settings::get(c"config_file").starts_with(DEPLOYMENT_DIRECTORY)
}

/// For `add_node` and `add_standby`: only a deployment extends its backups to new machines by itself.
pub fn warn_of_new_server(host: &str, consequence: &str) {
    let has_backups = match Backups::read() {
        Ok(Some(backups)) => !backups.is_disabled(),
        Ok(None) => false,
        Err(_) => true,
    };
    if has_backups && !is_in_deployment() {
        OrochiError::OperationFailed {
            what: format!("backups do not cover the new server at \"{host}\" yet"),
            sqlstate: PgSqlErrorCode::ERRCODE_WARNING,
            detail: format!("Its machine needs orochi_ctl backup setup too. {consequence}"),
            hint: Some("Run orochi_ctl backup setup there, with the same repository."),
        }
        .warn();
    }
}

/// Seconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "f64")]
pub struct Time(u64);

impl Time {
    /// Zero for a time in the future.
    pub fn age(self) -> Duration {
        SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(Duration::from_secs(self.0))
    }

    /// The same with a margin, and rounded up to days, so that it rarely changes.
    pub(super) fn age_in_days(self) -> Duration {
        Duration::from_secs((self.age().as_secs() + MARGIN).next_multiple_of(DAY))
    }
}

impl From<f64> for Time {
    fn from(seconds: f64) -> Self {
        Self(seconds as u64)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = calendar::date((self.0 / DAY).cast_signed() - DAYS_FROM_1970_TO_2000);
        let hour = self.0 % DAY / 3600;
        let minute = self.0 % 3600 / 60;
        let second = self.0 % 60;
        write!(formatter, "{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC")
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
    #[serde(default)]
    pub backup_interval: u32,
    /// Seconds between restore points.
    #[serde(default)]
    pub point_interval: u32,
    /// The current error of the service `orochi-backup`.
    pub error: Option<String>,
    /// Set by `backup disable`. The remaining backups keep their cold objects until then.
    disabled_until: Option<Time>,
}

impl Backups {
    /// `None` unless `orochi_ctl` backs this server up, or used to.
    pub fn read() -> io::Result<Option<Self>> {
        read_json(FILE)
    }

    pub fn is_disabled(&self) -> bool {
        self.disabled_until.is_some()
    }
}

/// The contents of [`DISCARDED_WAL_FILE`]: the segments that `archive_command` gave up during a repository outage.
#[derive(Deserialize)]
pub struct DiscardedWal {
    pub first: String,
    pub last: String,
    /// About the last moment that can still be restored.
    pub since: Time,
    /// When the last segment was discarded.
    pub until: Time,
    /// The limit of the archive queue.
    pub limit_mb: f64,
}

impl DiscardedWal {
    pub fn read() -> io::Result<Option<Self>> {
        read_json(DISCARDED_WAL_FILE)
    }
}

fn read_json<T: DeserializeOwned>(path: &str) -> io::Result<Option<T>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}
