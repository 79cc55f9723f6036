//! SQL functions about the cluster.

use super::directory::Identity;
use super::message::{Beat, Status};
use super::{changes, client, view};
use crate::audit;
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::monitor::backups;
use crate::pg::error::{OrRaise, OrochiError};
use pgrx::prelude::*;
use serde_json::json;
use std::rc::Rc;
use std::time::Duration;

const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of a status request to the local worker.
const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Hands a message of another member to the worker of this server.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.cluster_message(message bytea) RETURNS bytea
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn cluster_message(message: &[u8]) -> Vec<u8> {
    changes::require_superuser().or_raise();
    // After this time the sender opens another session, so waiting longer would use up the connection slots.
    client::exchange(message, super::link::RPC_TIMEOUT).or_raise()
}

/// Describes this server to the node that is adding it, which listens on `port`.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.cluster_candidate(port int) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn cluster_candidate(port: i32) -> String {
    serde_json::to_string(&changes::describe(port).or_raise()).map_err(strange).or_raise()
}

/// Joins the cluster at another node's invitation.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.cluster_join(invitation text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
fn cluster_join(invitation: &str) {
    let identity: Identity = serde_json::from_str(invitation).map_err(strange).or_raise();
    changes::join(identity).or_raise();
}

fn strange(error: serde_json::Error) -> OrochiError {
    OrochiError::InvalidData { what: format!("invalid Raft message: {error}") }
}

/// Makes another server a node of this server's cluster.
#[pg_extern(volatile, parallel_unsafe)]
fn add_node(host: &str, port: i32) -> i32 {
    audit::transactional("add_node", |operation| {
        operation.address(host, port);
        let node = changes::add(host, port).or_raise();
        super::resume::protocol::save_records();
        backups::warn_of_new_server(host, "There are no restore points until its node has a backup.");
        operation.details(json!({"node": node}));
        node as i32
    })
}

/// Lets a node go that holds no shards.
#[pg_extern(volatile, parallel_unsafe)]
fn remove_node(node: i32) {
    audit::immediate("remove_node", |operation| {
        operation.object(&format!("node {node}"));
        super::audit::keeping_events_of(node, || changes::remove(node).or_raise());
    })
}

#[pg_extern(sql = false)]
fn forget_cluster() {
    audit::immediate("forget_cluster", |_| {
        changes::require_superuser().and_then(|()| changes::forget()).or_raise();
    })
}

/// Transfers Raft leadership if this node has it, and returns the new leader.
#[pg_extern(volatile, parallel_unsafe)]
fn raft_step_down() -> Option<i32> {
    audit::immediate("raft_step_down", |_| {
        changes::require_superuser().or_raise();
        if map().nodes.len() == 1 {
            OrochiError::OperationFailed {
                what: "cannot transfer Raft leadership to another node".into(),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
                detail: "This is a standalone server.".into(),
                hint: None,
            }
            .raise();
        }
        let status = client::step_down(STEP_DOWN_TIMEOUT).or_raise();
        status.others.iter().find(|other| Some(other.member) == status.beat.leader).map(|other| other.node as i32)
    })
}

fn map() -> Rc<ClusterMap> {
    map::of_server().or_raise().unwrap_or_else(|| Rc::new(map::alone([])))
}

/// Lists the nodes. A server alone is the only one.
#[pg_extern(sql = r#"
CREATE FUNCTION orochi_internal.nodes(OUT node int, OUT host text, OUT port int, OUT is_here boolean, OUT shards bigint) RETURNS SETOF record
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
"#)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn nodes() -> TableIterator<
    'static,
    (name!(node, i32), name!(host, String), name!(port, i32), name!(is_here, bool), name!(shards, i64)),
> {
    let map = map();
    let shards = |node| map.groups.values().flatten().filter(|place| **place == node).count() as i64;
    let rows = map
        .nodes
        .iter()
        .map(|node| (node.id as i32, node.host.clone(), i32::from(node.port), node.id == map.me, shards(node.id)));
    TableIterator::new(rows.collect::<Vec<_>>())
}

/// How every node is, as far as this one knows.
#[pg_extern(volatile, parallel_restricted)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn cluster_health() -> TableIterator<
    'static,
    (
        name!(node, i32),
        name!(role, Option<&'static str>),
        name!(leader, Option<i32>),
        name!(term, Option<i64>),
        name!(quorum, bool),
        name!(reachable, bool),
        name!(lag, Option<i64>),
        name!(detail, String),
    ),
> {
    let rows = match view::status(RPC_TIMEOUT).or_raise() {
        None => vec![view::alone()],
        Some(status) => view::rows(&status),
    };
    TableIterator::new(rows.into_iter().map(|row| {
        let view::Row { node, role, leader, term, quorum, reachable, lag, detail } = row;
        let (leader, term) = (leader.map(|node| node as i32), term.map(|term| term as i64));
        (node as i32, role, leader, term, quorum, reachable, lag.map(|lag| lag as i64), detail)
    }))
}

/// The consensus as this server's member sees it.
#[pg_extern(volatile, parallel_restricted)]
#[allow(clippy::type_complexity, reason = "pgrx reads the columns from the type")]
fn raft_node_status() -> TableIterator<
    'static,
    (
        name!(node, Option<i32>),
        name!(member, i64),
        name!(role, &'static str),
        name!(term, i64),
        name!(leader, Option<i64>),
        name!(last_entry, i64),
        name!(applied, i64),
        name!(snapshot, Option<i64>),
        name!(voters, Vec<i64>),
        name!(map_version, i64),
    ),
> {
    let row = match view::status(RPC_TIMEOUT).or_raise() {
        None => (Some(1), 1, "leader", 0, Some(1), 0, 0, None, vec![1], 0),
        Some(Status { member, node, beat, snapshot, voters, .. }) => {
            let Beat { role, term, leader, last_entry, applied, version, .. } = beat;
            let voters = voters.into_iter().map(|voter| voter as i64).collect();
            let (node, leader) = (node.map(|node| node as i32), leader.map(|leader| leader as i64));
            let numbers = (last_entry as i64, applied as i64, snapshot.map(|entry| entry as i64));
            (
                node,
                member as i64,
                role.name(),
                term as i64,
                leader,
                numbers.0,
                numbers.1,
                numbers.2,
                voters,
                version as i64,
            )
        }
    };
    TableIterator::once(row)
}

extension_sql!(
    r#"
REVOKE EXECUTE ON FUNCTION orochi_internal.cluster_message(bytea), orochi_internal.cluster_candidate(int), orochi_internal.cluster_join(text) FROM PUBLIC;
REVOKE EXECUTE ON FUNCTION @extschema@.add_node(text, int), @extschema@.remove_node(int), @extschema@.raft_step_down() FROM PUBLIC;
CREATE VIEW @extschema@.nodes AS SELECT node, host, port, is_here, shards FROM orochi_internal.nodes();
GRANT SELECT ON @extschema@.nodes TO PUBLIC;
COMMENT ON VIEW @extschema@.nodes IS 'nodes of the cluster and their shard counts; a standalone server lists only itself';
COMMENT ON FUNCTION @extschema@.add_node(text, int) IS 'adds a server to the cluster as a node; the first call creates the cluster';
COMMENT ON FUNCTION @extschema@.remove_node(int) IS 'removes a node that holds no shards from the cluster';
CREATE FUNCTION @extschema@.forget_cluster() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'forget_cluster_wrapper';
REVOKE EXECUTE ON FUNCTION @extschema@.forget_cluster() FROM PUBLIC;
COMMENT ON FUNCTION @extschema@.forget_cluster() IS 'makes a removed node a standalone server';
COMMENT ON FUNCTION @extschema@.cluster_health() IS 'Raft leader, quorum and reachability of each node';
COMMENT ON FUNCTION @extschema@.raft_node_status() IS 'Raft state of this node';
COMMENT ON FUNCTION @extschema@.raft_step_down() IS 'transfers Raft leadership to another node if this node is the leader';
"#,
    name = "cluster_nodes",
    requires = [
        cluster_message,
        cluster_candidate,
        cluster_join,
        nodes,
        add_node,
        remove_node,
        cluster_health,
        raft_node_status,
        raft_step_down
    ]
);
