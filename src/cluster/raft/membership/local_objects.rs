//! Local objects: the tables, pipelines and jobs that exist on one node only, and that the cluster loses with it.

use super::{RPC_TIMEOUT, connect_to_node, refuse};
use crate::cluster::map::{self, NodeId};
use crate::pg::error::OrochiError;
use crate::pg::executor::select;
use crate::pg::server;
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PgSqlErrorCode};
use std::ffi::CString;
use std::time::Instant;

pub const QUERY: &str = include_str!("local_objects.sql");

static IGNORE: GucSetting<bool> = GucSetting::<bool>::new(false);

pub(super) fn define_setting() {
    GucRegistry::define_bool_guc(
        c"orochi.ignore_local_objects",
        c"Lets pg_dump and drain_node() leave a node's local objects behind.",
        c"When off, they fail and name the local tables, pipelines and jobs.",
        &IGNORE,
        GucContext::Userset,
        GucFlags::default(),
    );
}

/// `orochi.ignore_local_objects`.
pub fn are_ignored() -> bool {
    IGNORE.get()
}

/// The names of a node's local objects. `None` also if it does not answer.
fn list(node: NodeId) -> Result<Option<String>, OrochiError> {
    let Some(map) = map::current()?.filter(|_| !are_ignored()) else { return Ok(None) };
    let ask = |node| {
        let rows = connect_to_node(node).ok()?.query(&CString::new(QUERY).ok()?, &[""], Instant::now() + RPC_TIMEOUT);
        rows.ok()?.concat().pop()?
    };
    Ok(match node == map.me {
        true => server::with_system_names(|| select::one(QUERY, &["".into()]))
            .map_err(|error| OrochiError::Internal(error.to_string()))?,
        false => map.node(node).and_then(ask),
    })
}

/// A removed server keeps them, so nothing is lost.
pub(super) fn warn(node: NodeId) -> Result<(), OrochiError> {
    if let Some(names) = list(node)? {
        pgrx::warning!("local objects stay on the server of node {node}: {names}");
    }
    Ok(())
}

/// For `drain_node`, after which a server is expected to be empty.
pub fn require_no_local_objects(node: NodeId) -> Result<(), OrochiError> {
    let Some(names) = list(node)? else { return Ok(()) };
    Err(refuse(
        format!("cannot drain node {node} because it has local objects"),
        PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
        format!("Only that node has {names}."),
        Some("Distribute the tables and recreate the rest on another node, or SET orochi.ignore_local_objects = on."),
    ))
}
