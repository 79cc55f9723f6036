//! Connection handshake: verifies the protocol version, the cluster, the node ID and the epochs of both ends.

use super::backend;
use super::protocol::{Handshake, Incarnation};
use crate::cluster::metadata::map;
use crate::cluster::transport::credentials;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, process};
use orochi_raft::version::Range;
use pgrx::PgSqlErrorCode;
use std::time::{Duration, Instant};

/// A joining node appears in the maps of others a moment before it has its own.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The coordinator reports the detail, with the address and a hint.
fn reject(detail: impl Into<String>) -> Result<(), OrochiError> {
    Err(OrochiError::OperationFailed {
        what: "connection between nodes rejected".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_SQLSERVER_REJECTED_ESTABLISHMENT_OF_SQLCONNECTION,
        detail: detail.into(),
        hint: None,
    })
}

pub fn check(handshake: &Handshake) -> Result<(), OrochiError> {
    let Handshake { cluster, map_version, coordinator, participant, protocol, .. } = handshake;
    match (server::in_recovery(), handshake.expects_standby) {
        (true, false) => return reject("The server at this address is in recovery."),
        (false, true) => return reject("The server at this address is not a standby."),
        _ => {}
    }
    let accepted =
        Range::accepted_at(map::of_server().ok().flatten().map(|map| map.cluster_version).unwrap_or_default());
    if !accepted.overlaps(*protocol) {
        return reject(format!(
            "The Orochi versions are incompatible: the coordinator supports {protocol}, but the server at this address requires {accepted}."
        ));
    }
    if credentials::cluster_fingerprint().ok().as_ref() != Some(cluster) {
        return reject("The server at this address is not a member of this cluster.");
    }
    let deadline = Instant::now() + JOIN_TIMEOUT;
    while map::of_server()?.is_none() && Instant::now() < deadline {
        process::wait(POLL_INTERVAL);
    }
    let agrees = |map: &map::ClusterMap| {
        [coordinator, participant].iter().all(|end| Incarnation::of(map, end.node) == Some(**end))
    };
    let map = match map::current()? {
        Some(map) if !agrees(&map) => map::awaited(*map_version)?,
        map => map,
    };
    let Some(map) = map else { return reject("The server at this address is not a node.") };
    if map.me != participant.node {
        return reject(format!("The server at this address is node {}.", map.me));
    }
    for Incarnation { node, epoch } in [participant, coordinator] {
        match map.node(*node).map(|node| node.epoch) {
            Some(known) if known == *epoch => {}
            Some(known) => {
                return reject(format!(
                    "Node {node} has epoch {epoch} on the coordinator, but epoch {known} on the server at this address."
                ));
            }
            None => return reject(format!("The server at this address does not know node {node}.")),
        }
    }
    Ok(())
}

/// Before each statement: neither end has been replaced since the handshake.
pub fn recheck(ends: [Incarnation; 2]) -> Result<(), OrochiError> {
    let Some(Incarnation { node, epoch }) = ends.into_iter().find(|end| backend::is_superseded(end.node, end.epoch))
    else {
        return Ok(());
    };
    Err(OrochiError::OperationFailed {
        what: format!("node {node} has failed over"),
        sqlstate: PgSqlErrorCode::ERRCODE_CANNOT_CONNECT_NOW,
        detail: format!("The connection was opened in its epoch {epoch}."),
        hint: Some("Retry the transaction."),
    })
}
