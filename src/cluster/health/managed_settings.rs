//! Detects a cluster-wide setting that differs between servers, after a local edit, a restore or an interrupted change.

use super::label;
use crate::cluster::failover::fence::peers::Peer;
use crate::cluster::membership::configuration;
use crate::monitor::health::{HealthRow, Status};
use std::collections::{BTreeMap, BTreeSet};

const CHECK: &str = "cluster setting";
const HINT: &str = "Compare the values in orochi.cluster_settings(). Call orochi.set_cluster_setting() to align them, \
    or orochi.reset_cluster_setting() to configure each server separately.";

/// One row per managed setting of this server, with a digest as its detail. Only for [`Digests::take`].
pub fn describe() -> Vec<HealthRow> {
    let digests = configuration::managed_digests().unwrap_or_default();
    digests.into_iter().map(|(name, it)| HealthRow::new(CHECK, Status::Warn, it.to_string()).object(name)).collect()
}

/// Each server's digests, by setting.
#[derive(Default)]
pub struct Digests(BTreeMap<String, BTreeMap<String, String>>);

impl Digests {
    /// Takes the rows of [`describe`] out of a server's report.
    pub fn take(&mut self, server: &Peer, report: &mut Vec<HealthRow>, is_comparable: bool) {
        let rows = report.extract_if(.., |row| row.check == CHECK);
        let digests = rows.map(|row| (row.object.unwrap_or_default(), row.detail)).collect();
        if is_comparable {
            self.0.insert(label(server), digests);
        }
    }

    /// One finding per setting that has several values.
    pub fn differences(&self) -> impl Iterator<Item = HealthRow> {
        BTreeSet::from_iter(self.0.values().flat_map(BTreeMap::keys)).into_iter().filter_map(|name| {
            let mut groups = BTreeMap::<_, Vec<&str>>::new();
            for (server, digests) in &self.0 {
                groups.entry(digests.get(name)).or_default().push(server);
            }
            let mut groups = Vec::from_iter(groups.values().map(|servers| servers.join(", ")));
            groups.sort();
            let detail = format!("The setting has one value on {}.", groups.join("; another on "));
            (groups.len() > 1)
                .then(|| HealthRow::new(CHECK, Status::Warn, detail).object(format!("setting {name}")).hint(HINT))
        })
    }
}
