//! Moves the large objects of a node that is drained or removed.

use super::{connect_to_node, refuse};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::session::large_objects;
use crate::pg::error::OrochiError;
use pgrx::PgSqlErrorCode;
use std::time::{Duration, Instant};

/// For one batch, which has at least one object of any size.
const BATCH_TIMEOUT: Duration = Duration::from_secs(3600);

/// Each batch is a transaction of its own. Does nothing if the node is unreachable.
pub fn evacuate(node: NodeId) -> Result<(), OrochiError> {
    let Some(map) = large_objects::cluster() else { return Ok(()) };
    let heir =
        map.nodes.iter().map(|it| it.id).filter(|it| *it != node).min_by_key(|it| map.moves.drained.contains(it));
    let Some((heir, session)) = heir.zip(map.node(node).and_then(|node| connect_to_node(node).ok())) else {
        return Ok(());
    };
    loop {
        let call = c"SELECT 1 WHERE orochi_internal.move_large_objects($1::int)";
        let moved = session.query(call, &[&heir.to_string()], Instant::now() + BATCH_TIMEOUT).map_err(|failure| {
            refuse(
                format!("could not move the large objects of node {node} to node {heir}"),
                PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                failure.message,
                Some("Repair the cause and retry. To treat them as local objects, set orochi.large_object_scope to node."),
            )
        })?;
        if moved.is_empty() {
            return Ok(());
        }
    }
}
