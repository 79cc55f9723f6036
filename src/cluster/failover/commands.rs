//! SQL functions that add, move and remove standbys and witnesses.

use super::executor::{STANDBY_NAMES, named_standby};
use super::fence::peers::{Peer, Role};
use super::slot_name;
use crate::audit;
use crate::cluster::membership::changes::{valid_address, wait_for};
use crate::cluster::membership::directory::Directory;
use crate::cluster::membership::resume::protocol::{self, Description, STEP_TIMEOUT};
use crate::cluster::membership::resume::{self};
use crate::cluster::membership::state::replicas::{Change, Relocation};
use crate::cluster::membership::state::{Command, MemberId, Outcome};
use crate::cluster::membership::upgrade::Support;
use crate::cluster::membership::{self, client, configuration, view};
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::transport::credentials;
use crate::monitor::backups;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::server::{self, database, replication};
use crate::workers::EXTENSION;
use orochi_raft::message::{Request, Status};
use orochi_raft::types::Address;
use pgrx::JsonB;
use pgrx::prelude::*;
use serde_json::json;
use std::time::{Duration, Instant, SystemTime};

/// How long the worker may take to create a standby's slot.
const SLOT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an address change waits for a quorum.
const RELOCATION_TIMEOUT: Duration = Duration::from_secs(3);

pub fn not_ready(what: String, detail: impl Into<String>, hint: &'static str) -> OrochiError {
    membership::changes::refuse(what, PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE, detail, Some(hint))
}

pub fn no_such(what: String) -> OrochiError {
    OrochiError::NoSuchObject {
        what: format!("{what} does not exist"),
        hint: "orochi.replication_status() lists all servers.",
    }
}

fn find(what: String, test: impl Fn(&Peer) -> bool) -> Result<(Status, Peer), OrochiError> {
    let status = view::status(STEP_TIMEOUT)?;
    let peer = status.as_ref().and_then(|status| status.peers.members.iter().find(|peer| test(peer)).cloned());
    status.zip(peer).ok_or_else(|| no_such(what))
}

pub fn find_primary(node: i32) -> Result<(Status, Peer), OrochiError> {
    find(format!("node {node}"), |peer| peer.role == Role::Primary && peer.node == Some(node.cast_unsigned()))
}

fn find_replica(member: i64) -> Result<(Status, Peer), OrochiError> {
    find(format!("standby or witness {member}"), |peer| {
        peer.role != Role::Primary && peer.member == member.cast_unsigned()
    })
}

/// A server of its own becomes a cluster of one node, at `version`.
fn own_node(what: &str, version: Version) -> Result<NodeId, OrochiError> {
    if map::current()?.is_none() && !Directory::default().is_member() {
        let hint = "Set orochi.advertise_host, or connect through the network address that the other servers will use.";
        let address = membership::changes::own_address::of_founder()?
            .ok_or_else(|| not_ready(what.into(), "This server's own address is not known.", hint))?;
        database::lock_extension(EXTENSION, true);
        membership::changes::found(address, &server::user_name(), version)?;
    }
    let map = map::current()?
        .ok_or_else(|| not_ready(what.into(), "This server is not a node.", "Connect to a node's primary."))?;
    membership::changes::adopt_groups()?;
    credentials::ensure_role()?;
    crate::workers::ask_at_commit();
    // An older library cannot read the commands that follow.
    let status = client::status(STEP_TIMEOUT)?;
    match status
        .others
        .iter()
        .find(|other| other.heard.as_ref().is_some_and(|(beat, _)| beat.replication.machine.is_empty()))
    {
        Some(other) => Err(not_ready(
            what.into(),
            format!("Node {} runs an older version.", other.node),
            "Upgrade all nodes first.",
        )),
        None => Ok(map.me),
    }
}

pub fn propose(change: Change) -> Result<MemberId, OrochiError> {
    match client::propose(Command::Replicas(change), STEP_TIMEOUT)? {
        Outcome::Joining { member, .. } => Ok(member),
        Outcome::Done => Ok(0),
        outcome => Err(membership::changes::refused(outcome)),
    }
}

fn register_standby(address: Address) -> Result<JsonB, OrochiError> {
    membership::changes::require_privileges(c"add_standby()")?;
    server::forbid_in_transaction_block(c"add_standby()");
    let what = format!("could not add a standby at {address}");
    if named_standby().is_none() && !replication::setting(STANDBY_NAMES).is_empty() {
        return Err(not_ready(what, "synchronous_standby_names is set.", "Clear it: Orochi manages this setting."));
    }
    if replication::setting(c"allow_alter_system") == "off" {
        return Err(not_ready(
            what,
            "allow_alter_system is off.",
            "Turn it on: Orochi configures replication with ALTER SYSTEM.",
        ));
    }
    let member = propose(Change::Add { node: Some(own_node(&what, Support::initial_version()?)?), address })?;
    let slot = slot_name(member);
    let has_slot = || Ok(server::slots::find(&slot));
    if wait_for(Instant::now() + SLOT_TIMEOUT, has_slot).is_err() {
        propose(Change::Remove { member })?;
        return Err(not_ready(
            what,
            "Its replication slot could not be created.",
            "Check max_replication_slots and wal_level.",
        ));
    }
    Ok(JsonB(json!({"member": member, "slot": slot, "invitation": protocol::invitation(member)?})))
}

fn register_witness(address: Address) -> Result<MemberId, OrochiError> {
    membership::changes::require_privileges(c"add_witness()")?;
    server::forbid_in_transaction_block(c"add_witness()");
    let (what, user) = (format!("could not add the witness at {address}"), server::user_name());
    let (own, other) =
        (Description::of_this_server()?, protocol::call::<Description>(&address, &user, &protocol::Request::Describe)?);
    let is_foreign = (other.member.is_some() || other.record.is_some())
        && (other.record.is_none() || other.lineage() != own.lineage());
    if other.instance == own.instance || other.node().is_some() || !other.placements.is_empty() || is_foreign {
        return Err(not_ready(
            what,
            "The server is a node, a copy of one, or a member of another cluster.",
            "Use a new server.",
        ));
    }
    own_node(&what, other.support.negotiate(&address, &what)?)?;
    if let Some((_, status)) = other.member.as_ref().filter(|_| other.cluster() == own.cluster())
        && find_replica(status.member.cast_signed()).is_ok()
    {
        return Ok(status.member);
    }
    configuration::copy_to(&address)?;
    let member = propose(Change::Add { node: None, address: address.clone() })?;
    let join = protocol::Request::Join { identity: protocol::invitation(member)?, is_outdated: false };
    if let Err(error) = protocol::call::<()>(&address, &user, &join) {
        return propose(Change::Remove { member }).and(Err(error));
    }
    wait_for(Instant::now() + STEP_TIMEOUT, || {
        Ok(client::status(STEP_TIMEOUT)?.machines.contains_key(&member).then_some(member))
    })
}

fn relocate(member: MemberId, address: Address) -> Result<(), OrochiError> {
    let at = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    client::ask(Request::Relocate(vec![Relocation { member, address: address.clone(), at }]), STEP_TIMEOUT)?;
    let is_applied =
        || Ok(client::status(STEP_TIMEOUT)?.peers.get(member).filter(|peer| Address::from(*peer) == address).map(drop));
    if wait_for(Instant::now() + RELOCATION_TIMEOUT, is_applied).is_err() {
        notice!("Raft uses the address {address} now; queries will as soon as the cluster has a quorum");
    }
    Ok(())
}

#[pg_extern(sql = false)]
fn add_standby(host: &str, port: i32) -> JsonB {
    audit::immediate("add_standby", |operation| {
        operation.address(host, port);
        let standby = valid_address(host, port).and_then(register_standby).or_raise();
        backups::warn_of_new_server(host, "Otherwise, backups and WAL archiving end when the standby is promoted.");
        standby
    })
}

#[pg_extern(sql = false)]
fn add_witness(host: &str, port: i32) -> i64 {
    audit::immediate("add_witness", |operation| {
        operation.address(host, port);
        valid_address(host, port).and_then(register_witness).or_raise().cast_signed()
    })
}

#[pg_extern(sql = false)]
fn remove_replica(member: i64) {
    audit::immediate("remove_replica", |operation| {
        operation.object(&format!("member {member}"));
        membership::changes::require_superuser().or_raise();
        find_replica(member).and_then(|(_, peer)| propose(Change::Remove { member: peer.member })).or_raise();
    })
}

#[pg_extern(sql = false)]
fn update_node(node: i32, host: &str, port: i32) {
    audit::immediate("update_node", |operation| {
        operation.address(host, port).details(json!({"node": node}));
        membership::changes::require_superuser().or_raise();
        let address = valid_address(host, port).or_raise();
        if Directory::default().identity().is_ok() {
            find_primary(node).and_then(|(_, primary)| relocate(primary.member, address)).or_raise();
        } else if !resume::set_address(node.cast_unsigned(), address).or_raise() {
            no_such(format!("node {node}")).raise();
        }
    })
}

#[pg_extern(sql = false)]
fn update_replica(member: i64, host: &str, port: i32) {
    audit::immediate("update_replica", |operation| {
        operation.address(host, port).details(json!({"member": member}));
        membership::changes::require_superuser().or_raise();
        find_replica(member).and_then(|(_, peer)| relocate(peer.member, valid_address(host, port)?)).or_raise();
    })
}

extension_sql_file!("schema.sql", name = "failover", requires = ["cluster_nodes"]);
