//! Refuses a tablespace that a standby would create in another server's directory. PostgreSQL checks that only on a primary.

use crate::cluster::failover::fence::peers::{Peer, Peers};
use crate::cluster::membership::changes::connect_to_node;
use crate::cluster::metadata::map::{self, ClusterMap};
use crate::cluster::metadata::settings;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::string;
use crate::pg::node::{NodeRef, Ref};
use crate::pg::pg_sys::CreateTableSpaceStmt;
use pgrx::PgSqlErrorCode;
use std::ffi::CStr;
use std::path::Path;
use std::time::{Duration, Instant};

const LOCATIONS: &CStr = c"SELECT pg_catalog.pg_tablespace_location(oid) FROM pg_catalog.pg_tablespace";
const TIMEOUT: Duration = Duration::from_secs(10);

pub fn check(statement: NodeRef) -> Result<(), OrochiError> {
    let location = statement.cast().and_then(|create: Ref<CreateTableSpaceStmt>| string!(create.location));
    let Some(location) = location.filter(|location| !location.is_empty() && settings::ddl_propagation()) else {
        return Ok(());
    };
    let (Ok(Some(map)), Some(peers)) = (map::of_server(), Peers::read()) else { return Ok(()) };
    for standby in peers.standbys_of(map.me) {
        let neighbors =
            peers.members.iter().filter(|other| other.host == standby.host && other.member != standby.member);
        for neighbor in neighbors {
            if uses(&map, neighbor, &location)? {
                return Err(refusal(standby, neighbor, &location));
            }
        }
    }
    Ok(())
}

/// Whether a server has a tablespace at this location, or gets it from the current statement.
fn uses(map: &ClusterMap, server: &Peer, location: &str) -> Result<bool, OrochiError> {
    let Some(node) = server.node.and_then(|node| map.node(node)) else { return Ok(false) };
    if node.id == map.me {
        return Ok(true);
    }
    let rows = connect_to_node(node)?.query(LOCATIONS, &[], Instant::now() + TIMEOUT);
    let rows = rows.map_err(|failure| OrochiError::OperationFailed {
        what: format!("could not list the tablespaces of node {}", node.id),
        sqlstate: PgSqlErrorCode::ERRCODE_CONNECTION_FAILURE,
        detail: failure.message,
        hint: None,
    })?;
    Ok(rows.concat().iter().flatten().any(|other| Path::new(other) == Path::new(location)))
}

fn refusal(standby: &Peer, neighbor: &Peer, location: &str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("directory \"{location}\" would be used by two servers"),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_IN_USE,
        detail: format!(
            "The standby at {}:{} and the server on port {} of that machine would overwrite each other's files.",
            standby.host, standby.port, neighbor.port
        ),
        hint: Some(
            "Give each node its own location. If the servers do not share this path, set orochi.enable_ddl_propagation to off.",
        ),
    }
}
