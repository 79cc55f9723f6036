//! Requests about settings, and the sessions that carry them. They use Raft's login, which reaches every member.

use super::limits::Limits;
use super::participant;
use super::values::Setting;
use crate::cluster::failover::fence::peers::{Peer, Peers, Role};
use crate::cluster::membership::changes::{self, refuse};
use crate::cluster::membership::directory::Directory;
use crate::cluster::membership::state::MemberId;
use crate::cluster::membership::types::Address;
use crate::cluster::sys::client::remote::{Failure, Remote};
use crate::cluster::transport::credentials;
use crate::pg::error::OrochiError;
use crate::pg::server::{self, database};
use pgrx::PgSqlErrorCode::{self, *};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::time::{Duration, Instant};

const STATEMENT: &CStr = c"SELECT orochi_internal.cluster_setting_request($1)";
/// Longer than a participant waits for its lock or for a reload.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);

/// New values by name; `None` is a reset.
pub type Changes = BTreeMap<String, Option<String>>;

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Fails unless the server is this member of the cluster with this fingerprint.
    Identify {
        cluster: String,
        member: MemberId,
    },
    /// Returns a [`Description`] that includes these settings.
    Describe(BTreeSet<String>),
    /// Locks and validates, and returns a [`Preview`]. The coordinator knows the members up to `last_member`, which is
    /// `None` on a standalone server.
    Prepare {
        changes: Changes,
        last_member: Option<MemberId>,
    },
    Write,
    Undo,
    Reload,
}

#[derive(Serialize, Deserialize)]
pub struct Description {
    pub settings: BTreeMap<String, Setting>,
    pub limits: Limits,
}

#[derive(Serialize, Deserialize)]
pub struct Preview {
    pub before: Limits,
    pub after: Limits,
    pub needs_restart: bool,
}

/// An error as a value, which the participant does not log.
#[derive(Serialize, Deserialize)]
pub struct Refusal {
    pub sqlstate: i32,
    pub detail: String,
}

pub type Reply = Result<serde_json::Value, Refusal>;

impl Refusal {
    fn new(sqlstate: PgSqlErrorCode, detail: String) -> Self {
        Self { sqlstate: sqlstate as i32, detail }
    }

    fn unreachable(failure: Failure) -> Self {
        let words = Vec::from_iter(failure.message.split_whitespace());
        Self::new(ERRCODE_CONNECTION_FAILURE, words.join(" "))
    }

    fn on(self, label: &str) -> Self {
        Self { detail: format!("On {label}: {}", self.detail), ..self }
    }

    pub fn into_error(self, what: &str, hint: &'static str) -> OrochiError {
        refuse(what.into(), self.sqlstate.into(), self.detail, Some(hint))
    }
}

/// All servers, ordered by member ID.
pub struct Servers {
    pub peers: Vec<Peer>,
    pub last_member: Option<MemberId>,
    me: MemberId,
    user: String,
    cluster: String,
}

impl Servers {
    pub fn current() -> Result<Self, OrochiError> {
        if !server::shmem::is_preloaded() {
            return Err(OrochiError::NotPreloaded);
        }
        if !Directory::default().is_member() {
            let (host, port) = ("localhost".into(), server::port());
            let role = if server::in_recovery() { Role::Standby } else { Role::Primary };
            let peers = vec![Peer { member: 1, node: Some(1), role, host, port, epoch: 0, in_sync: false }];
            return Ok(Self { peers, last_member: None, me: 1, user: String::new(), cluster: String::new() });
        }
        let identity = changes::own_identity(&Directory::default())?;
        let not_ready = |detail: String, hint| {
            refuse(
                "cannot access cluster settings here".into(),
                ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                detail,
                Some(hint),
            )
        };
        if database::is_other_than(&identity.database) {
            return Err(not_ready(
                format!("The distributed database is \"{}\".", identity.database),
                "Connect to that database.",
            ));
        }
        let Peers { members: mut peers, last_member, .. } = Peers::read().ok_or_else(|| {
            not_ready("This server is still joining its cluster.".into(), "Connect to another server.")
        })?;
        peers.sort_by_key(|peer| peer.member);
        let cluster = credentials::cluster_fingerprint()?;
        Ok(Self { peers, last_member: Some(last_member), me: identity.member, user: identity.user, cluster })
    }

    pub fn open(&self, peer: &Peer) -> Result<Session, Refusal> {
        let label = format!("{} {} at {}", peer.role.name(), peer.member, Address::from(peer));
        if peer.member == self.me {
            return Ok(Session { label, remote: None });
        }
        let session = Session::connect(label, &Address::from(peer), &self.user)?;
        session.ask(Request::Identify { cluster: self.cluster.clone(), member: peer.member }).map(|()| session)
    }
}

pub struct Session {
    label: String,
    /// `None` for this server.
    remote: Option<Remote>,
}

impl Session {
    pub fn connect(label: String, address: &Address, user: &str) -> Result<Self, Refusal> {
        let remote = changes::connect(address, user).and_then(|remote| {
            // Releases the lock if the coordinator's machine vanishes.
            remote.query(c"SET idle_session_timeout = '2min'", &[], Instant::now() + RPC_TIMEOUT).map(|_| remote)
        });
        Ok(Self { remote: Some(remote.map_err(|failure| Refusal::unreachable(failure).on(&label))?), label })
    }

    pub fn ask<T: DeserializeOwned>(&self, request: Request) -> Result<T, Refusal> {
        let reply = match &self.remote {
            Some(remote) => call(remote, &request),
            None => participant::handle(request, false),
        };
        reply.and_then(|value| serde_json::from_value(value).map_err(malformed)).map_err(|it| it.on(&self.label))
    }
}

fn malformed(error: serde_json::Error) -> Refusal {
    Refusal::new(ERRCODE_PROTOCOL_VIOLATION, format!("invalid message: {error}."))
}

fn call(remote: &Remote, request: &Request) -> Reply {
    let text = serde_json::to_string(request).map_err(malformed)?;
    let mut rows = Ok(Vec::new());
    let mut query = || rows = remote.query(STATEMENT, &[&text], Instant::now() + RPC_TIMEOUT);
    // A cancellation must not leave a change on only some servers.
    match request {
        Request::Write | Request::Undo | Request::Reload => server::holding_interrupts(query),
        _ => query(),
    }
    let reply = rows.map_err(Refusal::unreachable)?.into_iter().flatten().flatten().next();
    serde_json::from_str(&reply.unwrap_or_default()).map_err(malformed)?
}
