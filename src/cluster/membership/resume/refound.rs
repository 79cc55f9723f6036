//! Founds a new Raft group from existing nodes. It gets a new name and secret, so it cannot talk to servers of the old one.

use super::protocol::{self, Description, Request, STEP_TIMEOUT, call};
use super::{NOT_RESUMED, not_resumed};
use crate::cluster::failover::fence::peers::Role;
use crate::cluster::membership::directory::Identity;
use crate::cluster::membership::state::replicas::{Change, Restored};
use crate::cluster::membership::state::{Command, Outcome};
use crate::cluster::membership::types::Address;
use crate::cluster::membership::{changes, client, message, view};
use crate::cluster::metadata::map::{Node, NodeId};
use crate::cluster::transport::credentials::random_token;
use crate::pg::error::OrochiError;
use std::collections::BTreeMap;
use std::time::Instant;

/// `addresses` has one server for each node, beginning with this one.
pub fn found(addresses: &[Address]) -> Result<(), OrochiError> {
    let _lock = protocol::lock()?;
    let own = Description::of_this_server()?;
    // A concurrent call has done it.
    if own.role() == Some(Role::Primary) && own.has_quorum_without(None) {
        return Ok(());
    }
    let (record, address) =
        own.record.zip(addresses.first()).ok_or_else(|| not_resumed("The server is not a node."))?;
    let describe = |address| call::<Description>(address, &record.user, &Request::Describe);
    let servers: Vec<_> = addresses.iter().map(describe).collect::<Result<_, _>>()?;
    let restored = plan(&record.database, addresses, &servers)?;
    let has_survivors = servers.iter().any(|server| server.role() == Some(Role::Primary));
    let identity = Identity {
        cluster: format!("{}.{}", record.lineage, &random_token()[..32]),
        member: 0,
        database: record.database,
        user: record.user.clone(),
        founder: None,
        secret: Some(random_token()),
    };
    for ((address, server), (member, _)) in addresses.iter().zip(&servers).zip(&restored.nodes) {
        let is_outdated = has_survivors && server.role() != Some(Role::Primary);
        let request = Request::Join { identity: Identity { member: *member, ..identity.clone() }, is_outdated };
        call::<()>(address, &record.user, &request)?;
    }
    client::ask(message::Request::Initialize(address.clone()), STEP_TIMEOUT)?;
    let outcome = client::propose(Command::Replicas(Change::Restore(restored)), STEP_TIMEOUT)?;
    if outcome != Outcome::Done {
        return Err(changes::refused(outcome));
    }
    changes::wait_for(Instant::now() + STEP_TIMEOUT, || {
        let status = client::status(STEP_TIMEOUT)?;
        Ok((status.voters.iter().filter(|voter| view::answers(&status, **voter)).count() == addresses.len())
            .then_some(()))
    })?;
    addresses.iter().try_for_each(|address| call(address, &record.user, &Request::Open))
}

/// Every counter continues above the highest value that any server remembers.
fn plan(database: &str, addresses: &[Address], servers: &[Description]) -> Result<Restored, OrochiError> {
    let known = || servers.iter().filter_map(|server| Some(&server.record.as_ref()?.peers));
    let members = || known().flat_map(|peers| &peers.members);
    let first_member = known().map(|peers| peers.last_member).max().unwrap_or(0) + 1;
    let cluster_version = known().map(|peers| peers.cluster_version).max().unwrap_or_default();
    let mut nodes: Vec<(u64, Node)> = Vec::new();
    for ((address, server), member) in addresses.iter().zip(servers).zip(first_member..) {
        server.support.require_library(cluster_version, address, NOT_RESUMED)?;
        let id = server
            .node()
            .filter(|id| nodes.iter().all(|(_, node)| node.id != *id) && server.lineage() == servers[0].lineage());
        let id = id.ok_or_else(|| {
            not_resumed(format!("The address {address} leads to different servers from different nodes."))
        })?;
        let epoch = members().filter(|peer| peer.node == Some(id)).map(|peer| peer.epoch).max().unwrap_or(0) + 1;
        nodes.push((member, Node { id, host: address.host.clone(), port: address.port, epoch }));
    }
    Ok(Restored {
        database: database.into(),
        version: known().map(|peers| peers.version).max().unwrap_or(0),
        last_node: known().map(|peers| peers.last_node).max().unwrap_or(0),
        groups: place_shards(servers)?,
        retired: members().map(|peer| peer.member).collect(),
        nodes,
        cluster_version,
    })
}

/// The catalogs decide: a saved map may be older than the restored data.
fn place_shards(servers: &[Description]) -> Result<BTreeMap<String, Vec<NodeId>>, OrochiError> {
    let counts: BTreeMap<_, _> =
        servers.iter().flat_map(|server| &server.placements).map(|(group, count, _)| (group, *count)).collect();
    let holder = |group: &String, shard: u32| {
        let holds = |server: &&Description| {
            server.placements.iter().any(|(name, _, held)| name == group && held.contains(&shard))
        };
        match servers.iter().filter(holds).filter_map(Description::node).collect::<Vec<_>>()[..] {
            [node] => Ok(node),
            ref nodes => Err(not_resumed(format!(
                "Shard {shard} of co-location group \"{group}\" is on {} nodes. Restore all nodes to the same restore point.",
                nodes.len()
            ))),
        }
    };
    let place = |(group, count): (&String, u32)| {
        Ok((group.clone(), (0..count).map(|shard| holder(group, shard)).collect::<Result<_, OrochiError>>()?))
    };
    counts.into_iter().map(place).collect()
}
