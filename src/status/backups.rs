//! The health check and the gauges for missing and old backups.

use super::role::Role;
use crate::monitor::backups::{Backups, FILE, Time};
use crate::monitor::health::{HealthRow, Status};
use crate::pg::server::{replication, shmem};
use serde_json::{Value, json};

const CHECK: &str = "backup";
/// Has the configuration files of the servers that `orochi_ctl init` and `join` create.
const DEPLOYMENT_DIRECTORY: &str = "/etc/orochi/";
/// Seconds for archiving, and for the status file to be refreshed.
const GRACE_PERIOD: u64 = 300;
const SERVICE_HINT: &str = "Check journalctl -u orochi-backup on the machines of the primaries, the job orochi.restore_point_job, and WAL archiving.";

/// Servers that were set up by hand, or that archive their WAL, may be backed up by other tools.
fn needs_setup() -> bool {
    let is_archiving =
        replication::setting(c"archive_mode") != "off" && replication::setting(c"archive_command") != "true";
    replication::setting(c"config_file").starts_with(DEPLOYMENT_DIRECTORY) && !is_archiving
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

/// Only a primary reports, for its node.
pub fn check(rows: &mut Vec<HealthRow>) {
    if !shmem::is_preloaded() || Role::current() != Role::Primary {
        return;
    }
    let warn = |detail: String| HealthRow::new(CHECK, Status::Warn, detail);
    rows.extend(match Backups::read() {
        Ok(None) => needs_setup()
            .then(|| warn("Backups are not set up.".into()).hint("Run orochi_ctl backup setup on any machine.")),
        Ok(Some(backups)) => Some(match overdue(&backups) {
            Some(detail) => warn(detail).hint(SERVICE_HINT),
            None => HealthRow::new(CHECK, Status::Ok, "The latest backup and restore point are on schedule."),
        }),
        Err(error) => Some(
            warn(format!("Could not read {FILE}, so no unused objects are deleted: {error}."))
                .hint("Start the service orochi-backup, which rewrites the file."),
        ),
    });
}

pub fn report() -> Vec<Value> {
    vec![match Backups::read() {
        Ok(None) => json!({"missing": needs_setup()}),
        Ok(Some(backups)) => json!({
            "missing": backups.last_backup.is_none(),
            "overdue": backups.last_backup.is_some() && overdue(&backups).is_some(),
            "backup_age": age(backups.last_backup),
            "point_age": age(backups.last_point),
        }),
        Err(_) => json!({"missing": true}),
    }]
}
