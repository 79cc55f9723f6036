//! Failover decisions. The [`controller`] runs in the Raft thread, and reaches PostgreSQL through the [`Exchange`].

pub mod archive;
pub mod controller;
pub mod replay;
pub mod vitals;
pub mod wal;

use super::state::MemberId;
use super::types::Address;
use crate::drift::Fingerprint;
use crate::map::NodeId;
use controller::{Observation, Orders};
use vitals::Vitals;

pub const SILENCE_LIMIT: std::time::Duration = std::time::Duration::from_secs(3);

#[derive(Clone, Debug, Default)]
pub struct Instructions {
    pub orders: Orders,
    /// The address of the node's primary.
    pub primary: Address,
    /// The node's standbys.
    pub standbys: Vec<MemberId>,
    /// Those of them that answer heartbeats.
    pub reachable: Vec<MemberId>,
    /// The last report of the primary that this server follows, or that has resigned in its favor.
    pub upstream: Option<Vitals>,
    pub is_paused: bool,
    /// This primary is fenced and cut off from most voters, so its clients should go elsewhere.
    pub is_isolated: bool,
    /// Most voters have been silent for [`SILENCE_LIMIT`], so this server may not hear of their decisions.
    pub lacks_majority: bool,
    /// Another node's primary, to which only this primary's standby has a link.
    pub severed_from: Option<Address>,
    /// Members for which this server must keep no replication slot.
    pub obsolete_slots: Vec<MemberId>,
    /// The epoch whose commits this server must replay, as the in-sync standby or the next primary.
    pub replay_epoch: Option<u64>,
    /// For the audit event of a promotion.
    pub node: NodeId,
    pub epoch: u64,
    pub has_failed_over: bool,
}

#[derive(Default)]
pub struct Exchange {
    pub observation: Observation,
    pub configuration: Fingerprint,
    /// `None` until the first decision.
    pub instructions: Option<Instructions>,
}
