//! What endangers a failover, and how to repair it.

use super::fence::peers::{Peer, Role};
use super::fence::settings;
use crate::cluster::membership::configuration::drift::drift_problem;
use crate::cluster::membership::view;
use crate::cluster::metadata::map::NodeId;
use crate::pg::server::{self, replication::setting};
use orochi_raft::failover::replay::Obstacle;
use orochi_raft::failover::vitals::{Defect, Vitals};
use orochi_raft::message::Status;
use std::borrow::Cow;

/// A problem and its repair.
pub type Finding = (Cow<'static, str>, &'static str);

pub fn finding((detail, hint): (&'static str, &'static str)) -> Finding {
    (detail.into(), hint)
}

pub const NO_STANDBY: (&str, &str) =
    ("The node has no standby.", "Create one on another machine with orochi_ctl create-standby.");

/// Bytes of WAL that a standby has yet to replay, as its primary reports; `None` unless it is streaming.
pub fn lag(status: &Status, standby: &Peer) -> Option<u64> {
    let primary = view::beat_of(status, status.peers.primary_of(standby.node?)?.member)?;
    primary.replication.lags.get(&standby.member).copied()
}

pub fn of_defect(defect: Defect) -> Finding {
    finding(match defect {
        Defect::ShuttingDown => ("The server is shutting down.", "End its remaining sessions, and start it again."),
        Defect::HungPostmaster => ("The server's postmaster accepts no connections.", "Kill and restart the server."),
        Defect::RefusesLogins => {
            ("The server refuses logins of the cluster's superuser.", "Check its log, pg_hba.conf and password file.")
        }
        Defect::DiskFull => {
            ("A data or WAL volume of the server is full.", "Enlarge it or free space. Never delete files from pg_wal.")
        }
        Defect::WriteFails => {
            ("The server cannot write to a data or WAL volume.", "Check the file system and its permissions.")
        }
        Defect::Unreachable => ("Most voters cannot connect to the server.", "Check its firewall and pg_hba.conf."),
        Defect::Stalled => ("The server's writes do not complete.", "Check its disks, and restart it."),
    })
}

fn vitals<'a>(status: &'a Status, peer: &Peer) -> Option<&'a Vitals> {
    Some(&*view::beat_of(status, peer.member)?.replication.vitals)
}

/// The vitals of a standby's primary, and its own.
fn vitals_of_pair<'a>(status: &'a Status, standby: &Peer) -> Option<(&'a Vitals, &'a Vitals)> {
    vitals(status, status.peers.primary_of(standby.node?)?).zip(vitals(status, standby))
}

/// Why a standby should not be promoted now, although it may have received every commit.
pub fn promotion_problem(status: &Status, standby: &Peer) -> Option<Finding> {
    let vitals = vitals(status, standby)?;
    if vitals.nofailover {
        return Some(finding(("The standby has orochi.nofailover set.", "Turn it off there, or add another standby.")));
    }
    let defect = vitals.defect.map(of_defect);
    let defect = defect.map(|(detail, hint)| (format!("The standby cannot take over. {detail}").into(), hint));
    replay_problem(status, standby).or(defect).or_else(|| drift_problem(status, standby))
}

pub fn lost_slots(status: &Status, standby: &Peer) -> Option<Finding> {
    let (primary, standby) = vitals_of_pair(status, standby)?;
    let names: Vec<_> = primary.slots_missing_on(standby).map(String::as_str).collect();
    let hint = if cfg!(any(feature = "pg15", feature = "pg16")) {
        "Logical slots survive a promotion only from PostgreSQL 17 on. To switch over, set orochi.preserve_logical_slots = off, and reinitialize their consumers afterwards."
    } else {
        "Give the slots or their subscriptions the failover option, and let their consumers catch up. To switch over without them, set orochi.preserve_logical_slots = off."
    };
    let detail = format!("A promotion would lose these logical replication slots: {}.", names.join(", "));
    (!names.is_empty()).then(|| (detail.into(), hint))
}

pub fn archive_gap(status: &Status, standby: &Peer) -> Option<Finding> {
    let (primary, standby) = vitals_of_pair(status, standby)?;
    (primary.backlog?.lsn < standby.oldest_wal).then(|| finding((
        "The standby lacks WAL that the primary has not archived, so losing the primary would leave a gap in the archive.",
        "Repair archiving on the primary, and let it catch up.",
    )))
}

fn replay_problem(status: &Status, standby: &Peer) -> Option<Finding> {
    let report = &view::beat_of(status, standby.member)?.replication;
    if standby.role == Role::Standby && !report.in_recovery {
        return Some(finding(("The standby is not in recovery.", "Stop it, run orochi_ctl prestart, and start it.")));
    }
    Some(finding(match report.obstacle? {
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
    }))
}

/// Why the node would not survive the loss of its primary's machine.
pub fn risk(status: &Status, node: NodeId) -> Option<Finding> {
    let (peers, machine) = (&status.peers, |member| status.machines.get(&member));
    let primary = peers.primary_of(node)?.member;
    // On a single machine, only the failure of a process can be survived.
    let is_single_machine = peers.members.iter().all(|peer| machine(peer.member) == machine(primary));
    let survives = |member| member != primary && (is_single_machine || machine(member) != machine(primary));
    let in_sync = peers.standbys_of(node).find(|standby| standby.in_sync && view::answers(status, standby.member));
    if let Some(problem) = in_sync.and_then(|standby| promotion_problem(status, standby)) {
        return Some(problem);
    }
    Some(finding(match in_sync {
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
        Some(_) if status.is_failover_paused => {
            ("Automatic failover is paused.", "Run: SELECT orochi.resume_failover();")
        }
        Some(_) => return None,
    }))
}

/// What is wrong with one server.
pub fn trouble(status: &Status, peer: &Peer) -> Option<Finding> {
    let report = view::beat_of(status, peer.member).map(|beat| &beat.replication);
    if let Some(defect) = report.and_then(|report| report.vitals.defect) {
        return Some(of_defect(defect));
    }
    Some(finding(match (peer.role, report.map(|report| report.in_recovery)) {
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
        _ => return replay_problem(status, peer).or_else(|| drift_problem(status, peer)),
    }))
}

/// Settings of this server that endanger its replica set.
pub fn misconfigurations() -> impl Iterator<Item = Finding> {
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
    .filter_map(|(applies, texts)| applies.then_some(finding(texts)))
}
