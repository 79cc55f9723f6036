//! `replication_status()`, and the health check of standbys.

use super::archive;
use super::fence::peers::Role;
use super::fence::{self, settings};
use super::findings::{Finding, NO_STANDBY, archive_gap, finding, lag, lost_slots, misconfigurations, risk, trouble};
use crate::cluster::membership::{resume, view};
use crate::cluster::metadata::map::NodeId;
use crate::monitor::health::{HealthRow, Status as Health};
use crate::pg::error::OrRaise;
use crate::pg::server;
use orochi_raft::message::Status;
use orochi_raft::types::Address;
use pgrx::prelude::*;
use std::time::Duration;

const CHECK: &str = "replication";
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

pub fn check(status: &Status, rows: &mut Vec<HealthRow>) {
    let row = |health, (detail, hint): Finding| HealthRow::new(CHECK, health, detail).hint(hint);
    let before = rows.len();
    if let Some((detail, hint)) = fence::reason() {
        rows.push(HealthRow::new(CHECK, Health::Fail, format!("This server is fenced. {detail}")).hint(hint));
    }
    if resume::is_outdated() {
        let detail = "This node was restored, and its reference tables and sequences have not caught up.";
        rows.push(row(Health::Fail, (detail.into(), "Call orochi.resume_node() again when all nodes are reachable.")));
    }
    rows.extend(archive::unarchived().map(|finding| row(Health::Warn, finding)));
    if !status.peers.has_replicas() {
        // A cluster need not be highly available, so this raises no alert.
        let detail = "The cluster has no standby, so no node can fail over.";
        return rows.push(HealthRow::new(CHECK, Health::Ok, detail).hint(NO_STANDBY.1));
    }
    for peer in &status.peers.members {
        let is_primary = peer.role == Role::Primary;
        if let Some(node) = peer.node.filter(|_| is_primary) {
            let in_sync = status.peers.standbys_of(node).filter(|standby| standby.in_sync);
            let losses = in_sync.flat_map(|standby| [lost_slots(status, standby), archive_gap(status, standby)]);
            rows.extend(
                risk(status, node)
                    .into_iter()
                    .chain(losses.flatten())
                    .map(|risk| row(Health::Warn, risk).object(format!("node {node}"))),
            );
        }
        // The cluster check names unreachable primaries.
        let found = trouble(status, peer).filter(|_| !is_primary || view::beat_of(status, peer.member).is_some());
        let object = format!("{} {} at {}", peer.role.name(), peer.member, Address::from(peer));
        rows.extend(found.map(|finding| row(Health::Warn, finding).object(object)));
    }
    if let Some(node) = status.peers.node.filter(|_| status.peers.is_replicated()) {
        rows.extend(misconfigurations().map(|finding| row(Health::Warn, finding)));
        if settings::REQUIRE_STANDBY.get()
            && !server::in_recovery()
            && !status.peers.standbys_of(node).any(|it| it.in_sync)
        {
            rows.push(row(
                Health::Fail,
                finding((
                    "Commits are waiting for a standby.",
                    "Start the standby, or turn orochi.require_standby off.",
                )),
            ));
        }
    }
    if rows.len() == before {
        rows.push(HealthRow::new(CHECK, Health::Ok, "Every node can fail over."));
    }
}

#[pg_extern(sql = false)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn replication_status() -> TableIterator<
    'static,
    (
        name!(node, Option<i32>),
        name!(member, i64),
        name!(role, &'static str),
        name!(host, String),
        name!(port, i32),
        name!(machine, Option<String>),
        name!(epoch, Option<i64>),
        name!(is_here, bool),
        name!(reachable, bool),
        name!(voter, bool),
        name!(in_sync, Option<bool>),
        name!(lag_bytes, Option<i64>),
        name!(failover_safe, Option<bool>),
        name!(detail, Option<String>),
    ),
> {
    let Some(status) = view::status(RPC_TIMEOUT).or_raise() else {
        let (role, port, machine) = (
            if server::in_recovery() { Role::Standby } else { Role::Primary },
            server::port().into(),
            Some(settings::machine()),
        );
        return TableIterator::once((
            Some(1),
            1,
            role.name(),
            "localhost".into(),
            port,
            machine,
            Some(0),
            true,
            true,
            true,
            None,
            None,
            Some(false),
            Some(NO_STANDBY.0.into()),
        ));
    };
    let mut members = status.peers.members.clone();
    members.sort_by_key(|peer| (peer.node.is_none(), peer.node, peer.role, peer.member));
    TableIterator::new(members.into_iter().map(move |peer| {
        let (beat, risk) = (view::beat_of(&status, peer.member), peer.node.map(|node| risk(&status, node)));
        (
            peer.node.map(NodeId::cast_signed),
            peer.member.cast_signed(),
            peer.role.name(),
            peer.host.clone(),
            peer.port.into(),
            beat.map(|beat| &beat.replication.machine).or(status.machines.get(&peer.member)).cloned(),
            peer.node.map(|_| peer.epoch.cast_signed()),
            peer.member == status.member,
            beat.is_some(),
            status.voters.contains(&peer.member),
            (peer.role == Role::Standby).then_some(peer.in_sync),
            lag(&status, &peer).map(u64::cast_signed),
            risk.as_ref().map(Option::is_none),
            trouble(&status, &peer).or(risk.flatten()).map(|(detail, _)| detail.into_owned()),
        )
    }))
}
