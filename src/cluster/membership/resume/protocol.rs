//! Requests between servers that need not be members of the same Raft group. Each runs in a transaction of its own, on a superuser's connection.

use super::record::{self, Record};
use super::{Intent, NOT_RESUMED, not_resumed, refound};
use crate::cluster::failover::fence;
use crate::cluster::failover::fence::peers::Role;
use crate::cluster::membership::changes::{self, not_written, wait_for};
use crate::cluster::membership::directory::{DIRECTORY, Directory, Identity};
use crate::cluster::membership::message::{self, Status};
use crate::cluster::membership::state::replicas::Change;
use crate::cluster::membership::state::{Command, MemberId, Outcome};
use crate::cluster::membership::types::Address;
use crate::cluster::membership::upgrade::Support;
use crate::cluster::membership::{client, link, view, worker};
use crate::cluster::metadata::definition;
use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::sys::client::remote::Remote;
use crate::cluster::transport::credentials;
use crate::pg::check_for_interrupts;
use crate::pg::error::OrochiError;
use crate::pg::server::instance;
use crate::pg::server::{self, database};
use crate::workers::{EXTENSION, services};
use pgrx::PgSqlErrorCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs::File;
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit for each step that waits for Raft.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The limit for copying reference tables.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Within this time, heartbeats show whether a member is alive.
pub const DETECTION_TIME: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub enum Request {
    /// Returns a [`Description`].
    Describe,
    /// To a server that is to be added, which must reach the caller at this address. Returns a [`membership::Candidate`].
    Examine {
        caller: Address,
        instance: String,
    },
    /// To a member with a quorum: replaces a lost node. Returns the new member's [`Identity`].
    Admit {
        node: NodeId,
        address: Address,
        standby: Option<MemberId>,
    },
    /// To the lowest node: founds a new cluster of the servers at these addresses.
    Found(Vec<Address>),
    /// Makes the server a new member.
    Join {
        identity: Identity,
        is_outdated: bool,
    },
    /// Waits until the node is open, and sets up its role and its record.
    Open,
    /// Catches an outdated node up with the others.
    Reconcile,
    SaveRecord,
}

#[derive(Serialize, Deserialize)]
pub struct Description {
    /// Distinguishes running servers.
    pub instance: (i32, i64),
    pub record: Option<Record>,
    /// The name of its cluster and its view of it, if its Raft member runs.
    pub member: Option<(String, Status)>,
    /// Its address, if `resume_node()` has been called on it and waits for the other nodes.
    pub waits_at: Option<Address>,
    /// For each colocation group, the shard count and the shards held.
    pub placements: Vec<(String, u32, Vec<u32>)>,
    #[serde(default)]
    pub support: Support,
}

impl Description {
    pub fn of_this_server() -> Result<Self, OrochiError> {
        let member = |identity: Identity| Some((identity.cluster, client::status(CONNECT_TIMEOUT).ok()?));
        Ok(Self {
            instance: instance::id(),
            record: Record::load()?,
            member: Directory::default().identity().ok().and_then(member),
            waits_at: Intent::read().waits_at(),
            placements: definition::local_placements()?,
            support: Support::of_this_server()?,
        })
    }

    pub fn node(&self) -> Option<NodeId> {
        self.record.as_ref()?.peers.node
    }

    pub fn lineage(&self) -> Option<&str> {
        Some(&self.record.as_ref()?.lineage)
    }

    pub fn cluster(&self) -> Option<&str> {
        Some(&self.member.as_ref()?.0)
    }

    /// `None` unless its Raft member runs.
    pub fn role(&self) -> Option<Role> {
        self.member.as_ref().and_then(|(_, status)| Some(status.peers.get(status.member)?.role))
    }

    /// Whether its cluster has a quorum without the primary of a node.
    pub fn has_quorum_without(&self, node: Option<NodeId>) -> bool {
        self.member.as_ref().filter(|_| self.role().is_some()).is_some_and(|(_, status)| {
            let lost = node.and_then(|node| status.peers.primary_of(node)).map(|primary| primary.member);
            view::is_majority(status, |voter| Some(voter) != lost && view::answers(status, voter))
        })
    }
}

#[derive(Serialize, Deserialize)]
enum Response {
    Done(Value),
    Refused(String),
}

pub fn call<T: DeserializeOwned>(address: &Address, user: &str, request: &Request) -> Result<T, OrochiError> {
    let failed = |detail: String| OrochiError::OperationFailed {
        what: format!("request to the server at {address} failed"),
        sqlstate: PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
        detail,
        hint: Some("Check its pg_hba.conf, and that it runs the same version of the extension. Then retry."),
    };
    let (port, database) = (address.port.to_string(), database::name(database::current()).unwrap_or_default());
    let until = Instant::now()
        + match request {
            Request::Describe | Request::SaveRecord => 3 * CONNECT_TIMEOUT,
            Request::Reconcile => RECONCILE_TIMEOUT,
            _ => 3 * STEP_TIMEOUT,
        };
    let exchange = || {
        let interrupt = || {
            check_for_interrupts();
        };
        let remote = Remote::connect(
            &link::parameters(address, &port, &database, user),
            Instant::now() + CONNECT_TIMEOUT,
            interrupt,
        )?;
        remote.query(c"SET statement_timeout = 0", &[], until)?;
        remote.query(c"SELECT orochi_internal.cluster_request($1)", &[&json!(request).to_string()], until)
    };
    let rows = exchange().map_err(|failure| failed(failure.message))?;
    let text = rows.first().and_then(|row| row.first()?.as_deref()).unwrap_or_default();
    match serde_json::from_str(text).map_err(|error| failed(error.to_string()))? {
        Response::Done(value) => serde_json::from_value(value).map_err(|error| failed(error.to_string())),
        Response::Refused(detail) => Err(not_resumed(detail)),
    }
}

pub fn handle(text: &str) -> Result<String, OrochiError> {
    changes::require_superuser()?;
    let request = serde_json::from_str(text)
        .map_err(|error| OrochiError::InvalidData { what: format!("invalid cluster request: {error}") })?;
    if matches!(request, Request::Open) {
        let is_open = || matches!(map::current(), Ok(Some(_))) && !fence::is_closed();
        wait_for(Instant::now() + STEP_TIMEOUT, || Ok(is_open().then_some(())))?;
    }
    fence::exempt_transaction();
    // These two write nothing here, so their errors can travel whole, as values.
    let refusable = |result: Result<Value, OrochiError>| match result {
        Err(OrochiError::OperationFailed { what, detail, .. }) => {
            Ok(Response::Refused(if detail.is_empty() { what } else { detail }))
        }
        result => result.map(Response::Done),
    };
    let done = |()| Response::Done(Value::Null);
    let response = match request {
        Request::Describe => Response::Done(json!(Description::of_this_server()?)),
        Request::Examine { caller, instance } => Response::Done(json!(changes::describe_to(caller, &instance)?)),
        Request::Admit { node, address, standby } => {
            refusable(admit(node, address, standby).map(|identity| json!(identity)))?
        }
        Request::Found(addresses) => refusable(refound::found(&addresses).map(|()| Value::Null))?,
        Request::Join { identity, is_outdated } => join(identity, is_outdated).map(done)?,
        Request::Open => credentials::ensure_role().and_then(|()| record::save()).map(done)?,
        Request::Reconcile => super::reconcile().map(done)?,
        Request::SaveRecord => record::save().map(done)?,
    };
    Ok(json!(response).to_string())
}

/// Serializes founding and admitting, also on a standby, until the file is dropped.
pub fn lock() -> Result<File, OrochiError> {
    let file = File::create(format!("{DIRECTORY}/pgsql_tmp.lock")).map_err(not_written)?;
    wait_for(Instant::now() + 2 * STEP_TIMEOUT, || Ok(file.try_lock().ok()))?;
    Ok(file)
}

/// The identity of a new member of this server's cluster.
pub fn invitation(member: MemberId) -> Result<Identity, OrochiError> {
    let own = changes::own_identity(&Directory::default())?;
    Ok(Identity { member, founder: None, secret: Some(credentials::secret()?), ..own })
}

fn admit(node: NodeId, address: Address, standby: Option<MemberId>) -> Result<Identity, OrochiError> {
    let _lock = lock()?;
    let user = invitation(0)?.user;
    let copy: Description = call(&address, &user, &Request::Describe)?;
    copy.support.require_library(map::cluster_version(), &address, NOT_RESUMED)?;
    if copy.node() != Some(node) {
        return Err(not_resumed(format!(
            "The server that the other nodes reach at {address} is not a copy of node {node}."
        )));
    }
    let until = Instant::now() + DETECTION_TIME;
    let epoch = wait_for(until + STEP_TIMEOUT, || {
        let status = client::status(STEP_TIMEOUT)?;
        let primary =
            status.peers.primary_of(node).ok_or_else(|| not_resumed(format!("Node {node} has been removed.")))?;
        let successors = status.peers.standbys_of(node).filter(|peer| peer.in_sync && Some(peer.member) != standby);
        match [primary].into_iter().chain(successors).find(|peer| view::answers(&status, peer.member)) {
            None => Ok(Some(primary.epoch)),
            Some(_) if Instant::now() < until => Ok(None),
            Some(peer) => Err(super::still_running(node, &peer.into())),
        }
    })?;
    match client::propose(Command::Replicas(Change::Replace { node, epoch, standby, address }), STEP_TIMEOUT)? {
        Outcome::Joining { member, .. } => invitation(member),
        outcome => Err(changes::refused(outcome)),
    }
}

fn join(identity: Identity, is_outdated: bool) -> Result<(), OrochiError> {
    changes::require_privileges(c"cluster_request()")?;
    database::lock_extension(EXTENSION, true);
    let directory = Directory::default();
    let current = directory.identity().ok();
    Intent { is_outdated, consent: None, ..Intent::read() }.write()?;
    if current
        .as_ref()
        .is_some_and(|current| (&current.cluster, current.member) == (&identity.cluster, identity.member))
    {
        return Ok(());
    }
    if current.is_some() {
        client::ask(message::Request::Retire, STEP_TIMEOUT)?;
        wait_for(Instant::now() + STEP_TIMEOUT, || Ok(directory.is_retired().then_some(())))?;
    }
    directory.rejoin(identity).map_err(not_written)?;
    services::ensure(worker::NAME);
    crate::workers::ask_at_commit();
    Ok(())
}

/// Writes the record on all nodes now, in case they are stopped before their maintenance workers do.
pub fn save_records() {
    let Ok(Some(map)) = map::current() else { return };
    let user = Directory::default().identity().map_or_else(|_| server::user_name(), |identity| identity.user);
    for node in &map.nodes {
        let _ = call::<()>(&Address { host: node.host.clone(), port: node.port }, &user, &Request::SaveRecord);
    }
}
