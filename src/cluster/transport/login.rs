//! Opening a connection to a node, and proving cluster membership on it.

use super::link::Link;
use super::wait::{self, WaitError, WaitLimit};
use super::{context, credentials, shares};
use crate::cluster::metadata::map::{self, ClusterMap, Node, NodeId};
use crate::cluster::participant::protocol::{CHALLENGE, Handshake, Incarnation, Message, SPARE_SLOTS};
use crate::cluster::sys::client::host_cache;
use crate::cluster::sys::client::libpq::Connection;
use crate::pg::error::OrochiError;
use crate::pg::server::identity::{Identity, role_name};
use orochi_raft::version::Range;
use pgrx::PgSqlErrorCode;
use std::ffi::{CStr, CString};
use std::io::ErrorKind;
use std::net::TcpStream;
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Values are written in portable formats, and a statement ends when its coordinator is gone.
const OPTIONS: &CStr = c"-c datestyle=ISO -c intervalstyle=postgres -c extra_float_digits=3 -c standard_conforming_strings=on -c array_nulls=on \
    -c search_path=pg_catalog -c client_min_messages=notice -c orochi.consistent_reads=off -c client_connection_check_interval=1s \
    -c default_transaction_isolation=read\\ committed -c tcp_keepalives_idle=5 -c tcp_keepalives_interval=3 -c tcp_keepalives_count=3 \
    -c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0";

impl Link {
    pub(super) fn open(id: NodeId) -> Result<Self, OrochiError> {
        Self::open_to(id, None)
    }

    /// Connects to a node's primary, or to its standby at the given address.
    pub(super) fn open_to(id: NodeId, standby: Option<&Node>) -> Result<Self, OrochiError> {
        let map = map::current()?.ok_or_else(|| missing(id))?;
        let node = standby.or(map.node(id)).ok_or_else(|| missing(id))?;
        let handshake = Handshake {
            cluster: credentials::cluster_fingerprint()?,
            map_version: map.version,
            coordinator: Incarnation::of(&map, map.me).ok_or_else(|| missing(map.me))?,
            participant: Incarnation { node: id, epoch: node.epoch },
            expects_standby: standby.is_some(),
            protocol: Range::accepted_at(map.cluster_version),
            sends_defaults: true,
        };
        let link = match connect(&map, node, credentials::ROLE, &credentials::password()?, true)? {
            (link, Ok(())) => {
                link.allow_handover(&map);
                link
            }
            (link, Err(WaitError::Lost)) => {
                connect_with_fallbacks(&map, node)?.ok_or_else(|| link.connection_error(WaitError::Lost))?
            }
            (link, Err(stopped)) => return Err(link.connection_error(stopped)),
        };
        if standby.is_none() {
            link.register_backend();
        }
        link.control(&Message::Identify(handshake)).map_err(|error| rejected(node, error))?;
        link.control(&Message::Hello)?;
        link.control(&Message::Proof(credentials::proof(id, &link.connection.parameter(CHALLENGE))?))?;
        if let (None, Ok(slots)) = (standby, link.connection.parameter(SPARE_SLOTS).parse()) {
            shares::note_spare_slots(id, slots);
        }
        Ok(link)
    }

    /// Whether the node is frozen or cut off. One that rejects a connection is alive.
    pub(super) fn is_unreachable(&self, is_interruptible: bool) -> bool {
        let (Ok(Some(map)), Ok(password)) = (map::current(), credentials::password()) else { return false };
        let node = Node::clone(&self.node());
        match connect(&map, &node, credentials::ROLE, &password, is_interruptible) {
            Ok((_, Err(WaitError::Late))) => true,
            Ok((_, Err(WaitError::Lost))) => {
                !wait::blocking(self, timeout(is_interruptible), move || host_answers(&node))
            }
            _ => false,
        }
    }
}

pub fn missing(id: NodeId) -> OrochiError {
    OrochiError::NoSuchObject {
        what: format!("node {id} does not exist"),
        hint: "orochi.nodes lists the nodes of the cluster.",
    }
}

pub(super) fn timeout(is_interruptible: bool) -> WaitLimit {
    let deadline = Instant::now() + CONNECT_TIMEOUT;
    if is_interruptible { WaitLimit::Session(Some(deadline)) } else { WaitLimit::Until(deadline) }
}

/// The server that has answered cannot act as the node.
fn rejected(Node { id, host, port, .. }: &Node, error: OrochiError) -> OrochiError {
    let OrochiError::Reported(report) = error else { return error };
    OrochiError::OperationFailed {
        what: format!("could not connect to node {id} at {host}:{port}"),
        sqlstate: PgSqlErrorCode::ERRCODE_SQLSERVER_REJECTED_ESTABLISHMENT_OF_SQLCONNECTION,
        detail: report.detail.unwrap_or(report.message),
        hint: Some(
            "Check orochi.replication_status(). orochi.update_node() changes a node's address, and orochi.resume_node() brings back a restored node.",
        ),
    }
}

/// libpq does not distinguish a failed login from a missing route.
fn host_answers(node: &Node) -> bool {
    host_cache::socket_addresses(&node.host, node.port).into_iter().any(|address| {
        let error = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).err();
        error.is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
    })
}

/// For a rotation of the secret, and for clusters whose `pg_hba.conf` admits the clients' roles but not the cluster role.
fn connect_with_fallbacks(map: &ClusterMap, node: &Node) -> Result<Option<Link>, OrochiError> {
    let mut passwords = credentials::alternative_passwords()?;
    if !passwords.is_empty() {
        // The node may switch to this server's secret between two attempts.
        passwords.push(credentials::password()?);
    }
    for password in passwords {
        if let (link, Ok(())) = connect(map, node, credentials::ROLE, &password, true)? {
            return Ok(Some(link));
        }
    }
    let identity = Identity::get();
    let mut roles = Vec::from_iter(context::is_system_worker(identity).then(credentials::cluster_superuser).flatten());
    roles.extend([identity.session_user, identity.current.role].into_iter().filter_map(role_name));
    roles.dedup();
    for name in roles {
        if let (link, Ok(())) = connect(map, node, &CString::new(name).unwrap_or_default(), c"", true)? {
            return Ok(Some(link));
        }
    }
    Ok(None)
}

/// With an empty password, libpq reads the password file. The timeout starts after name resolution.
fn connect(
    map: &ClusterMap,
    node: &Node,
    user: &CStr,
    password: &CStr,
    is_interruptible: bool,
) -> Result<(Link, Result<(), WaitError>), OrochiError> {
    let [host, port, database] = [node.host.clone(), node.port.to_string(), map.database.clone()]
        .map(|text| CString::new(text).unwrap_or_default());
    let link = Link::new(node.clone(), || {
        Connection::start(&[
            (c"host", &host),
            (c"port", &port),
            (c"dbname", &database),
            (c"user", user),
            (c"password", password),
            (c"application_name", crate::cluster::failover::fence::sessions::PARTICIPANT_APPLICATION),
            (c"client_encoding", c"UTF8"),
            // These detect a lost host within 15 seconds. tcp_user_timeout would also drop a node that stops reading while it waits for a lock.
            (c"keepalives_idle", c"5"),
            (c"keepalives_interval", c"3"),
            (c"keepalives_count", c"3"),
            (c"options", OPTIONS),
        ])
    })?;
    let connected = wait::connect(&link, timeout(is_interruptible));
    Ok((link, connected))
}
