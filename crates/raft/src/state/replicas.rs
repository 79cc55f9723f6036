//! Which servers hold each node's data, and the commands of failover and restore.
//!
//! Removing a standby from the in-sync set and promoting it both name the node's [`Stamp`] and advance it, so at most one of them succeeds.

use super::{MAX_NODES, MemberId, NodeState, Outcome, Refusal, State};
use crate::map::{Node, NodeId};
use crate::peers::{Peer, Peers, Role};
use crate::types::Address;
use crate::version::Version;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The limit for standbys and witnesses together.
pub const MAX_REPLICAS: usize = 2 * MAX_NODES;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicas {
    members: Vec<Replica>,
    sync: BTreeMap<NodeId, SyncState>,
    /// Former members whose data belongs to a node that still exists. They must not continue as servers of their own.
    pub retired: BTreeSet<MemberId>,
    /// Recorded only in clusters with replicas.
    pub machines: BTreeMap<MemberId, String>,
    /// When each member's address was last changed.
    pub relocated_at: BTreeMap<MemberId, u64>,
    /// Only a switchover promotes a standby.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_paused: bool,
}

impl Replicas {
    pub(crate) fn exist(&self) -> bool {
        !self.members.is_empty()
    }
}

/// A standby or, without a node, a witness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Replica {
    member: MemberId,
    node: Option<NodeId>,
    address: Address,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct SyncState {
    sequence: u64,
    in_sync: Option<MemberId>,
    has_failed_over: bool,
}

/// A version of a node's replica set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub node: NodeId,
    pub epoch: u64,
    pub sequence: u64,
}

/// The servers of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSet {
    pub stamp: Stamp,
    pub primary: MemberId,
    pub standbys: Vec<MemberId>,
    /// The only standby that may be promoted.
    pub in_sync: Option<MemberId>,
    /// As [`Replicas::is_paused`].
    pub is_paused: bool,
}

/// A new address. Of two for one member, the later wins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relocation {
    pub member: MemberId,
    pub address: Address,
    /// Milliseconds since 1970.
    pub at: u64,
}

/// A cluster that is founded from existing nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restored {
    pub database: String,
    pub version: u64,
    pub last_node: NodeId,
    pub nodes: Vec<(MemberId, Node)>,
    pub groups: BTreeMap<String, Vec<NodeId>>,
    pub retired: BTreeSet<MemberId>,
    #[serde(default, skip_serializing_if = "Version::is_first")]
    pub cluster_version: Version,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Registers a standby or a witness, in place of an earlier one at that address.
    Add {
        node: Option<NodeId>,
        address: Address,
    },
    Remove {
        member: MemberId,
    },
    /// Proposed only by the primary.
    SetInSync {
        stamp: Stamp,
        standby: Option<MemberId>,
    },
    /// The in-sync standby and the primary exchange their roles.
    Promote {
        stamp: Stamp,
        is_planned: bool,
    },
    /// A superuser declares a copy to be the node: one of its standbys, or else a new member. All other copies are retired.
    Replace {
        node: NodeId,
        epoch: u64,
        standby: Option<MemberId>,
        address: Address,
    },
    Relocate(Relocation),
    SetMachine {
        member: MemberId,
        machine: String,
    },
    /// The first command of a restored cluster.
    Restore(Restored),
    SetPaused(bool),
}

type Checked<T> = Result<T, Refusal>;

fn conflict<T>(detail: impl Into<String>) -> Checked<T> {
    Err(Refusal::Conflict { detail: detail.into() })
}

impl NodeState {
    pub fn address(&self) -> Address {
        Address { host: self.node.host.clone(), port: self.node.port }
    }

    fn set_address(&mut self, address: &Address) {
        (self.node.host, self.node.port) = (address.host.clone(), address.port);
    }
}

impl State {
    pub(super) fn change_replicas(&mut self, change: &Change) -> Outcome {
        let outcome = match change {
            Change::Restore(restored) => self.restore(restored),
            _ if self.last_node == 0 => Err(Refusal::NotFounded),
            Change::Add { node, address } => self.add_replica(*node, address),
            Change::Remove { member } => self.remove_replica(*member),
            Change::SetInSync { stamp, standby } => self.set_in_sync(*stamp, *standby),
            Change::SetPaused(is_paused) => {
                self.replicas.is_paused = *is_paused;
                Ok(Outcome::Done)
            }
            Change::Promote { is_planned: false, .. } if self.replicas.is_paused => conflict("Failover is paused."),
            Change::Promote { stamp, is_planned } => self.promote(*stamp, *is_planned),
            Change::Replace { node, epoch, standby, address } => self.replace(*node, *epoch, *standby, address),
            Change::Relocate(relocation) => self.relocate(relocation),
            Change::SetMachine { member, machine } => {
                self.replicas.machines.insert(*member, machine.clone());
                Ok(Outcome::Done)
            }
        };
        if outcome.is_ok() {
            // No shard changes its node, so running statements stay valid.
            self.version += 1;
            self.additions += 1;
        }
        outcome.unwrap_or_else(Outcome::Refused)
    }

    fn restore(&mut self, restored: &Restored) -> Checked<Outcome> {
        if self.last_node != 0 {
            return conflict("The cluster is already initialized.");
        }
        let Restored { database, version, last_node, nodes, groups, retired, cluster_version } = restored.clone();
        self.last_member = nodes.iter().map(|(member, _)| *member).max().unwrap_or(0);
        self.nodes = nodes.into_iter().map(|(member, node)| NodeState { node, member, active: true }).collect();
        (self.database, self.version, self.last_node, self.groups) = (database, version, last_node, groups);
        (self.replicas.retired, self.cluster_version) = (retired, cluster_version);
        self.note_change();
        Ok(Outcome::Done)
    }

    fn add_replica(&mut self, node: Option<NodeId>, address: &Address) -> Checked<Outcome> {
        node.map(|node| self.node_mut(node)).transpose()?;
        if let Some(primary) = self.nodes.iter().find(|known| known.address() == *address) {
            return Err(Refusal::AlreadyMember { node: primary.node.id });
        }
        match self.replicas.members.iter().find(|known| known.address == *address) {
            Some(known)
                if known.node != node || self.replicas.sync.values().any(|sync| sync.in_sync == Some(known.member)) =>
            {
                return conflict(format!(
                    "Member {} is at {address}. Remove it with orochi.remove_replica() first.",
                    known.member
                ));
            }
            Some(known) => drop(self.remove_replica(known.member)?),
            None if self.replicas.members.len() >= MAX_REPLICAS => {
                let what = format!("a cluster can have up to {MAX_REPLICAS} standbys and witnesses");
                return Err(Refusal::TooMany { what });
            }
            None => {}
        }
        self.last_member += 1;
        self.replicas.members.push(Replica { member: self.last_member, node, address: address.clone() });
        Ok(Outcome::Joining { node: node.unwrap_or(0), member: self.last_member })
    }

    fn remove_replica(&mut self, member: MemberId) -> Checked<Outcome> {
        let Some(index) = self.replicas.members.iter().position(|known| known.member == member) else {
            return conflict(format!("Member {member} is not a standby or a witness."));
        };
        if let Some(node) = self.replicas.members.remove(index).node {
            self.replicas.retired.insert(member);
            self.advance(node, |sync| sync.in_sync = sync.in_sync.filter(|standby| *standby != member));
        }
        self.replicas.machines.remove(&member);
        Ok(Outcome::Done)
    }

    fn set_in_sync(&mut self, stamp: Stamp, standby: Option<MemberId>) -> Checked<Outcome> {
        let set = self.unchanged_since(stamp)?;
        if standby.is_some_and(|standby| !set.standbys.contains(&standby)) {
            return conflict("The server is not a standby of the node.");
        }
        self.advance(stamp.node, |sync| sync.in_sync = standby);
        Ok(Outcome::Done)
    }

    fn promote(&mut self, stamp: Stamp, is_planned: bool) -> Checked<Outcome> {
        let in_sync = self.unchanged_since(stamp)?.in_sync;
        let standby = self.replicas.members.iter_mut().find(|replica| Some(replica.member) == in_sync);
        let Some((standby, primary)) = standby.zip(self.nodes.iter_mut().find(|known| known.node.id == stamp.node))
        else {
            return conflict("The node has no standby that is in sync.");
        };
        std::mem::swap(&mut primary.member, &mut standby.member);
        let address = std::mem::replace(&mut standby.address, primary.address());
        primary.set_address(&address);
        primary.node.epoch += 1;
        self.advance(stamp.node, |sync| (sync.in_sync, sync.has_failed_over) = (None, !is_planned));
        Ok(Outcome::Done)
    }

    fn replace(&mut self, node: NodeId, epoch: u64, standby: Option<MemberId>, address: &Address) -> Checked<Outcome> {
        let set = self.replica_set(node).ok_or(Refusal::NoSuchNode { node })?;
        if set.stamp.epoch != epoch || standby.is_some_and(|standby| !set.standbys.contains(&standby)) {
            return conflict(format!("Another server has become node {node} meanwhile."));
        }
        self.last_member += u64::from(standby.is_none());
        let member = standby.unwrap_or(self.last_member);
        self.replicas.members.retain(|replica| replica.member != member);
        self.forget_replicas(node);
        self.replicas.retired.insert(set.primary);
        let primary = self.node_mut(node)?;
        primary.set_address(address);
        (primary.member, primary.node.epoch) = (member, epoch + 1);
        Ok(Outcome::Joining { node, member })
    }

    fn relocate(&mut self, relocation: &Relocation) -> Checked<Outcome> {
        if !self.awaits(relocation) {
            return conflict("The member has been removed, or has a newer address.");
        }
        let Relocation { member, address, at } = relocation;
        self.replicas.relocated_at.insert(*member, *at);
        self.nodes.iter_mut().filter(|node| node.member == *member).for_each(|node| node.set_address(address));
        let replicas = self.replicas.members.iter_mut().filter(|replica| replica.member == *member);
        replicas.for_each(|replica| replica.address = address.clone());
        Ok(Outcome::Done)
    }

    /// Whether a relocation is still to be applied.
    pub fn awaits(&self, relocation: &Relocation) -> bool {
        self.has_member(relocation.member) && self.replicas.relocated_at.get(&relocation.member) < Some(&relocation.at)
    }

    fn node_mut(&mut self, node: NodeId) -> Checked<&mut NodeState> {
        self.nodes.iter_mut().find(|known| known.active && known.node.id == node).ok_or(Refusal::NoSuchNode { node })
    }

    fn sync(&self, node: NodeId) -> SyncState {
        self.replicas.sync.get(&node).copied().unwrap_or_default()
    }

    fn advance(&mut self, node: NodeId, change: impl FnOnce(&mut SyncState)) {
        let sync = self.replicas.sync.entry(node).or_default();
        change(sync);
        sync.sequence += 1;
    }

    fn unchanged_since(&self, stamp: Stamp) -> Checked<ReplicaSet> {
        let set = self.replica_set(stamp.node).filter(|set| set.stamp == stamp);
        set.map_or_else(|| conflict("The node's replica set has changed."), Ok)
    }

    /// Retires all standbys of a node.
    pub(super) fn forget_replicas(&mut self, node: NodeId) {
        let standbys = self.replicas.members.extract_if(.., |replica| replica.node == Some(node));
        self.replicas.retired.extend(standbys.map(|standby| standby.member));
        self.replicas.sync.remove(&node);
    }

    pub(super) fn has_member(&self, member: MemberId) -> bool {
        self.address_of(member).is_some()
    }

    pub fn address_of(&self, member: MemberId) -> Option<Address> {
        let replica = || Some(self.replicas.members.iter().find(|replica| replica.member == member)?.address.clone());
        self.nodes.iter().find(|node| node.member == member).map(NodeState::address).or_else(replica)
    }

    /// The node of which a member is the primary or a standby.
    pub fn node_served_by(&self, member: MemberId) -> Option<NodeId> {
        let as_standby = || self.replicas.members.iter().find(|replica| replica.member == member)?.node;
        self.active().find(|node| node.member == member).map(|node| node.node.id).or_else(as_standby)
    }

    pub fn replica_set(&self, node: NodeId) -> Option<ReplicaSet> {
        let (primary, sync) = (self.active().find(|known| known.node.id == node)?, self.sync(node));
        let standbys = self.replicas.members.iter().filter(|replica| replica.node == Some(node));
        Some(ReplicaSet {
            stamp: Stamp { node, epoch: primary.node.epoch, sequence: sync.sequence },
            primary: primary.member,
            standbys: standbys.map(|standby| standby.member).collect(),
            in_sync: sync.in_sync,
            is_paused: self.replicas.is_paused,
        })
    }

    /// Whether the node's last promotion was unplanned.
    pub fn has_failed_over(&self, node: NodeId) -> bool {
        self.sync(node).has_failed_over
    }

    /// Whether a failover has left a node on a machine with at least two more primaries than its standby's.
    pub fn should_fail_back(&self, set: &ReplicaSet) -> bool {
        let machines = &self.replicas.machines;
        let load = |member| self.active().filter(|node| machines.get(&node.member) == machines.get(&member)).count();
        self.has_failed_over(set.stamp.node)
            && !set.is_paused
            && set.in_sync.is_some_and(|standby| load(set.primary) >= load(standby) + 2)
    }

    /// All members, including nodes that are joining, as one of them sees them.
    pub fn peers(&self, viewer: MemberId) -> Peers {
        let peer = |member, node: Option<NodeId>, role, Address { host, port }| {
            let epoch = self.nodes.iter().find(|known| Some(known.node.id) == node).map_or(0, |known| known.node.epoch);
            let in_sync = node.is_some_and(|node| self.sync(node).in_sync == Some(member));
            Peer { member, node, role, host, port, epoch, in_sync }
        };
        let primaries =
            self.nodes.iter().map(|node| peer(node.member, Some(node.node.id), Role::Primary, node.address()));
        let replicas = self.replicas.members.iter().map(|Replica { member, node, address }| {
            peer(*member, *node, if node.is_some() { Role::Standby } else { Role::Witness }, address.clone())
        });
        Peers {
            version: self.version,
            node: self.node_served_by(viewer),
            cluster_version: self.cluster_version,
            last_node: self.last_node,
            last_member: self.last_member,
            members: primaries.chain(replicas).collect(),
        }
    }
}
