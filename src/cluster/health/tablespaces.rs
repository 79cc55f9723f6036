//! Detects a tablespace directory that several servers use.
//!
//! PostgreSQL refuses a location that is in use, except when a standby replays CREATE TABLESPACE. Each server identifies its directories
//! by kernel, device and inode, which sees through symbolic links and container mounts, and the coordinator compares them.

use super::label;
use crate::cluster::failover::fence::peers::Peer;
use crate::monitor::health::{self, HealthRow, Status};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;

const CHECK: &str = "shared tablespace";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const LINKS: &str = "SELECT 'pg_tblspc/' || oid, quote_ident(spcname) FROM pg_tablespace WHERE oid >= 16384";
const HINT: &str = "Stop each standby among them, and run orochi_ctl prestart --clone, which gives it a private directory. \
    If several are primaries, call orochi.switchover() first. Do not drop the tablespace before that. \
    Then verify the tables in it: they may have been overwritten.";

/// One row per tablespace of this server, with the directory's identity as its detail. Only for [`Directories::take`].
pub fn describe() -> Vec<HealthRow> {
    let Ok(kernel) = fs::read_to_string(BOOT_ID) else { return Vec::new() };
    let identify = |(link, name): (String, String)| {
        let directory = fs::metadata(link).ok()?;
        let identity = format!("{} {} {}", kernel.trim(), directory.dev(), directory.ino());
        Some(HealthRow::new(CHECK, Status::Fail, identity).object(name))
    };
    health::query(LINKS).into_iter().filter_map(identify).collect()
}

/// The tablespaces of all servers, by the identity of their directory.
#[derive(Default)]
pub struct Directories(BTreeMap<String, Vec<String>>);

impl Directories {
    /// Takes the rows of [`describe`] out of a server's report.
    pub fn take(&mut self, server: &Peer, report: &mut Vec<HealthRow>) {
        for row in report.extract_if(.., |row| row.check == CHECK) {
            let user = format!("tablespace {} on {}", row.object.unwrap_or_default(), label(server));
            self.0.entry(row.detail).or_default().push(user);
        }
    }

    /// One finding per directory that has several users.
    pub fn shared(self) -> impl Iterator<Item = HealthRow> {
        self.0.into_values().filter(|users| users.len() > 1).map(|mut users| {
            users.sort();
            let detail = format!(
                "One directory holds {}, so the servers can overwrite each other's files.",
                users.join(" and ")
            );
            HealthRow::new(CHECK, Status::Fail, detail).object(users.swap_remove(0)).hint(HINT)
        })
    }
}
