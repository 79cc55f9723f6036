//! Standbys, failover and switchover.
//!
//! The [`controller`] decides in the Raft thread, and the [`executor`] acts on PostgreSQL in the worker's main thread. They meet in the [`Exchange`].
//! [`commands`] and [`status`] are the SQL interface.

mod commands;
pub mod controller;
pub mod executor;
pub mod status;

use super::state::MemberId;
use super::types::Address;
use crate::cluster::map::NodeId;
use controller::{Observation, Orders};

#[derive(Clone, Debug, Default)]
pub struct Instructions {
    pub orders: Orders,
    /// The address of the node's primary.
    pub primary: Address,
    /// The node's standbys.
    pub standbys: Vec<MemberId>,
    /// Members for which this server must keep no replication slot.
    pub obsolete_slots: Vec<MemberId>,
    /// For the audit event of a promotion.
    pub node: NodeId,
    pub epoch: u64,
    pub has_failed_over: bool,
}

#[derive(Default)]
pub struct Exchange {
    pub observation: Observation,
    /// `None` until the first decision.
    pub instructions: Option<Instructions>,
}

/// A standby's replication slot and `application_name`.
pub fn slot_name(member: MemberId) -> String {
    format!("orochi_{member}")
}
