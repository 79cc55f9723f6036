//! SQL functions for planned work: switchover, pausing failover, and restarting a server.

use super::commands::{find_primary, no_such, not_ready, propose};
use super::controller::SWITCHOVER_TIMEOUT;
use super::fence::settings;
use super::findings::{lost_slots, promotion_problem};
use crate::audit;
use crate::cluster::membership::changes::wait_for;
use crate::cluster::membership::directory::Directory;
use crate::cluster::membership::resume::protocol::STEP_TIMEOUT;
use crate::cluster::membership::state::MemberId;
use crate::cluster::membership::state::replicas::Change;
use crate::cluster::membership::{self, client, view};
use crate::cluster::metadata::map::Version;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{process, replication};
use orochi_raft::message::{Reply, Request, Switchover};
use pgrx::prelude::*;
use serde_json::json;
use std::time::{Duration, Instant};

/// How long a switchover waits for the standby to catch up, before any client is paused.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// Lets the client of `restart_server()` receive its result.
const RESTART_DELAY: Duration = Duration::from_secs(1);

fn switch(node: i32, target: Option<MemberId>) -> Result<(), OrochiError> {
    membership::changes::require_superuser()?;
    let (status, primary) = find_primary(node)?;
    let refuse = |detail: &str, hint| not_ready(format!("could not switch over node {node}"), detail, hint);
    let failed = |detail: &str| refuse(detail, "Check orochi.replication_status(), then retry.");
    let mut standbys = status.peers.standbys_of(node.cast_unsigned());
    let standby = match target {
        Some(target) => standbys
            .find(|it| it.member == target)
            .ok_or_else(|| no_such(format!("standby {target} of node {node}")))?,
        None => standbys.find(|it| it.in_sync).ok_or_else(|| failed("It has no standby that is in sync."))?,
    };
    if view::beat_of(&status, standby.member).is_none() {
        return Err(failed("The standby is unreachable."));
    }
    if !standby.in_sync && status.peers.cluster_version < Version::V2 {
        return Err(refuse(
            "During an upgrade, the target must be the in-sync standby.",
            "Call orochi.finalize_upgrade() first.",
        ));
    }
    let lost = lost_slots(&status, standby).filter(|_| settings::PRESERVE_LOGICAL_SLOTS.get());
    if let Some((detail, hint)) = promotion_problem(&status, standby).or(lost) {
        return Err(refuse(&detail, hint));
    }
    let target = Some(standby.member);
    let request = Request::Switchover(Switchover {
        primary: primary.member,
        epoch: primary.epoch,
        within: CATCH_UP_TIMEOUT,
        target,
    });
    if !view::has_quorum(&status) || !matches!(client::ask(request, STEP_TIMEOUT)?, Reply::Done) {
        return Err(failed("Its primary or a majority of the voters is unreachable."));
    }
    let is_done = || {
        let (status, new) = find_primary(node)?;
        let serves = view::beat_of(&status, new.member).is_some_and(|beat| beat.replication.serves == Some(new.epoch));
        // The old primary must answer before it shuts down.
        Ok((new.member != primary.member && (serves || status.member == primary.member)).then_some(()))
    };
    wait_for(Instant::now() + CATCH_UP_TIMEOUT + 2 * SWITCHOVER_TIMEOUT, is_done)
        .map_err(|_| failed("The standby did not take over in time."))
}

fn set_paused(is_paused: bool) -> Result<(), OrochiError> {
    membership::changes::require_superuser()?;
    if !Directory::default().is_member() {
        let what = format!("could not {} failover", if is_paused { "pause" } else { "resume" });
        return Err(not_ready(what, "This is a standalone server.", "Connect to a server of a cluster."));
    }
    propose(Change::SetPaused(is_paused)).map(drop)
}

#[pg_extern(sql = false)]
fn switchover(node: i32) {
    audit::immediate("switchover", |operation| {
        operation.object(&format!("node {node}"));
        switch(node, None).or_raise();
    })
}

#[pg_extern(sql = false)]
fn switchover_to(node: i32, target: i64) {
    audit::immediate("switchover", |operation| {
        operation.object(&format!("node {node}")).details(json!({"target": target}));
        switch(node, Some(target.cast_unsigned())).or_raise();
    })
}

#[pg_extern(sql = false)]
fn pause_failover() {
    audit::immediate("pause_failover", |_| set_paused(true).or_raise())
}

#[pg_extern(sql = false)]
fn resume_failover() {
    audit::immediate("resume_failover", |_| set_paused(false).or_raise())
}

#[pg_extern(sql = false)]
fn failover_paused() -> bool {
    view::status(STEP_TIMEOUT).or_raise().is_some_and(|status| status.is_failover_paused)
}

#[pg_extern(sql = false)]
fn restart_server() {
    audit::immediate("restart_server", |_| {
        membership::changes::require_superuser().or_raise();
        // Commits wait until Raft has taken a stopped standby out of the in-sync set, which an election would delay.
        if view::status(STEP_TIMEOUT).is_ok_and(|status| status.is_some()) {
            client::ask(Request::StepDown, STEP_TIMEOUT).or_raise();
        }
    });
    process::at_exit_once(replication::shut_down);
    let timer = process::spawn_thread("orochi restart", || {
        std::thread::sleep(RESTART_DELAY);
        replication::shut_down();
    });
    if timer.is_err() {
        replication::shut_down();
    }
}

extension_sql_file!("maintenance.sql", name = "failover_maintenance", requires = ["failover"]);
