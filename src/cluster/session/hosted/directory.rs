//! Allocates the IDs of jobs and pipelines, and finds their hosts.
//!
//! Each node allocates from its own range, so it needs no other node. Version 0.3.0 and standalone servers use the range of node 1,
//! so an ID in it can name different objects on different nodes. Such an ID is refused.

use super::rows::{self, is_unreachable};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::transport::{failover, node_query};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::{server, spi};
use pgrx::prelude::*;

const IDS_PER_NODE: i64 = 1_000_000;
/// Job IDs have 32 bits.
const RANGES: i64 = 2000;

pub struct Directory {
    pub noun: &'static str,
    pub sequence: &'static str,
    /// Returns a row if this node has the ID `$1`, with the value of [`Host::copy_of`].
    pub lookup: &'static str,
}

pub struct Host {
    pub node: NodeId,
    /// Identifies an object that has a copy on every node. Empty for others.
    pub copy_of: String,
}

/// The nodes that have an ID, beginning with this one.
#[derive(Default)]
pub struct Hosts {
    pub found: Vec<Host>,
    unreachable: Option<OrochiError>,
}

impl Hosts {
    pub fn is_ambiguous(&self) -> bool {
        self.found.windows(2).any(|pair| pair[0].copy_of.is_empty() || pair[0].copy_of != pair[1].copy_of)
    }
}

impl Directory {
    /// Asks all reachable nodes, whatever `orochi.job_scope` is.
    pub fn hosts(&self, id: i64) -> Hosts {
        failover::without_waiting(|| self.search(id))
    }

    fn search(&self, id: i64) -> Hosts {
        let (id, mut hosts) = (id.to_string(), Hosts::default());
        let mut add = |node, found: Result<Vec<String>, OrochiError>| match found {
            Err(error) if is_unreachable(&error) => hosts.unreachable = Some(error),
            found => hosts.found.extend(found.or_raise().into_iter().map(|copy_of| Host { node, copy_of })),
        };
        server::as_superuser(|| {
            add(super::this_node(), Ok(node_query::run_here(self.lookup, &[&id])));
            for node in super::coordinated().iter().flat_map(|map| map.others()) {
                add(node.id, rows::read(node.id, self.lookup, &[&id]).map(Iterator::collect));
            }
        });
        hosts
    }

    /// `None` if the call is for this node, which then also reports an unknown ID.
    pub fn remote_host(&self, id: i64) -> Option<Host> {
        let map = super::in_scope()?;
        let is_certain = |hosts: &Hosts| {
            hosts.unreachable.is_none()
                || hosts.found.first().is_some_and(|host| host.node == map.me || id >= IDS_PER_NODE)
        };
        let hosts = Some(self.hosts(id)).filter(is_certain).unwrap_or_else(|| self.search(id));
        if hosts.is_ambiguous() {
            let nodes = Vec::from_iter(hosts.found.iter().map(|host| host.node.to_string())).join(", ");
            OrochiError::OperationFailed {
                what: format!("{} ID {id} is ambiguous", self.noun),
                sqlstate: PgSqlErrorCode::ERRCODE_AMBIGUOUS_PARAMETER,
                detail: format!("Nodes {nodes} have different {}s with this ID.", self.noun),
                hint: Some(
                    "Connect to its node and SET orochi.job_scope = node. orochi.health() shows how to assign unique IDs.",
                ),
            }
            .raise();
        }
        if !is_certain(&hosts)
            && let Some(error) = hosts.unreachable
        {
            error.raise();
        }
        hosts.found.into_iter().next().filter(|host| host.node != map.me)
    }

    /// Skips the IDs that restored objects have brought along.
    pub fn allocate(&self) -> i64 {
        let range = super::cluster().map(|map| (i64::from(map.me) - 1) % RANGES);
        // Unlike the lookup, this sees the objects of dropped tables, and works before ALTER EXTENSION UPDATE.
        let is_free = format!("SELECT NOT EXISTS (SELECT FROM orochi_internal.{0} WHERE {0}_id = $1)", self.noun);
        for _ in 0..IDS_PER_NODE {
            let next = || spi::execute_one::<i64>("SELECT nextval($1::regclass)", &[self.sequence.into()]);
            let number = server::as_superuser(next).unwrap_or_default();
            let id = range.map_or(number, |range| range * IDS_PER_NODE + number % IDS_PER_NODE);
            let is_free = server::as_superuser(|| spi::execute_one(&is_free, &[id.into()]));
            if is_free == Some(true) && (range.is_none() || self.hosts(id).found.is_empty()) {
                return id;
            }
        }
        OrochiError::LimitExceeded { what: format!("all {IDS_PER_NODE} {} IDs of this node are in use", self.noun) }
            .raise()
    }

    /// The ID that an object has after a move.
    pub fn unique(&self, id: i64, destination: NodeId) -> i64 {
        let hosts = self.hosts(id);
        // A participant has searched only its own node.
        let is_taken = || {
            let read = || rows::read(destination, self.lookup, &[&id.to_string()]).or_raise().count();
            hosts.found.iter().all(|host| host.node != destination)
                && destination != super::this_node()
                && server::as_superuser(read) > 0
        };
        if hosts.is_ambiguous() || is_taken() { self.allocate() } else { id }
    }

    /// For an ID that a restore finds on another node.
    pub fn duplicate(&self, id: i64, node: NodeId) -> OrochiError {
        OrochiError::DuplicateObject { what: format!("{} {id} already exists on node {node}", self.noun) }
    }
}
