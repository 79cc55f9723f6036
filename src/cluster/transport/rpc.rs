//! Requests between nodes. A request and its answer travel as JSON, through one SQL function for each type of request.
//!
//! They use the session's links, and so need a cluster map and a primary at the far end. Settings, `resume_node()` and `health()`
//! must also reach standbys, witnesses and servers outside the cluster, and open their own connections.

use super::{Reply, acquire};
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::pg::error::OrochiError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::CString;

/// How a request relates to the sender's transaction.
#[derive(Clone, Copy)]
pub enum Mode {
    /// The node joins the transaction, and takes part in its commit.
    Writing,
    /// The node joins the transaction, and holds its locks until that ends.
    Reading,
    /// It commits by itself, unless the node has already joined the transaction.
    Autocommit,
}

pub trait Rpc: Serialize + DeserializeOwned {
    /// The query that passes `$1` to the SQL function, which begins with [`Self::accept`].
    const CALL: &str;

    fn mode(&self) -> Mode;

    /// The first cluster version in which all nodes know the request. Callers choose another way before it.
    fn since(&self) -> Version;

    /// Fails unless the sender may make the request, which is `None` if it is malformed.
    fn check_privilege(request: Option<&Self>) -> Result<(), OrochiError>;

    fn execute(&self) -> Result<serde_json::Value, OrochiError>;

    /// Decodes a request that this node has received, and checks the sender's privilege.
    fn accept(json: &str) -> Result<Self, OrochiError> {
        let request = decode(json);
        Self::check_privilege(request.as_ref().ok())?;
        request
    }

    /// Executes it on any node, this one included, and returns the answer.
    fn ask<T: DeserializeOwned>(&self, node: NodeId) -> Result<T, OrochiError> {
        finish(self, send(self, node)?)
    }

    /// The same for a request that has no answer.
    fn run(&self, node: NodeId) -> Result<(), OrochiError> {
        self.ask(node)
    }

    /// Runs it on all nodes at once.
    fn broadcast(&self, nodes: &[NodeId]) -> Result<(), OrochiError> {
        in_parallel::<_, ()>(nodes.iter().map(|node| (node, self))).map(drop)
    }
}

/// Runs one request on each of some nodes. The answers are in any order.
pub fn in_parallel<'a, R: Rpc + 'a, T: DeserializeOwned>(
    requests: impl IntoIterator<Item = (&'a NodeId, &'a R)>,
) -> Result<Vec<(NodeId, T)>, OrochiError> {
    let mut sent = Vec::new();
    for (node, request) in requests {
        sent.push((*node, request, send(request, *node)?));
    }
    // This node does its own work while the others do theirs.
    sent.sort_by_key(|(.., reply)| reply.is_some());
    sent.into_iter().map(|(node, request, reply)| Ok((node, finish(request, reply)?))).collect()
}

/// `None` for this node.
fn send<R: Rpc>(request: &R, node: NodeId) -> Result<Option<Reply>, OrochiError> {
    if map::current()?.is_none_or(|map| map.me == node) {
        return Ok(None);
    }
    if map::cluster_version() < request.since() {
        return Err(OrochiError::Internal(format!(
            "a request to node {node} needs cluster version {}",
            request.since().0
        )));
    }
    let argument = [encode(request)?];
    let reply = match request.mode() {
        Mode::Writing => acquire::to(node)?.query(R::CALL, &argument)?,
        Mode::Reading => acquire::to(node)?.query_reading(R::CALL, &argument)?,
        Mode::Autocommit => acquire::to_autocommit(node)?.query_reading(R::CALL, &argument)?,
    };
    Ok(Some(reply))
}

fn finish<T: DeserializeOwned>(request: &impl Rpc, reply: Option<Reply>) -> Result<T, OrochiError> {
    match reply {
        Some(reply) => receive(&reply),
        None => serde_json::from_value(request.execute()?).map_err(invalid),
    }
}

/// A value as the parameter of a query.
pub fn encode(value: &impl Serialize) -> Result<Option<CString>, OrochiError> {
    let json = serde_json::to_vec(value).map_err(invalid)?;
    // JSON escapes null bytes.
    Ok(CString::new(json).ok())
}

pub fn decode<T: DeserializeOwned>(json: &str) -> Result<T, OrochiError> {
    serde_json::from_str(json).map_err(invalid)
}

/// The result of a query that returns one JSON value.
pub fn receive<T: DeserializeOwned>(reply: &Reply) -> Result<T, OrochiError> {
    let mut json = Vec::new();
    while let Some(answer) = reply.next()? {
        if answer.rows() > 0 {
            json.extend(answer.value(0, 0).unwrap_or_default().to_bytes());
        }
    }
    serde_json::from_slice(&json).map_err(invalid)
}

pub fn invalid(error: serde_json::Error) -> OrochiError {
    OrochiError::InvalidOption {
        what: format!("invalid message from another node: {error}"),
        hint: "Install the same version of Orochi on all nodes.".into(),
    }
}
