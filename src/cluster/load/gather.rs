//! Asks all primaries and standbys for their statistics.
//!
//! The connections are those of `health()`: they have a deadline, work on a standby, and leave the caller's transaction alone.
//! They log in as the cluster's superuser and get everything, so whoever uses an answer has to apply the caller's privileges.

use crate::cluster::failover::fence::peers::{Peer, Peers, Role};
use crate::cluster::membership::directory::Directory;
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::transport::probe::{self, Failure, Probe};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server;
use crate::pg::transaction::subtransaction;
use base64::Engine;
use pgrx::PgSqlErrorCode;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The node ID of a single server.
pub const STANDALONE_NODE: NodeId = 1;

/// Something that each server does for itself, as a superuser.
pub struct Request<T> {
    /// Selects the request in `orochi_internal.load_request`.
    pub name: &'static str,
    pub execute: fn() -> T,
}

/// A server that has not answered.
pub struct Missing {
    pub node: NodeId,
    pub is_primary: bool,
    /// Such as "node 2".
    pub server: String,
    /// A sentence.
    pub reason: String,
}

impl Missing {
    pub fn error(&self, operation: &str) -> OrochiError {
        OrochiError::OperationFailed {
            what: format!("could not {operation} of {}", self.server),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: self.reason.clone(),
            hint: Some("Check orochi.health(), and that the server has the same libraries and extension versions."),
        }
    }
}

pub struct Gathered<T> {
    pub rows: Vec<T>,
    pub missing: Vec<Missing>,
}

impl<T: Serialize + DeserializeOwned> Request<T> {
    /// The answer for another server, in UTF-8.
    pub fn serve(&self) -> Vec<u8> {
        to_json(&(self.execute)())
    }

    /// Returns a row for each server that has answered.
    pub fn ask_all(&self) -> Gathered<T> {
        let mut gathered = Gathered { rows: Vec::new(), missing: Vec::new() };
        let me = map::current().or_raise().map(|map| map.me);
        match subtransaction::attempt(|| server::as_superuser(self.execute)) {
            Ok(answer) => gathered.rows.push(answer),
            Err(failure) => gathered.missing.push(Missing {
                node: me.unwrap_or(STANDALONE_NODE),
                is_primary: !server::in_recovery(),
                server: "this server".into(),
                reason: explain(Failure::Error(failure.message)),
            }),
        }
        if me.is_some() {
            self.ask_others(&mut gathered);
        }
        gathered
    }

    fn ask_others(&self, gathered: &mut Gathered<T>) {
        let Ok(identity) = Directory::default().identity() else { return };
        let mut peers = Peers::read().unwrap_or_default().members;
        peers.retain(|peer| peer.member != identity.member && peer.role != Role::Witness);
        if map::cluster_version() < Version::V4 {
            let reason = "Load statistics need cluster version 4. Call orochi.finalize_upgrade().";
            gathered.missing.extend(peers.iter().map(|peer| missing(peer, reason.into())));
            return;
        }
        let log_in = |peer| Probe::log_in(peer, &identity.database, &identity.user, "");
        let mut probes = Vec::from_iter(peers.iter().map(log_in));
        probe::wait(&mut probes, LOGIN_TIMEOUT);
        for (peer, probe) in peers.iter().zip(&mut probes) {
            let call = format!("orochi_internal.load_request('{}', {})", self.name, peer.member);
            probe.send(&format!("SELECT replace(encode({call}, 'base64'), chr(10), '')"));
        }
        probe::wait(&mut probes, ANSWER_TIMEOUT);
        for (peer, probe) in peers.iter().zip(&mut probes) {
            match probe.take_rows().and_then(|rows| decode(&rows)) {
                Ok(answer) => gathered.rows.push(answer),
                Err(failure) => gathered.missing.push(missing(peer, explain(failure))),
            }
        }
    }
}

pub fn to_json(value: &impl Serialize) -> Vec<u8> {
    let failed = |error| OrochiError::Internal(format!("could not encode load statistics: {error}"));
    serde_json::to_vec(value).map_err(failed).or_raise()
}

fn decode<T: DeserializeOwned>(rows: &probe::Rows) -> Result<T, Failure> {
    let text = rows.iter().flatten().flatten().next().map_or("", String::as_str);
    let json = base64::engine::general_purpose::STANDARD.decode(text).unwrap_or_default();
    serde_json::from_slice(&json).map_err(|_| Failure::Error("invalid answer".into()))
}

fn missing(peer: &Peer, reason: String) -> Missing {
    let is_primary = peer.role == Role::Primary;
    Missing { node: peer.node.unwrap_or_default(), is_primary, server: probe::label(peer), reason }
}

/// An error text may name files and addresses, so it is only for members of `pg_monitor`.
fn explain(failure: Failure) -> String {
    match failure {
        Failure::Timeout => "The server did not answer in time.".into(),
        Failure::Error(text) if server::user_is_monitor() => {
            format!("Error: {}", Vec::from_iter(text.split_whitespace()).join(" "))
        }
        Failure::Error(_) => "The server is unreachable, or has reported an error.".into(),
    }
}
