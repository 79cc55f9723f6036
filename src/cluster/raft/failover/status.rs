//! `replication_status()`, and the health check of standbys.

use crate::cluster::fence::peers::{Peer, Role};
use crate::cluster::fence::{self, settings};
use crate::cluster::map::NodeId;
use crate::cluster::raft::message::Status;
use crate::cluster::raft::types::Address;
use crate::cluster::raft::{resume, view};
use crate::monitor::health::{HealthRow, Status as Health};
use crate::pg::error::OrRaise;
use crate::pg::server::{self, replication::setting};
use orochi_raft::failover::replay::Obstacle;
use pgrx::prelude::*;
use std::time::Duration;

const CHECK: &str = "replication";
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// A problem and its repair.
type Finding = (&'static str, &'static str);

const NO_STANDBY: Finding =
    ("The node has no standby.", "Create one on another machine with orochi_ctl create-standby.");

/// Bytes of WAL that a standby has yet to replay, as its primary reports; `None` unless it is streaming.
fn lag(status: &Status, standby: &Peer) -> Option<u64> {
    let primary = view::beat_of(status, status.peers.primary_of(standby.node?)?.member)?;
    primary.replication.lags.get(&standby.member).copied()
}

/// Why a standby could not be promoted now, although it may have received every commit.
pub fn replay_problem(status: &Status, standby: &Peer) -> Option<Finding> {
    let report = &view::beat_of(status, standby.member)?.replication;
    if standby.role == Role::Standby && !report.in_recovery {
        return Some(("The standby is not in recovery.", "Stop it, run orochi_ctl prestart, and start it."));
    }
    Some(match report.obstacle? {
        Obstacle::RecoveryTarget => (
            "The standby has a recovery target, so it cannot be promoted.",
            "Remove its recovery_target settings, and restart it.",
        ),
        Obstacle::InsufficientSettings => (
            "The standby cannot replay WAL, because one of its settings is lower than the primary's.",
            "Raise the setting that its log names, and restart it.",
        ),
        Obstacle::Paused => ("WAL replay is paused on the standby.", "Call pg_wal_replay_resume() there."),
        Obstacle::Delayed => ("WAL replay is delayed on the standby.", "Set recovery_min_apply_delay = 0 there."),
        Obstacle::Stalled => (
            "WAL replay on the standby has stopped before the end of the received WAL.",
            "Check its log, and end queries that conflict with recovery. If its WAL is damaged, start the primary, stop the standby, and run orochi_ctl prestart --clone.",
        ),
    })
}

/// Why the node would not survive the loss of its primary's machine.
fn risk(status: &Status, node: NodeId) -> Option<Finding> {
    let (peers, machine) = (&status.peers, |member| status.machines.get(&member));
    let primary = peers.primary_of(node)?.member;
    // On a single machine, only the failure of a process can be survived.
    let is_single_machine = peers.members.iter().all(|peer| machine(peer.member) == machine(primary));
    let survives = |member| member != primary && (is_single_machine || machine(member) != machine(primary));
    let in_sync = peers.standbys_of(node).find(|standby| standby.in_sync && view::answers(status, standby.member));
    if let Some(problem) = in_sync.and_then(|standby| replay_problem(status, standby)) {
        return Some(problem);
    }
    Some(match in_sync {
        None if peers.standbys_of(node).next().is_none() => NO_STANDBY,
        None if !view::answers(status, primary) => (
            "The primary is unreachable, and no reachable standby has all of its commits.",
            "Start the primary. If it is lost, call pg_promote() and orochi.resume_node() on a standby, which loses the latest commits.",
        ),
        None => (
            "No standby is in sync, so the node cannot fail over.",
            "Start its standby after orochi_ctl prestart, and let it catch up.",
        ),
        Some(standby) if !survives(standby.member) => (
            "The standby is on the same machine as the primary.",
            "Create a standby on another machine and remove this one, or correct orochi.machine.",
        ),
        Some(_) if !view::is_majority(status, survives) => (
            "The other machines have no majority, so the node cannot fail over.",
            "Add a server on a third machine with orochi.add_witness().",
        ),
        Some(_) if !view::is_majority(status, |voter| survives(voter) && view::answers(status, voter)) => {
            ("Too few other voters are reachable for a failover.", "Start the unreachable servers.")
        }
        Some(_) => return None,
    })
}

/// What is wrong with one server.
fn trouble(status: &Status, peer: &Peer) -> Option<Finding> {
    let report = view::beat_of(status, peer.member).map(|beat| &beat.replication);
    Some(match (peer.role, report.map(|report| report.in_recovery)) {
        (_, None) => (
            "The server is unreachable.",
            "Run orochi_ctl prestart and start it. If it has moved, call orochi.update_replica(); if it is lost, orochi.remove_replica().",
        ),
        (Role::Primary, Some(true)) if report?.obstacle.is_none() => (
            "The server is still in recovery.",
            "Wait until it has replayed its WAL. If it was put into recovery by hand, call pg_promote() there.",
        ),
        (Role::Standby, Some(false)) => {
            ("The server is not in recovery.", "Stop it, run orochi_ctl prestart, and start it.")
        }
        (Role::Standby, _)
            if lag(status, peer).is_none() && report?.obstacle.is_none_or(|it| it == Obstacle::Stalled) =>
        {
            (
                "The server is not streaming from the primary.",
                "Check its log, and the replication line of the primary's pg_hba.conf. If it has diverged or lacks WAL, stop it, run orochi_ctl prestart, and start it.",
            )
        }
        _ if report?.missing.contains(&status.member) => {
            ("That server cannot connect to this one.", "Check pg_hba.conf here and the password file there.")
        }
        _ => return replay_problem(status, peer),
    })
}

/// Settings of this server that endanger its replica set.
fn misconfigurations() -> impl Iterator<Item = Finding> {
    [
        (
            !matches!(
                server::with_setting(c"synchronous_commit", None, || setting(c"synchronous_commit")).as_str(),
                "on" | "remote_apply"
            ),
            (
                "By default, commits do not wait for the standby: a failover can lose them.",
                "Set synchronous_commit = on.",
            ),
        ),
        (
            setting(c"allow_alter_system") == "off",
            ("Orochi cannot configure replication.", "Set allow_alter_system = on."),
        ),
        (!settings::FENCING.get(), ("orochi.fencing is off: a failover loses commits.", "Turn orochi.fencing on.")),
        (
            setting(c"wal_log_hints") == "off" && setting(c"data_checksums") == "off",
            (
                "pg_rewind cannot work, so rejoining after a failover copies all data.",
                "Set wal_log_hints = on and restart.",
            ),
        ),
        (
            setting(c"max_slot_wal_keep_size") == "-1",
            ("WAL for an unreachable standby can fill the disk.", "Set max_slot_wal_keep_size."),
        ),
    ]
    .into_iter()
    .filter_map(|(applies, finding)| applies.then_some(finding))
}

pub fn check(status: &Status, rows: &mut Vec<HealthRow>) {
    let row = |health, (detail, hint): Finding| HealthRow::new(CHECK, health, detail).hint(hint);
    let before = rows.len();
    if let Some((detail, hint)) = fence::reason() {
        rows.push(HealthRow::new(CHECK, Health::Fail, format!("This server is fenced. {detail}")).hint(hint));
    }
    if resume::is_outdated() {
        let detail = "This node was restored, and its reference tables and sequences have not caught up.";
        rows.push(row(Health::Fail, (detail, "Call orochi.resume_node() again when all nodes are reachable.")));
    }
    if !status.peers.has_replicas() {
        return;
    }
    for peer in &status.peers.members {
        let is_primary = peer.role == Role::Primary;
        if let Some(node) = peer.node.filter(|_| is_primary) {
            rows.extend(risk(status, node).map(|risk| row(Health::Warn, risk).object(format!("node {node}"))));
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
                ("Commits are waiting for a standby.", "Start the standby, or turn orochi.require_standby off."),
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
        name!(detail, Option<&'static str>),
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
            Some(NO_STANDBY.0),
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
            risk.map(|risk| risk.is_none()),
            trouble(&status, &peer).or(risk.flatten()).map(|(detail, _)| detail),
        )
    }))
}
