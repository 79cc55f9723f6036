//! The table that a statement writes to.

use crate::cluster::definition::Distribution;
use crate::cluster::map::{self, ClusterMap, NodeId};
use crate::pg::error::OrochiError;
use crate::pg::partition::HashKey;
use crate::pg::{OpenRel, Rel, session_settings};
use pgrx::pg_sys;
use std::ffi::CString;
use std::rc::Rc;

/// How a table lies on the nodes, as the map has it now.
pub struct Target {
    pub map: Rc<ClusterMap>,
    /// Where triggers of the table look for names; `None` if it has no triggers of users.
    pub search_path: Option<CString>,
    place: Place,
}

enum Place {
    /// The node of each shard, and the key by which rows are told apart.
    Shards { nodes: Vec<NodeId>, key: HashKey<'static> },
    /// All nodes, in the order in which they are written to.
    Everywhere(Vec<NodeId>),
}

/// Whether this server belongs to no cluster. Raises nothing: whoever goes on then meets what is wrong with the map.
#[inline]
pub fn is_alone() -> bool {
    map::is_absent() || matches!(map::current(), Ok(None))
}

/// Whether a statement for a table concerns other nodes.
pub fn distribution(table: pg_sys::Oid) -> Result<Option<Distribution>, OrochiError> {
    // What is wrong with the map concerns distributed tables only.
    let Some(found) = (!is_alone()).then(|| Distribution::of(table)).flatten() else { return Ok(None) };
    Ok(map::current()?.filter(|map| map.nodes.len() > 1).map(|_| found))
}

impl Target {
    /// That of a table, which stays open as long as this is used.
    pub fn of(table: Rel) -> Result<Self, OrochiError> {
        let missing = || OrochiError::Internal(format!("\"{}\" is not distributed any more", table.name()));
        let (map, distribution) =
            (map::current()?.ok_or_else(missing)?, Distribution::of(table.oid()).ok_or_else(missing)?);
        let place = match distribution {
            Distribution::Reference => {
                let mut nodes: Vec<_> = map.nodes.iter().map(|node| node.id).collect();
                nodes.sort_unstable();
                Place::Everywhere(nodes)
            }
            Distribution::Hash { shards, group } => {
                let nodes = map.groups.get(&group).filter(|nodes| nodes.len() == shards as usize).cloned();
                let nodes =
                    nodes.ok_or_else(|| OrochiError::Internal(format!("the map has no shards of group {group}")))?;
                Place::Shards { nodes, key: HashKey::of(table).ok_or_else(missing)? }
            }
        };
        Ok(Self {
            map,
            search_path: has_triggers(table)
                .then(|| session_settings::get(c"search_path"))
                .and_then(|path| CString::new(path).ok()),
            place,
        })
    }

    /// The table is whole on every node.
    pub fn is_reference(&self) -> bool {
        matches!(self.place, Place::Everywhere(_))
    }

    /// All nodes that have something of the table, in the order in which they are written to.
    pub fn nodes(&self) -> Vec<NodeId> {
        match &self.place {
            Place::Everywhere(nodes) => nodes.clone(),
            Place::Shards { nodes, .. } => {
                let mut nodes = nodes.clone();
                nodes.sort_unstable();
                nodes.dedup();
                nodes
            }
        }
    }

    /// The column by which the table is distributed.
    pub fn key(&self) -> Option<&HashKey<'static>> {
        match &self.place {
            Place::Shards { key, .. } => Some(key),
            Place::Everywhere(_) => None,
        }
    }

    /// The node that has rows with this value of the key, which must be of its type; `None` if all have them.
    pub fn node_of(&self, value: Option<pg_sys::Datum>) -> Option<NodeId> {
        match &self.place {
            Place::Shards { nodes, key } => Some(nodes[key.remainder(value, nodes.len() as u32) as usize]),
            Place::Everywhere(_) => None,
        }
    }
}

/// Whether a table has triggers that are not PostgreSQL's own.
pub fn has_triggers(table: Rel) -> bool {
    // SAFETY: the table is open.
    unsafe {
        (*table.raw()).trigdesc.as_ref().is_some_and(|triggers| {
            let count = usize::try_from(triggers.numtriggers).unwrap_or(0);
            (0..count).any(|number| !(*triggers.triggers.add(number)).tgisinternal)
        })
    }
}

/// Opens a table that the running statement has locked.
pub fn open(table: pg_sys::Oid) -> OpenRel {
    OpenRel::table(table, pg_sys::NoLock)
}
