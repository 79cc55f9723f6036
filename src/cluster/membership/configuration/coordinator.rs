//! Changes settings on all servers: lock and validate everywhere, then write everywhere, then reload everywhere.
//!
//! Locks are taken in member order, so concurrent changes cannot deadlock, and all servers apply them in the same order.

use super::limits::ClusterLimits;
use super::protocol::{Changes, Preview, Refusal, Request, Servers, Session};
use super::{participant, values};
use crate::cluster::failover::fence::peers::{Peer, Role};
use crate::cluster::membership::changes::{self, refuse};
use crate::cluster::membership::client;
use crate::cluster::membership::state::MemberId;
use crate::cluster::membership::types::Address;
use crate::cluster::metadata::map;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, config_files::ConfigFiles};
use orochi_raft::drift::SETTINGS;
use pgrx::PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE;
use std::time::{Duration, Instant};

const UNCHANGED: &str = "No server was changed. Correct the value, or repair, start or remove that server. Then retry.";
const INCOMPLETE: &str = "Some servers may have the new value. Repair that server, then repeat the call.";
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that a cluster worker gets to process a reload.
const RELOAD_DELAY: Duration = Duration::from_millis(100);

/// Sets or resets a setting on every server. Returns whether one of them needs a restart for it.
pub fn change(name: &str, value: Option<&str>) -> Result<bool, OrochiError> {
    let (servers, what) = (Servers::current()?, format!("could not change parameter \"{name}\" cluster-wide"));
    if map::cluster_version().is_first() {
        let (detail, hint) =
            ("The cluster's upgrade is not finalized.", "Upgrade all servers, then call orochi.finalize_upgrade().");
        return Err(refuse(what, ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, Some(hint)));
    }
    let unchanged = |refusal: Refusal| refusal.into_error(&what, UNCHANGED);
    let mut prepared = Vec::new();
    for peer in &servers.peers {
        let session = servers.open(peer).map_err(unchanged)?;
        let changes = Changes::from([(name.into(), value.map(str::to_owned))]);
        let preview: Preview =
            session.ask(Request::Prepare { changes, last_member: servers.last_member }).map_err(unchanged)?;
        prepared.push((peer, session, preview));
    }
    check_restart_order(&prepared, &what)?;
    // At no moment may the files give a standby a lower limit than its primary.
    prepared.sort_by_key(|(peer, _, preview)| match peer.role {
        Role::Primary if preview.after.is_lowered_from(&preview.before) => 0,
        Role::Standby | Role::Witness => 1,
        Role::Primary => 2,
    });
    apply(&Vec::from_iter(prepared.iter().map(|(_, session, _)| session)), &what)?;
    if servers.peers.iter().any(|peer| peer.in_sync) && SETTINGS.iter().any(|(compared, _)| *compared == name) {
        await_heartbeats();
    }
    Ok(prepared.iter().any(|(_, _, preview)| preview.needs_restart))
}

fn check_restart_order(prepared: &[(&Peer, Session, Preview)], what: &str) -> Result<(), OrochiError> {
    let before = ClusterLimits(prepared.iter().map(|(peer, _, preview)| (*peer, &preview.before)).collect());
    let after = ClusterLimits(prepared.iter().map(|(peer, _, preview)| (*peer, &preview.after)).collect());
    let mut nodes = prepared.iter().filter_map(|(peer, ..)| peer.node);
    let Some(node) = nodes.find(|node| before.has_restart_order(Some(*node)) && !after.has_restart_order(Some(*node)))
    else {
        return Ok(());
    };
    let detail =
        format!("In any order of restarts, a standby of node {node} would have a lower limit than its primary.");
    let hint = "Complete orochi.pending_restarts() between raising one limit and lowering another. \
        Before a reset, align the servers' postgresql.conf.";
    Err(refuse(what.into(), ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, Some(hint)))
}

/// Writes the prepared change in this order, and undoes it if a server fails.
fn apply(sessions: &[&Session], what: &str) -> Result<(), OrochiError> {
    let failures = |request: fn() -> Request| {
        Vec::from_iter(sessions.iter().rev().filter_map(|session| session.ask::<()>(request()).err()))
    };
    let written = sessions.iter().try_for_each(|session| session.ask::<()>(Request::Write));
    let is_undone = written.is_err() && failures(|| Request::Undo).is_empty();
    // Also after an undo, because another reload may have come in between.
    match written.err().or(failures(|| Request::Reload).pop()) {
        Some(refusal) => Err(refusal.into_error(what, if is_undone { UNCHANGED } else { INCOMPLETE })),
        None => Ok(()),
    }
}

/// Lets the caller's next `switchover()` or `replication_status()` see the change.
fn await_heartbeats() {
    let reloaded_at = Instant::now() + RELOAD_DELAY;
    // The change stands even if a heartbeat is late.
    let _ = changes::wait_for(reloaded_at + HEARTBEAT_TIMEOUT, || {
        let (elapsed, others) = (reloaded_at.elapsed(), client::status(HEARTBEAT_TIMEOUT)?.others);
        let mut heard = others.iter().filter_map(|other| other.heard.as_ref());
        Ok(heard.all(|(_, age)| Duration::from_millis(*age) < elapsed).then_some(()))
    });
}

/// Gives the managed settings to a server that is about to join, and blocks changes until the transaction ends.
pub fn copy_to(address: &Address) -> Result<(), OrochiError> {
    participant::lock(false);
    let files = ConfigFiles::read();
    let with_value = |name: String| files.get(&name).map(|value| (name, Some(value.to_owned())));
    let changes = Changes::from_iter(values::managed(&files).into_iter().filter_map(with_value));
    if changes.is_empty() {
        return Ok(());
    }
    let what = format!("could not copy the cluster settings to the server at {address}");
    let refused = |refusal: Refusal| {
        refusal.into_error(&what, "Repair or upgrade that server, or call orochi.reset_cluster_setting().")
    };
    let session = Session::connect("that server".into(), address, &server::user_name()).map_err(refused)?;
    let preview: Preview =
        session.ask(Request::Prepare { changes, last_member: Some(MemberId::MAX) }).map_err(refused)?;
    apply(&[&session], &what)?;
    if preview.needs_restart {
        pgrx::notice!("the server at {address} needs a restart to apply the cluster settings");
    }
    Ok(())
}
