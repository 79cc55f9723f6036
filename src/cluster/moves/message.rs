//! Sends requests to nodes as JSON, and executes those for this node directly.

use crate::cluster::metadata::map::{self, NodeId};
use crate::cluster::transport::{self, Reply};
use crate::pg::error::OrochiError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::CString;

pub fn invalid(error: serde_json::Error) -> OrochiError {
    OrochiError::InvalidOption {
        what: format!("invalid shard move message: {error}"),
        hint: "Install the same version of Orochi on all nodes.".into(),
    }
}

pub trait Message: Serialize + Sized {
    /// The query that executes `$1`.
    const CALL: &str;

    fn execute(&self) -> Result<serde_json::Value, OrochiError>;

    /// A session that waits for a move must have no transaction on other nodes.
    fn is_autocommit(&self) -> bool;

    fn run(&self, node: NodeId) -> Result<(), OrochiError> {
        self.ask(node)
    }

    fn ask<T: DeserializeOwned>(&self, node: NodeId) -> Result<T, OrochiError> {
        receive(self, send(self, node)?)
    }

    /// Runs it on all nodes at once.
    fn broadcast(&self, nodes: &[NodeId]) -> Result<(), OrochiError> {
        in_parallel::<_, ()>(nodes.iter().map(|node| (node, self))).map(drop)
    }
}

/// Runs one message on each of some nodes. The answers are in any order.
pub fn in_parallel<'a, M: Message + 'a, T: DeserializeOwned>(
    messages: impl IntoIterator<Item = (&'a NodeId, &'a M)>,
) -> Result<Vec<(NodeId, T)>, OrochiError> {
    let sent = messages.into_iter().map(|(node, message)| Ok((*node, message, send(message, *node)?)));
    let mut sent = sent.collect::<Result<Vec<_>, OrochiError>>()?;
    sent.sort_by_key(|(.., reply)| reply.is_some());
    sent.into_iter().map(|(node, message, reply)| Ok((node, receive(message, reply)?))).collect()
}

/// `None` for this node.
fn send<M: Message>(message: &M, node: NodeId) -> Result<Option<Reply>, OrochiError> {
    if map::current()?.is_none_or(|map| map.me == node) {
        return Ok(None);
    }
    let argument = [CString::new(serde_json::to_string(message).map_err(invalid)?).ok()];
    match message.is_autocommit() {
        true => transport::to_autocommit(node)?.query_reading(M::CALL, &argument).map(Some),
        false => transport::to(node)?.query(M::CALL, &argument).map(Some),
    }
}

fn receive<T: DeserializeOwned>(message: &impl Message, reply: Option<Reply>) -> Result<T, OrochiError> {
    let Some(reply) = reply else { return serde_json::from_value(message.execute()?).map_err(invalid) };
    let mut json = Vec::new();
    while let Some(answer) = reply.next()? {
        if answer.rows() > 0 {
            json.extend(answer.value(0, 0).unwrap_or_default().to_bytes());
        }
    }
    serde_json::from_slice(&json).map_err(invalid)
}
