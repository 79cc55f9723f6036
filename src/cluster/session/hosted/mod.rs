//! Jobs and pipelines on a cluster. Each is stored and runs on one node, its *host*, and is managed through any node.
//!
//! - [`directory`]: allocates IDs and finds their hosts.
//! - [`rows`]: reads the views of other nodes.
//! - [`forward`]: calls a function on the host.
//! - [`transfer`]: moves catalog rows to another host.

pub mod directory;
pub mod forward;
pub mod rows;
pub mod transfer;

use crate::cluster::metadata::map::{self, ClusterMap, NodeId, Version};
use crate::cluster::metadata::settings::{self, Scope};
use crate::cluster::participant;
use crate::pg::server;
use pgrx::prelude::*;
use std::rc::Rc;

/// The map, if there are other nodes and they support this module.
pub fn cluster() -> Option<Rc<ClusterMap>> {
    map::current().ok().flatten().filter(|map| map.nodes.len() > 1 && map.cluster_version >= Version::V2)
}

/// The same, unless this is a standby, or another node has addressed the statement to this one.
pub fn coordinated() -> Option<Rc<ClusterMap>> {
    cluster().filter(|_| !server::in_recovery() && (!participant::is_active() || participant::is_for_client()))
}

/// The map, if the current statement covers the jobs and pipelines of other nodes.
pub fn in_scope() -> Option<Rc<ClusterMap>> {
    coordinated().filter(|_| settings::job_scope() == Scope::Cluster)
}

/// Runs `body`, which sees only this node's jobs and pipelines.
pub fn locally<R>(body: impl FnOnce() -> R) -> R {
    server::with_setting(c"orochi.job_scope", Some(c"node"), body)
}

/// A standalone server is node 1.
pub fn this_node() -> NodeId {
    map::current().ok().flatten().map_or(1, |map| map.me)
}

#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.host_node() RETURNS int
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn host_node() -> i32 {
    this_node() as i32
}
