//! The health check and the gauges for missing, failing and old backups.

use super::role::Role;
use crate::monitor::backups::{self, Backups, DISCARDED_WAL_FILE, DiscardedWal, FILE, Time};
use crate::monitor::health::{HealthRow, Status};
use crate::pg::server::{self, replication, shmem};
use serde_json::{Value, json};

const CHECK: &str = "backup";
/// Seconds for archiving, and for the status file to be refreshed.
const GRACE_PERIOD: u64 = 300;
const SERVICE_HINT: &str = "Check journalctl -u orochi-backup on the machines of the primaries, the job orochi.restore_point_job, and WAL archiving.";
const FILE_HINT: &str = "Start the service orochi-backup, which rewrites the file.";
const DISCARDED_HINT: &str =
    "Repair the repository, and check journalctl -u orochi-backup. Then run orochi_ctl backup now.";

/// A sentence for the check's warning, and its remedy.
struct Problem {
    detail: String,
    hint: &'static str,
}

/// Servers that were set up by hand, or that archive their WAL, may be backed up by other tools.
fn needs_setup() -> bool {
    let is_archiving =
        replication::setting(c"archive_mode") != "off" && replication::setting(c"archive_command") != "true";
    backups::is_in_deployment() && !is_archiving
}

fn age(time: Option<Time>) -> Option<u64> {
    time.map(|time| time.age().as_secs())
}

/// Describes the backup or restore point that is missing, or older than two intervals.
fn overdue(backups: &Backups) -> Option<String> {
    let describe = |what: &str, last: Option<Time>, interval: u32| match age(last) {
        None => Some(format!("The repository has no {what} of this node.")),
        Some(age) => (age > 2 * u64::from(interval) + GRACE_PERIOD)
            .then(|| format!("The latest {what} in the repository is {age} s old, but one is due every {interval} s.")),
    };
    describe("backup", backups.last_backup, backups.backup_interval)
        .or_else(|| describe("restore point", backups.last_point, backups.point_interval))
}

/// The message may name hosts and paths.
fn service_error(backups: &Backups) -> Option<String> {
    let error = backups.error.as_deref()?.trim().trim_end_matches('.');
    if server::user_is_monitor() {
        Some(format!("The backup service reports an error: {error}."))
    } else {
        Some("The backup service reports an error, which members of pg_monitor can see.".into())
    }
}

fn describe_discarded(wal: &DiscardedWal, end: &str) -> String {
    format!(
        "WAL segments {} to {} were discarded, because the repository failed and the archive queue exceeded {} MB. \
        The period from {} until the end of {end} cannot be restored.",
        wal.first, wal.last, wal.limit_mb, wal.since
    )
}

/// The check's only row, with the hint of the first problem.
fn warning(problems: &[Problem]) -> Option<HealthRow> {
    let first = problems.first()?;
    let details: Vec<&str> = problems.iter().map(|problem| problem.detail.as_str()).collect();
    Some(HealthRow::new(CHECK, Status::Warn, details.join(" ")).hint(first.hint))
}

/// Adds the problem of a gap in the archive that no backup has followed yet. Returns a gap that one has followed.
fn check_discarded_wal(last_backup: Option<Time>, problems: &mut Vec<Problem>) -> Option<DiscardedWal> {
    match DiscardedWal::read() {
        Ok(Some(wal)) if last_backup.is_none_or(|time| time <= wal.until) => {
            problems.push(Problem { detail: describe_discarded(&wal, "the next backup"), hint: DISCARDED_HINT });
            None
        }
        Ok(wal) => wal,
        Err(error) => {
            problems.push(Problem {
                detail: format!("WAL may have been discarded, but {DISCARDED_WAL_FILE} could not be read: {error}."),
                hint: "Run orochi_ctl backup now, and then delete that file from the data directory.",
            });
            None
        }
    }
}

fn check_backups(backups: &Backups) -> HealthRow {
    let mut problems = Vec::new();
    let earlier_gap = check_discarded_wal(backups.last_backup, &mut problems);
    for detail in [service_error(backups), overdue(backups)].into_iter().flatten() {
        problems.push(Problem { detail, hint: SERVICE_HINT });
    }
    if let Some(row) = warning(&problems) {
        return row;
    }
    let mut detail = String::from("The latest backup and restore point are on schedule.");
    if let Some(wal) = earlier_gap.filter(|wal| wal.until > backups.horizon) {
        detail.push(' ');
        detail.push_str(&describe_discarded(&wal, &format!("the first backup after {}", wal.until)));
    }
    HealthRow::new(CHECK, Status::Ok, detail)
}

/// Only a primary reports, for its node.
pub fn check(rows: &mut Vec<HealthRow>) {
    if !shmem::is_preloaded() || Role::current() != Role::Primary {
        return;
    }
    let mut problems = Vec::new();
    match Backups::read() {
        Ok(Some(backups)) if !backups.is_disabled() => rows.push(check_backups(&backups)),
        Ok(_) if backups::is_archiving_with_ctl() => {
            check_discarded_wal(None, &mut problems);
            let detail = format!("WAL is archived, but {FILE} describes no backups, so no unused objects are deleted.");
            problems.push(Problem { detail, hint: FILE_HINT });
        }
        Ok(_) if needs_setup() => {
            let detail = "Backups are not set up.".into();
            problems.push(Problem { detail, hint: "Run orochi_ctl backup setup on any machine." });
        }
        Ok(_) => {}
        Err(error) => {
            check_discarded_wal(None, &mut problems);
            let detail = format!("Could not read {FILE}, so no unused objects are deleted: {error}.");
            problems.push(Problem { detail, hint: FILE_HINT });
        }
    }
    rows.extend(warning(&problems));
}

pub fn report() -> Vec<Value> {
    vec![match Backups::read() {
        Ok(Some(backups)) if !backups.is_disabled() => json!({
            "missing": backups.last_backup.is_none(),
            "overdue": backups.last_backup.is_some() && overdue(&backups).is_some(),
            "backup_age": age(backups.last_backup),
            "point_age": age(backups.last_point),
        }),
        Ok(_) => json!({"missing": needs_setup() || backups::is_archiving_with_ctl()}),
        Err(_) => json!({"missing": true}),
    }]
}
