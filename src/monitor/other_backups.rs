//! Base backups and standbys that Orochi does not manage. The server sees them begin, but not how long they are kept.
//!
//! The time of the first one is in a file, because it applies to all databases. Standbys that `orochi_ctl` clones inherit it.

use super::backups::{self, Time};
use crate::pg::compat::workers::Port;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical;
use crate::pg::pg_sys::{self, Oid};
use crate::pg::server::{durable, session_settings};
use pgrx::guc::{GucContext, GucFlags, GucRegistry, GucSetting};
use pgrx::{PgSqlErrorCode, pg_guard};
use std::fs::{self, File};
use std::io::{self, Write};
use std::time::{Duration, SystemTime};

/// In the data directory: seconds since 1970.
const FILE: &str = "orochi_first_backup";
/// Begins the `application_name` of Orochi's standbys, and of the connections of `orochi_ctl`.
const OWN_APPLICATIONS: [&str; 2] = ["orochi_", "orochi admin"];

static KEEP_DAYS: GucSetting<i32> = GucSetting::<i32>::new(-1);

pub(super) fn define_setting() {
    GucRegistry::define_int_guc(
        c"orochi.backup_keep_days",
        c"Age of the oldest base backup or standby that orochi_ctl does not manage.",
        c"Unused S3 objects are kept for that long. -1 keeps all since the first such backup.",
        &KEEP_DAYS,
        -1,
        backups::MAX_DAYS as i32,
        GucContext::Sighup,
        GucFlags::default(),
    );
}

/// Whether the user has said for how long such backups are kept.
pub fn have_limit() -> bool {
    KEEP_DAYS.get() >= 0
}

/// When the first one began. An unreadable file counts as 1970.
pub fn first() -> Option<Time> {
    match fs::read_to_string(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        text => Some(text.unwrap_or_default().trim().parse().unwrap_or(0.0).into()),
    }
}

/// How far back they can go.
pub fn reach() -> Duration {
    match u64::try_from(KEEP_DAYS.get()) {
        Ok(days) => Duration::from_secs(days * backups::DAY),
        Err(_) => first().map_or(Duration::ZERO, Time::age_in_days),
    }
}

/// Called after a WAL sender has authenticated.
///
/// # Safety
/// `port` must be this backend's.
#[pg_guard]
pub unsafe extern "C-unwind" fn after_login(port: *const Port) {
    // SAFETY: the port lives as long as the process.
    let application = unsafe { &*port }.application_name().to_string_lossy();
    let is_own = OWN_APPLICATIONS.iter().any(|own| application.starts_with(own));
    if !is_own && !logical::is_replication_connection() {
        record();
    }
}

/// Raises nothing.
pub fn is_start(function: Oid) -> bool {
    function.to_u32() == pg_sys::F_PG_BACKUP_START
}

/// Called before `pg_backup_start()`.
#[pg_guard]
pub extern "C-unwind" fn before_start() {
    let is_pgbackrest = session_settings::get(c"application_name").starts_with("pgBackRest");
    if !(is_pgbackrest && backups::is_archiving_with_ctl()) {
        record();
    }
}

fn record() {
    let create = || {
        let mut file = File::create_new(FILE)?;
        writeln!(file, "{}", SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs())?;
        file.sync_all()?;
        durable::sync_parent(FILE)
    };
    let outcome = match create() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        outcome => outcome,
    };
    let failure = |error: io::Error| OrochiError::OperationFailed {
        what: format!("could not write file \"{FILE}\""),
        sqlstate: PgSqlErrorCode::ERRCODE_IO_ERROR,
        detail: format!("It keeps the cold chunks of backups from being deleted: {error}."),
        hint: None,
    };
    outcome.map_err(failure).or_raise();
}
