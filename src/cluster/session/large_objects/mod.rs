//! Large objects on a cluster. Each is stored on the node that created it, under an OID that no other node has.
//!
//! - [`functions`] runs each call on the object's node, in the session's transaction. [`statements`] does so for DDL.
//! - [`catalog_queries`] serves client libraries and pg_dump.

pub(in crate::cluster) mod catalog_queries;
pub(super) mod functions;
pub mod statements;

use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::settings;
use crate::cluster::transport::{self, rpc};
use crate::pg::catalog::large_object::{self, Visibility};
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::state;
use pgrx::prelude::*;
use std::rc::Rc;

extension_sql_file!("schema.sql", name = "large_objects", requires = ["internal_schema"]);

/// The map, if large objects span the nodes.
pub fn cluster() -> Option<Rc<ClusterMap>> {
    super::cluster_for(settings::large_object_scope())
}

/// The other nodes that have an object. Their locks keep a drain from moving it until the transaction ends.
fn other_holders(map: &ClusterMap, object: Oid, visibility: Visibility) -> Result<Vec<NodeId>, OrochiError> {
    let (is_reading, is_creating) = (visibility == Visibility::Snapshot, visibility == Visibility::Uncommitted);
    let query = format!("SELECT orochi_internal.has_large_object($1, {is_reading}, {is_creating})::text");
    let ask = |node| Ok((node, transport::to(node)?.query_reading(&query, &[rpc::encode(&object.to_u32())?])?));
    let mut holders = Vec::new();
    for (node, reply) in map.others().map(|node| ask(node.id)).collect::<Result<Vec<_>, OrochiError>>()? {
        holders.extend(rpc::receive::<bool>(&reply)?.then_some(node));
    }
    Ok(holders)
}

/// The node of an object; this one if there is none. Objects from before cluster version 2 can share an OID, and then this node's is meant.
fn locate(map: &ClusterMap, object: Oid, visibility: Visibility) -> Result<NodeId, OrochiError> {
    if large_object::exists(object, visibility) {
        return Ok(map.me);
    }
    match other_holders(map, object, visibility)?[..] {
        [] => Ok(map.me),
        [node] => Ok(node),
        [one, other, ..] => Err(OrochiError::OperationFailed {
            what: format!("large object {} is ambiguous", object.to_u32()),
            sqlstate: PgSqlErrorCode::ERRCODE_DUPLICATE_OBJECT,
            detail: format!("Nodes {one} and {other} each have an object with this OID."),
            hint: Some("Connect to the node that created the object."),
        }),
    }
}

#[pg_extern(sql = false)]
fn has_large_object(object: Oid, is_reading: bool, is_creating: bool) -> bool {
    // At READ COMMITTED, the read that follows gets a newer snapshot than this statement's.
    let keeps_snapshot = state::uses_transaction_snapshot();
    let visibility = match (is_reading && keeps_snapshot, is_creating) {
        (true, _) => Visibility::Snapshot,
        (_, true) => Visibility::Uncommitted,
        _ => Visibility::Latest,
    };
    large_object::exists(object, visibility)
}
