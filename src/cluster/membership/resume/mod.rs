//! `resume_node()`: a superuser declares a restored, copied, promoted or upgraded server to be its node.
//!
//! If the cluster still has a quorum, the server replaces the lost member. Otherwise all nodes [`refound`] the cluster. They find each other by their
//! [`record`], and talk by the [`protocol`].

pub(in crate::cluster) mod protocol;
mod record;
mod refound;

pub use record::{note_departure, register};

use super::changes::{self, not_written, own_address};
use super::directory::{Directory, Identity};
use super::types::Address;
use super::view;
use crate::audit;
use crate::cluster::failover::fence;
use crate::cluster::failover::fence::peers::Role;
use crate::cluster::metadata::map::NodeId;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, replication};
use pgrx::prelude::*;
use protocol::{DETECTION_TIME, Description, Request, call};
use record::Record;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

const NOT_RESUMED: &str = "could not resume this node";
/// Backups skip this file.
const INTENT_FILE: &str = "pgsql_tmp.resume";
/// How long one node's call counts while it waits for those on the other nodes.
const CONSENT_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The progress of resuming this server.
#[derive(Default, Serialize, Deserialize)]
struct Intent {
    /// From `update_node()`.
    addresses: BTreeMap<NodeId, Address>,
    /// This server's address, and when `resume_node()` was called.
    consent: Option<(Address, SystemTime)>,
    /// It has joined nodes that are ahead of it, and has not caught up yet.
    is_outdated: bool,
}

impl Intent {
    fn read() -> Self {
        Directory::default().read(INTENT_FILE).unwrap_or_default()
    }

    fn write(&self) -> Result<(), OrochiError> {
        Directory::default().write(INTENT_FILE, self).map_err(not_written)
    }

    fn waits_at(self) -> Option<Address> {
        self.consent.filter(|(_, at)| at.elapsed().unwrap_or_default() < CONSENT_LIFETIME).map(|(address, _)| address)
    }
}

pub fn is_outdated() -> bool {
    Intent::read().is_outdated
}

fn not_resumed(detail: impl Into<String>) -> OrochiError {
    OrochiError::OperationFailed {
        what: NOT_RESUMED.into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: detail.into(),
        hint: Some(
            "Only a lost node can be replaced. If servers have new addresses, call orochi.update_node() here first.",
        ),
    }
}

fn still_running(node: NodeId, address: &Address) -> OrochiError {
    not_resumed(format!("Node {node} is running at {address}."))
}

/// Tells a copy where to look for a node. False if it knows no such node.
pub fn set_address(node: NodeId, address: Address) -> Result<bool, OrochiError> {
    fence::exempt_transaction();
    if Record::load()?.is_none_or(|record| record.peers.primary_of(node).is_none()) {
        return Ok(false);
    }
    let mut intent = Intent::read();
    intent.addresses.insert(node, address);
    intent.write().map(|()| true)
}

/// The last step, which also forgets the intent.
fn reconcile() -> Result<(), OrochiError> {
    if is_outdated() {
        (changes::tables()?.reconcile)()?;
    }
    pgrx::register_xact_callback(pgrx::PgXactCallbackEvent::Commit, || drop(Directory::default().delete(INTENT_FILE)));
    Ok(())
}

struct Resumption {
    node: NodeId,
    record: Record,
    address: Address,
    /// As [`Intent::addresses`].
    moved: BTreeMap<NodeId, Address>,
}

type Servers = Vec<(Address, Description)>;

impl Resumption {
    fn call<T: serde::de::DeserializeOwned>(&self, address: &Address, request: &Request) -> Result<T, OrochiError> {
        call(address, &self.record.user, request)
    }

    /// The first plausible address that leads back to this server.
    fn find_address(&mut self, own: &Description, host: Option<&str>, port: Option<i32>) -> Result<(), OrochiError> {
        let known = self.moved.get(&self.node).cloned();
        let mut candidates = Vec::from_iter(known);
        if candidates.is_empty() {
            candidates.extend(
                self.record.peers.members.iter().filter(|peer| peer.node == Some(self.node)).map(Address::from),
            );
            candidates.extend(own_address::advertised()?);
            candidates.extend(candidates.first().map(|known| Address { port: server::port(), ..known.clone() }));
            candidates.extend(own_address::connected());
            candidates.extend(own_address::connected().as_ref().and_then(own_address::by_name));
        }
        if host.is_some() || port.is_some() {
            let host = host.or(candidates.first().map(|known| known.host.as_str())).unwrap_or_default();
            candidates = vec![changes::valid_address(host, port.unwrap_or(server::port().into()))?];
        }
        let mut failures = Vec::new();
        for address in candidates {
            match self.call::<Description>(&address, &Request::Describe) {
                Ok(found) if found.instance == own.instance => {
                    self.address = address;
                    return Ok(());
                }
                Err(OrochiError::OperationFailed { detail, .. }) => {
                    failures.push(format!("{address}: {}", detail.trim()))
                }
                _ => failures.push(format!("{address}: reached a different server")),
            }
        }
        Err(not_resumed(format!(
            "This server cannot connect to itself; pass its host and port. {}.",
            failures.join("; ")
        )))
    }

    /// The reachable servers of this lineage, including this one.
    fn survey(&self) -> Servers {
        let (moved, members) = (&self.moved, &self.record.peers.members);
        let has_moved = |node: &NodeId| moved.contains_key(node);
        // A cluster that is restored elsewhere must not contact the original.
        let is_elsewhere = !moved.is_empty()
            && members.iter().filter_map(|peer| peer.node).all(|node| node == self.node || has_moved(&node));
        let recorded = members.iter().filter(|peer| !is_elsewhere && !peer.node.as_ref().is_some_and(has_moved));
        let mut servers = Servers::new();
        for address in
            [self.address.clone()].into_iter().chain(moved.values().cloned()).chain(recorded.map(Address::from))
        {
            if let Ok(found) = self.call::<Description>(&address, &Request::Describe)
                && found.lineage() == Some(&self.record.lineage)
                && servers.iter().all(|(_, known)| known.instance != found.instance)
            {
                servers.push((address, found));
            }
        }
        servers
    }

    /// `None` if the cluster's state is still unclear.
    fn attempt(&self, since_call: Duration) -> Result<Option<String>, OrochiError> {
        let (node, servers) = (self.node, self.survey());
        // A heartbeat from before the call may be that of a lost server, and would count towards a quorum that is gone.
        let mut statuses = servers.iter().filter_map(|(_, it)| it.member.as_ref());
        if !statuses.all(|(_, status)| view::is_confirmed_within(status, since_call)) {
            return Ok(None);
        }
        let own = Description::of_this_server()?;
        let is_primary = |server: &Description| server.role() == Some(Role::Primary);
        if is_primary(&own) && own.has_quorum_without(None) {
            return self.finish(&[]).map(Some);
        }
        if let Some((address, _)) =
            servers.iter().find(|(_, it)| is_primary(it) && it.node() == Some(node) && it.instance != own.instance)
        {
            return Err(still_running(node, address));
        }
        if let Some((address, other)) = servers.iter().find(|(_, it)| it.has_quorum_without(Some(node))) {
            let member =
                own.member.as_ref().filter(|_| own.cluster() == other.cluster()).map(|(_, status)| status.member);
            return match own.role() {
                Some(Role::Standby) => self.replace(address, member).map(Some),
                _ if member.is_none() => self.replace(address, None).map(Some),
                // It is a member of that cluster, and will hear from it.
                _ => Ok(None),
            };
        }
        // Members that have just started, or have just lost this node, do not know their quorum yet.
        let is_unclear = |(_, it): &(Address, Description)| {
            let is_starting = |(_, status): &(String, super::message::Status)| {
                status.others.iter().any(|other| other.heard.is_none() && other.trouble.is_none())
            };
            it.has_quorum_without(None) || it.member.as_ref().is_some_and(is_starting)
        };
        let is_last = since_call > DETECTION_TIME;
        if !is_last && servers.iter().any(is_unclear) { Ok(None) } else { self.refound().map(Some) }
    }

    fn replace(&self, through: &Address, standby: Option<u64>) -> Result<String, OrochiError> {
        let identity: Identity =
            self.call(through, &Request::Admit { node: self.node, address: self.address.clone(), standby })?;
        self.call::<()>(&self.address, &Request::Join { identity, is_outdated: true })?;
        self.finish(&[])
    }

    fn refound(&self) -> Result<String, OrochiError> {
        // Written before the others are asked, so that of two concurrent calls at least one sees both.
        Intent { consent: Some((self.address.clone(), SystemTime::now())), ..Intent::read() }.write()?;
        let servers = self.survey();
        let records = servers.iter().filter_map(|(_, it)| it.record.as_ref());
        let peers = &records.max_by_key(|record| record.peers.version).unwrap_or(&self.record).peers;
        let nodes: BTreeSet<_> = peers.members.iter().filter_map(|peer| peer.node).collect();
        if !nodes.contains(&self.node) {
            return Err(not_resumed(format!("Node {} has been removed.", self.node)));
        }
        // Survivors need not be asked if they can never have a quorum again, and no standby could take their place.
        let survivors: Vec<_> = servers.iter().filter(|(_, it)| it.role() == Some(Role::Primary)).collect();
        let survivors =
            if !peers.has_replicas() && 2 * survivors.len() <= nodes.len() { survivors } else { Vec::new() };
        let address_of = |node: &NodeId| {
            let survivor = || Some(survivors.iter().find(|(_, it)| it.node() == Some(*node))?.0.clone());
            servers
                .iter()
                .filter(|(_, it)| it.node() == Some(*node))
                .find_map(|(_, it)| it.waits_at.clone())
                .or_else(survivor)
        };
        let addresses: Vec<_> = nodes.iter().filter_map(address_of).collect();
        let Some(founder) = addresses.first().filter(|_| addresses.len() == nodes.len()) else {
            let describe = |node: &NodeId| {
                let is_reachable = servers.iter().any(|(_, it)| it.node() == Some(*node));
                format!("node {node}{}", if is_reachable { "" } else { " (unreachable)" })
            };
            let missing: Vec<_> = nodes.iter().filter(|node| address_of(node).is_none()).map(describe).collect();
            return Ok(format!("waiting for resume_node() on {}", missing.join(", ")));
        };
        self.call::<()>(founder, &Request::Found(addresses.clone()))?;
        self.finish(&addresses)
    }

    fn finish(&self, founded_with: &[Address]) -> Result<String, OrochiError> {
        self.call::<()>(&self.address, &Request::Open)?;
        for address in founded_with.iter().filter(|address| **address != self.address) {
            self.call::<()>(address, &Request::Reconcile)?;
        }
        if is_outdated() {
            warning!(
                "node {} has lost any transaction that its backup and WAL do not contain, even if other nodes have committed their part",
                self.node
            );
        }
        reconcile()?;
        Ok(format!("node {} is active", self.node))
    }
}

fn resume(host: Option<&str>, port: Option<i32>) -> Result<String, OrochiError> {
    changes::require_privileges(c"resume_node()")?;
    server::forbid_in_transaction_block(c"resume_node()");
    if replication::setting(c"transaction_isolation") != "read committed" {
        let hint = Some("SET default_transaction_isolation = 'read committed' first.");
        return Err(OrochiError::Unsupported { what: "resume_node() requires READ COMMITTED".into(), hint });
    }
    fence::exempt_transaction();
    let own = Description::of_this_server()?;
    let (node, record) = own.node().zip(own.record.clone()).ok_or_else(|| OrochiError::OperationFailed {
        what: "this database has not been a node of a cluster".into(),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "Neither orochi_cluster nor the database records a node.".into(),
        hint: Some("Connect to the distributed database. After pg_upgrade of version 0.2.0-dev, copy orochi_cluster from the old data directory."),
    })?;
    let mut resumption = Resumption { node, record, address: Address::default(), moved: Intent::read().addresses };
    resumption.find_address(&own, host, port)?;
    let called_at = Instant::now();
    changes::wait_for(called_at + DETECTION_TIME + protocol::STEP_TIMEOUT, || {
        let cluster = || Directory::default().identity().ok().map(|identity| identity.cluster);
        let before = cluster();
        match resumption.attempt(called_at.elapsed()) {
            // A concurrent call on another node has founded the cluster.
            Err(_) if cluster() != before && !is_outdated() => Ok(None),
            result => result,
        }
    })
}

/// Makes this server its node again.
#[pg_extern(sql = false)]
fn resume_node(host: Option<&str>, port: Option<i32>) -> String {
    audit::immediate("resume_node", |operation| {
        if let Some(host) = host {
            operation.address(host, port.unwrap_or(server::port().into()));
        }
        let status = resume(host, port).or_raise();
        operation.details(json!({"status": status}));
        status
    })
}

#[pg_extern(sql = false)]
fn cluster_request(request: &str) -> String {
    protocol::handle(request).or_raise()
}

extension_sql_file!("schema.sql", name = "resume", requires = ["cluster_nodes", "jobs"]);
