//! The health check of the cluster.

use super::directory::Directory;
use super::message::{Beat, Other};
use super::view;
use crate::cluster::metadata::map::{self, RESUME_HINT};
use crate::cluster::metadata::removal;
use crate::monitor::health::{HealthRow, Status};
use std::time::Duration;

const CHECK: &str = "cluster";
/// Timeout for the Raft worker's status.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// A lagging node is reported after this time without progress.
const STUCK_MS: u64 = 5_000;

/// Checks that this server is a member and has a quorum, and reports unreachable nodes.
pub fn check(rows: &mut Vec<HealthRow>) {
    if removal::is_removed() {
        let detail =
            "This server was removed from its cluster, and refuses writes to distributed and reference tables.";
        return rows.push(HealthRow::new(CHECK, Status::Fail, detail).hint(removal::HINT));
    }
    let directory = Directory::default();
    if !directory.is_member() && map::of_server().is_err() {
        let row = HealthRow::new(CHECK, Status::Fail, "This server was a node before it was upgraded.");
        return rows.push(row.hint(RESUME_HINT));
    }
    if !directory.is_member() {
        return rows.push(HealthRow::new(CHECK, Status::Ok, "This is a standalone server."));
    }
    if let Err(error) = directory.identity() {
        let row = HealthRow::new(CHECK, Status::Fail, format!("This server cannot rejoin its cluster: {error}."));
        return rows.push(row.hint(RESUME_HINT));
    }
    let status = match view::status(RPC_TIMEOUT) {
        Ok(Some(status)) => status,
        _ => {
            let row = HealthRow::new(CHECK, Status::Fail, "The Raft worker is not responding.");
            return rows.push(row.hint("Check orochi.workers() and the server log."));
        }
    };
    let nodes = view::rows(&status);
    let unreachable = nodes.iter().filter(|node| !node.reachable);
    if !view::has_quorum(&status) {
        let detail =
            format!("There is no quorum: {} of {} nodes are unreachable.", unreachable.clone().count(), nodes.len());
        rows.push(
            HealthRow::new(CHECK, Status::Fail, detail).hint("Start the other servers or repair the network. If they are lost, restore them and call orochi.resume_node() on every node."),
        );
    } else if status.beat.leader.is_none() {
        rows.push(
            HealthRow::new(CHECK, Status::Warn, "There is no Raft leader.")
                .hint("Wait a few seconds for the election."),
        );
    } else if nodes.iter().all(|node| node.reachable) {
        rows.push(HealthRow::new(CHECK, Status::Ok, format!("All {} nodes are reachable.", nodes.len())));
    }
    rows.extend(unreachable.map(|node| {
        let row = HealthRow::new(CHECK, Status::Warn, node.detail.clone()).object(format!("node {}", node.node));
        row.hint("Start the node's server, and check pg_hba.conf and the network. If it has moved, call orochi.update_node(); if it is lost, restore it and call orochi.resume_node() there.")
    }));
    for other in status.others.iter().filter(|other| view::beat_of(&status, other.member).is_some()) {
        let row = |(detail, hint)| {
            HealthRow::new(CHECK, Status::Warn, detail).object(format!("node {}", other.node)).hint(hint)
        };
        rows.extend(problems(other, &status.beat).into_iter().map(row));
    }
    crate::cluster::failover::status::check(&status, rows);
}

/// What is wrong with a node that answers, and what to do.
fn problems(other: &Other, own: &Beat) -> Vec<(String, &'static str)> {
    let Some((beat, _)) = &other.heard else { return Vec::new() };
    let release = (beat.release != own.release).then(|| {
        let theirs = if beat.release.is_empty() { "an older version" } else { &beat.release };
        (
            format!("This node runs Orochi {}, but that node runs {theirs}.", own.release),
            "Install the same version on all servers, and restart them.",
        )
    });
    let lag = own.applied.saturating_sub(beat.applied);
    let lag = (lag > 0 && other.stuck >= STUCK_MS).then(|| {
        let detail = format!(
            "The node lags behind the Raft log by {lag} entries, and has applied none for {} seconds.",
            other.stuck / 1000
        );
        (detail, "Check its disk, and that the leader can reach it.")
    });
    release.into_iter().chain(lag).collect()
}

#[cfg(test)]
mod unit {
    use super::super::message::Role;
    use super::super::types::Address;
    use super::*;

    #[test]
    fn other_versions_and_lasting_lag_are_named() {
        let beat = |applied, release: &str| Beat {
            role: Role::Follower,
            term: 1,
            leader: None,
            last_entry: 9,
            applied,
            version: 1,
            release: release.into(),
            protocol: Default::default(),
            replication: Default::default(),
        };
        let found = |applied, release, stuck| {
            let (address, heard) = (Address { host: "db2".into(), port: 5432 }, Some((beat(applied, release), 0)));
            let other = Other { member: 2, node: 2, address, heard, stuck, trouble: None };
            problems(&other, &beat(9, "0.2.0")).into_iter().map(|(detail, _)| detail).collect::<Vec<_>>()
        };
        assert!(found(9, "0.2.0", 0).is_empty() && found(7, "0.2.0", 1000).is_empty());
        assert_eq!(found(9, "0.3.0", 0), ["This node runs Orochi 0.2.0, but that node runs 0.3.0."]);
        assert_eq!(
            found(7, "0.2.0", 6000),
            ["The node lags behind the Raft log by 2 entries, and has applied none for 6 seconds."]
        );
    }
}
