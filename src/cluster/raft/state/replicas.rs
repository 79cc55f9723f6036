//! Which servers hold each node's data.

use super::{MemberId, Outcome, State};
use crate::cluster::map::NodeId;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replicas {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {}

impl State {
    pub(super) fn change_replicas(&mut self, change: &Change) -> Outcome {
        match *change {}
    }

    pub(super) fn forget_replicas(&mut self, _: NodeId) {}

    pub(super) fn has_member(&self, member: MemberId) -> bool {
        self.nodes.iter().any(|node| node.member == member)
    }

    pub(super) fn node_served_by(&self, member: MemberId) -> Option<NodeId> {
        Some(self.active().find(|node| node.member == member)?.node.id)
    }
}
