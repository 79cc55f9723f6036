//! Local objects: the tables, pipelines and jobs that exist on one node only, and that the cluster loses with it.

use super::{RPC_TIMEOUT, connect_to_node, refuse};
use crate::cluster::metadata::map::{self, ClusterMap, NodeId, Version};
use crate::cluster::session::hosted;
use crate::cluster::sys::client::remote::Failure;
use crate::pg::error::OrochiError;
use crate::pg::{server, spi};
use pgrx::{GucContext, GucFlags, GucRegistry, GucSetting, PgSqlErrorCode};
use std::ffi::{CStr, CString};
use std::time::{Duration, Instant};

pub const QUERY: &str = include_str!("local_objects.sql");

/// The statements that move a node's jobs, pipelines and mirrors to node `$1`, and whether they pause it. Files may exist on one machine only.
const MOVES: &CStr = c"SELECT pg_catalog.format('pipeline %I', name), pg_catalog.format($$
            WITH paused AS (UPDATE orochi_internal.pipeline SET state = 'paused', trouble = 'its node was drained, and node %2$s may not have its files'
                WHERE pipeline_id = %1$s AND source_type = 'file' AND state = 'running' RETURNING 1)
            SELECT orochi.move_pipeline(%1$s, %2$s), pg_catalog.count(*) > 0 FROM paused$$, pipeline_id, $1::int) FROM orochi.pipelines
    UNION ALL SELECT pg_catalog.format('job %s (%s)', job_id, proc), pg_catalog.format('SELECT orochi.move_job(%s, %s), false', job_id, $1::int)
        FROM orochi_internal.job WHERE hypertable IS NULL
    UNION ALL SELECT pg_catalog.format('mirror %I', name), pg_catalog.format('SELECT NULL, false FROM orochi.move_mirror(%L, %s)', name, $1::int) FROM orochi.mirrors";
const NODE_SCOPE: &CStr = c"SET orochi.job_scope = node";
/// Each waits up to a minute for its worker.
const MOVE_TIMEOUT: Duration = Duration::from_secs(600);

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
fn list(node: NodeId, omits_movable: bool) -> Result<Option<String>, OrochiError> {
    let Some(map) = map::current()?.filter(|_| !are_ignored()) else { return Ok(None) };
    let omits_large_objects = crate::cluster::session::large_objects::cluster().is_some().to_string();
    let arguments = ["", if omits_movable { "true" } else { "false" }, &omits_large_objects, ""];
    let ask = |node| {
        let (session, deadline) = (connect_to_node(node).ok()?, Instant::now() + RPC_TIMEOUT);
        if map.cluster_version >= Version::V2 {
            session.query(NODE_SCOPE, &[], deadline).ok()?;
        }
        let rows = session.query(&CString::new(QUERY).ok()?, &arguments, deadline);
        rows.ok()?.concat().pop()?
    };
    Ok(match node == map.me {
        true => server::with_system_names(|| hosted::locally(|| spi::one(QUERY, &arguments.map(Into::into)))),
        false => map.node(node).and_then(ask),
    })
}

/// A removed server keeps them, so nothing is lost.
pub(super) fn warn(node: NodeId) -> Result<(), OrochiError> {
    if let Some(names) = list(node, false)? {
        pgrx::warning!("local objects stay on the server of node {node}: {names}");
    }
    Ok(())
}

/// For `drain_node`, after which a server is expected to be empty. Moves its jobs and pipelines, each in a transaction of its own.
pub fn move_local_objects(map: &ClusterMap, node: NodeId) -> Result<(), OrochiError> {
    let heir =
        map.nodes.iter().map(|other| other.id).find(|other| *other != node && !map.moves.drained.contains(other));
    let heir = heir.filter(|_| map.cluster_version >= Version::V2);
    let failure = |detail, hint| {
        refuse(
            format!("cannot drain node {node} because it has local objects"),
            PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
            detail,
            Some(hint),
        )
    };
    if let Some(names) = list(node, heir.is_some())? {
        return Err(failure(
            format!("Only that node has {names}."),
            "Distribute the tables, and use orochi.move_pipeline() and orochi.move_job(), or SET orochi.ignore_local_objects = on. A pipeline that is created again would load its source again.",
        ));
    }
    let session = map.node(node).filter(|_| !are_ignored()).and_then(|node| connect_to_node(node).ok());
    let Some((heir, session)) = heir.zip(session) else { return Ok(()) };
    let not_moved = |name: &str, cause: Failure| {
        failure(
            format!("Could not move {name} to node {heir}: {}", cause.message),
            "Repair the cause and repeat the call, or SET orochi.ignore_local_objects = on.",
        )
    };
    let deadline = Instant::now() + RPC_TIMEOUT;
    let moves =
        session.query(NODE_SCOPE, &[], deadline).and_then(|_| session.query(MOVES, &[&heir.to_string()], deadline));
    for row in moves.map_err(|cause| not_moved("its jobs and pipelines", cause))? {
        let [Some(name), Some(call)] = &row[..] else { continue };
        let moved = session.query(&CString::new(call.as_str()).unwrap_or_default(), &[], Instant::now() + MOVE_TIMEOUT);
        let moved = moved.map_err(|cause| not_moved(name, cause))?.concat();
        let [Some(id), Some(is_paused)] = &moved[..] else {
            pgrx::notice!("moved {name} to node {heir}");
            continue;
        };
        pgrx::notice!("moved {name} to node {heir}, where its ID is {id}");
        if is_paused == "t" {
            pgrx::warning!("{name} is paused: call orochi.resume_pipeline({id}) once node {heir} has its files");
        }
    }
    Ok(())
}
