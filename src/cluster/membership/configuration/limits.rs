//! The five limits that must not be lower on a hot standby than on its primary, and the order that follows from them.

use super::values;
use crate::cluster::failover::fence::peers::{Peer, Role};
use crate::cluster::metadata::map::NodeId;
use crate::pg::server::config_files::ConfigFiles;
use crate::pg::server::parameter::Parameter;
use orochi_raft::drift::{Rule, SETTINGS};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Limits {
    running: Vec<i32>,
    configured: Vec<i32>,
}

fn covers(standby: &[i32], primary: &[i32]) -> bool {
    standby.iter().zip(primary).all(|(standby, primary)| standby >= primary)
}

impl Limits {
    pub fn of(files: &ConfigFiles) -> Self {
        let names = SETTINGS.iter().filter(|(_, rule)| *rule == Rule::Limit).map(|(name, _)| *name);
        let running = |name| Parameter::find(name).and_then(|it| it.number(&it.current())).unwrap_or(0);
        let (running, configured) =
            names.map(|name| (running(name), values::number_at_next_start(files, name))).unzip();
        Self { running, configured }
    }

    pub fn is_lowered_from(&self, before: &Self) -> bool {
        !covers(&self.configured, &before.configured)
    }
}

/// The limits of all servers.
pub struct ClusterLimits<'a>(pub Vec<(&'a Peer, &'a Limits)>);

impl ClusterLimits<'_> {
    /// Whether each standby of a node passes a test against its primary.
    fn all_standbys(&self, node: Option<NodeId>, test: fn(&Limits, &Limits) -> bool) -> bool {
        let with_role = |role| self.0.iter().filter(move |(peer, _)| peer.node == node && peer.role == role);
        with_role(Role::Primary).all(|(_, primary)| with_role(Role::Standby).all(|(_, standby)| test(standby, primary)))
    }

    pub fn can_restart_standbys_first(&self, node: Option<NodeId>) -> bool {
        self.all_standbys(node, |standby, primary| covers(&standby.configured, &primary.running))
    }

    /// Whether the node's servers can restart one by one without stopping replay.
    pub fn has_restart_order(&self, node: Option<NodeId>) -> bool {
        self.all_standbys(node, |standby, primary| covers(&standby.configured, &primary.configured))
            && (self.can_restart_standbys_first(node)
                || self.all_standbys(node, |standby, primary| covers(&standby.running, &primary.configured)))
    }
}
