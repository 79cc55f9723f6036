//! Logical replication on a cluster, where each node has its own [stream](crate::cluster::metadata::stream).
//!
//! - [`publications`]: keeps their [`definition`] equal on all nodes. [`truncate`]: TRUNCATE of a table in several streams.
//! - [`consumers`]: the slots of each node. [`handover`]: conversions and removals that take rows to another stream.
//! - [`subscriptions`]: refuses those that would write one node only. [`known_tables`]: finds those that need a refresh.

pub(in crate::cluster) mod consumers;
pub(in crate::cluster) mod definition;
mod handover;
pub(in crate::cluster) mod known_tables;
pub(in crate::cluster) mod publications;
pub(in crate::cluster) mod subscriptions;
mod truncate;

pub use handover::{Handover, before_node_removal};

use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::transport::node_query;
use crate::partitioning::parts::{self, Attachment, FollowUp};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::node::NodeRef;
use crate::pg::server;
use serde::de::DeserializeOwned;

/// Once, in `_PG_init`.
pub fn register() {
    crate::cluster::sys::listing::observe(known_tables::record);
    parts::register(Attachment { follow, ..Attachment::DEFAULT });
}

fn follow(statement: NodeRef, work: &mut FollowUp) {
    if server::in_recovery()
        || server::binary_upgrade()
        || !matches!(map::current(), Ok(Some(map)) if map.nodes.len() > 1)
    {
        return;
    }
    subscriptions::follow(statement, work);
    publications::follow(statement, work).or_raise();
    statement.cast().into_iter().try_for_each(truncate::before).or_raise();
}

/// The rows of a catalog query that returns JSON.
fn ask<T: DeserializeOwned>(map: &ClusterMap, node: NodeId, query: &str) -> Result<Vec<T>, OrochiError> {
    let rows = server::as_superuser(|| server::with_portable_text(|| node_query::run(map, node, query, &[])))?;
    let invalid = |error| OrochiError::Internal(format!("unexpected catalog row on node {node}: {error}"));
    rows.iter().map(|row| serde_json::from_str(row).map_err(invalid)).collect()
}
