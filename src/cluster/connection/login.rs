//! Opening a connection to a node, and proving cluster membership on it.

use super::credentials;
use super::link::Link;
use super::protocol::{CHALLENGE, Message};
use super::wait::{self, Patience, Stopped};
use crate::cluster::map::{self, Node, NodeId};
use crate::pg::error::OrochiError;
use crate::pg::libpq::Connection;
use crate::pg::server::identity::{Identity, role_name};
use std::ffi::{CStr, CString};
use std::io::ErrorKind;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Values are written in portable formats, and a statement ends when its coordinator is gone.
const OPTIONS: &CStr = c"-c datestyle=ISO -c intervalstyle=postgres -c extra_float_digits=3 -c standard_conforming_strings=on -c array_nulls=on \
    -c search_path=pg_catalog -c client_min_messages=notice -c orochi.consistent_reads=off -c client_connection_check_interval=1s \
    -c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0";

impl Link {
    pub(super) fn open(id: NodeId) -> Result<Self, OrochiError> {
        let mut link = match connect(id, credentials::ROLE, &credentials::password()?)? {
            (link, Ok(())) => link,
            (link, Err(Stopped::Lost)) => connect_as_client(id)?.ok_or_else(|| link.gone(Stopped::Lost))?,
            (link, Err(Stopped::Late)) => return Err(link.gone(Stopped::Late)),
        };
        link.register_backend();
        link.control(&Message::Hello)?;
        link.control(&Message::Proof(credentials::proof(id, &link.connection.parameter(CHALLENGE))?))?;
        Ok(link)
    }

    /// Whether the node is frozen or cut off. One that rejects a connection is alive.
    pub(super) fn is_unreachable(&self) -> bool {
        match credentials::password().and_then(|password| connect(self.node().id, credentials::ROLE, &password)) {
            Ok((_, Err(Stopped::Late))) => true,
            Ok((_, Err(Stopped::Lost))) => !host_answers(self.node()),
            _ => false,
        }
    }
}

/// libpq does not distinguish a failed login from a missing route.
fn host_answers(node: &Node) -> bool {
    (node.host.as_str(), node.port).to_socket_addrs().into_iter().flatten().any(|address| {
        let error = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).err();
        error.is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
    })
}

/// For clusters whose `pg_hba.conf` admits the clients' roles, with a password file or certificates, but not the cluster role.
fn connect_as_client(id: NodeId) -> Result<Option<Link>, OrochiError> {
    let identity = Identity::get();
    let mut roles = vec![identity.session_user, identity.current.role];
    roles.dedup();
    for name in roles.into_iter().filter_map(role_name) {
        if let (link, Ok(())) = connect(id, &CString::new(name).unwrap_or_default(), c"")? {
            return Ok(Some(link));
        }
    }
    Ok(None)
}

/// With an empty password, libpq reads the password file.
fn connect(id: NodeId, user: &CStr, password: &CStr) -> Result<(Link, Result<(), Stopped>), OrochiError> {
    let map = map::current()?;
    let found = map.as_ref().and_then(|map| Some((map.node(id)?.clone(), map.database.clone())));
    let (node, database) = found.ok_or_else(|| OrochiError::NoSuchObject {
        what: format!("node {id} does not exist"),
        hint: "orochi.nodes lists the nodes of the cluster.",
    })?;
    let [host, port, database] =
        [node.host.clone(), node.port.to_string(), database].map(|text| CString::new(text).unwrap_or_default());
    let link = Link::new(node, || {
        Connection::start(&[
            (c"host", &host),
            (c"port", &port),
            (c"dbname", &database),
            (c"user", user),
            (c"password", password),
            (c"application_name", c"orochi"),
            (c"client_encoding", c"UTF8"),
            // These detect a lost host within 15 seconds. tcp_user_timeout would also drop a node that stops reading while it waits for a lock.
            (c"keepalives_idle", c"5"),
            (c"keepalives_interval", c"3"),
            (c"keepalives_count", c"3"),
            (c"options", OPTIONS),
        ])
    })?;
    let connected = wait::connect(&link.connection, Patience::Session(Some(Instant::now() + CONNECT_TIMEOUT)));
    Ok((link, connected))
}
