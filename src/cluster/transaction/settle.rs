//! `orochi.settle_transactions`: decides the transactions of a coordinator that is lost for good.
//!
//! The decisions are written to the nodes that hold the prepared parts, in one distributed transaction. Recovery finds them there.

use super::{decision, name};
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::transport::{self, failover, node_query};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::server;
use pgrx::prelude::*;
use std::collections::BTreeMap;

const PREPARED: &str = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database() AND starts_with(gid, $1)";
const DECIDE: &str = "INSERT INTO orochi_internal.distributed_transaction (name, is_committed, participants)
    VALUES ($1, $2::boolean, ARRAY[$3::int]) RETURNING name";

fn is_reachable(map: &ClusterMap, node: NodeId) -> Result<bool, OrochiError> {
    if node == map.me {
        return Ok(true);
    }
    match failover::without_waiting(|| transport::to_autocommit(node)) {
        Err(error) if failover::is_unavailable(&error) => Ok(false),
        outcome => outcome.map(|_| true),
    }
}

fn prepared_on(map: &ClusterMap, node: NodeId, coordinator: NodeId) -> Result<Vec<String>, OrochiError> {
    let mut names = node_query::run(map, node, PREPARED, &[&format!("{}{coordinator}_", name::PREFIX)])?;
    names.retain(|name| name::coordinator(name).is_some());
    Ok(names)
}

/// Fails while a reachable node waits for a decision of a node that is about to be removed.
pub fn require_settled(coordinator: NodeId) -> Result<(), OrochiError> {
    let Some(map) = map::current()? else { return Ok(()) };
    for node in map.nodes.iter().map(|node| node.id).filter(|node| *node != coordinator) {
        if is_reachable(&map, node)?
            && let Some(name) = prepared_on(&map, node, coordinator)?.first()
        {
            return Err(OrochiError::OperationFailed {
                what: format!("could not remove node {coordinator}"),
                sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
                detail: format!(
                    "Node {node} has prepared transaction \"{name}\", whose outcome only node {coordinator} knows."
                ),
                hint: Some(
                    "Let the node finish its transactions. If it is permanently lost, call orochi.settle_transactions().",
                ),
            });
        }
    }
    Ok(())
}

type Row = (String, Vec<i32>, &'static str);

#[pg_extern(sql = r#"
CREATE FUNCTION orochi.settle_transactions(node int, gid text DEFAULT NULL, outcome text DEFAULT NULL)
    RETURNS TABLE (transaction text, prepared_on int[], decision text)
    LANGUAGE c AS 'MODULE_PATHNAME', '@FUNCTION_NAME@';
REVOKE EXECUTE ON FUNCTION orochi.settle_transactions(int, text, text) FROM PUBLIC;
COMMENT ON FUNCTION orochi.settle_transactions(int, text, text) IS 'resolves the in-doubt transactions of a permanently lost node';
"#)]
fn settle_transactions(
    node: NotNull<i32>,
    gid: Option<&str>,
    outcome: Option<&str>,
) -> TableIterator<'static, (name!(transaction, String), name!(prepared_on, Vec<i32>), name!(decision, &'static str))> {
    server::forbid_if_read_only(c"settle_transactions()");
    TableIterator::new(server::as_superuser(|| settle(node.0.cast_unsigned(), gid, outcome)).or_raise())
}

fn settle(lost: NodeId, gid: Option<&str>, outcome: Option<&str>) -> Result<Vec<Row>, OrochiError> {
    if let Some(other) = outcome.filter(|outcome| !["commit", "rollback"].contains(outcome)) {
        return Err(OrochiError::InvalidOption {
            what: format!("invalid outcome \"{other}\""),
            hint: "Use 'commit' or 'rollback'.".into(),
        });
    }
    let map = map::current()?
        .ok_or_else(|| OrochiError::WrongObject { what: "this server is not part of a cluster".into() })?;
    if map.node(lost).is_some() && is_reachable(&map, lost)? {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot settle the transactions of node {lost}"),
            sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
            detail: "The node is reachable, so recovery learns their outcome from it.".into(),
            hint: Some("orochi.workers() shows the errors of recovery."),
        });
    }
    let mut holders: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    for node in map.nodes.iter().map(|node| node.id).filter(|node| *node != lost) {
        if !is_reachable(&map, node)? {
            warning!("node {node} is unreachable, so its prepared transactions are not settled");
            continue;
        }
        for name in prepared_on(&map, node, lost)?.into_iter().filter(|name| gid.is_none_or(|gid| gid == name)) {
            holders.entry(name).or_default().push(node);
        }
    }
    if let Some(gid) = gid.filter(|_| holders.is_empty()) {
        return Err(OrochiError::NoSuchObject {
            what: format!("transaction \"{gid}\" of node {lost} is not prepared on any node"),
            hint: "pg_prepared_xacts lists the prepared transactions of a node.",
        });
    }
    let row = |(name, nodes): (String, Vec<NodeId>)| {
        let decision = decide(&map, &name, &nodes, outcome.map(|outcome| outcome == "commit"))?;
        let decision = decision.map_or("unknown", |commits| if commits { "commit" } else { "rollback" });
        Ok((name, nodes.into_iter().map(NodeId::cast_signed).collect(), decision))
    };
    holders.into_iter().map(row).collect()
}

/// If every participant still has the transaction prepared, committing is atomic and keeps what may have been acknowledged. Otherwise only the data can tell.
fn decide(
    map: &ClusterMap,
    name: &str,
    nodes: &[NodeId],
    requested: Option<bool>,
) -> Result<Option<bool>, OrochiError> {
    let (mut earlier, mut undecided) = (None, Vec::new());
    for node in nodes {
        match decision::read(map, *node, name)? {
            Some(commits) => earlier = Some(commits),
            None => undecided.push(*node),
        }
    }
    let decision = earlier.or(requested).or((name::participants(name) == Some(nodes.len())).then_some(true));
    if let Some(commits) = decision {
        for node in undecided {
            node_query::run(map, node, DECIDE, &[name, &commits.to_string(), &node.to_string()])?;
        }
    }
    Ok(decision)
}
