//! The table that a statement writes to.

use super::transition;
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
    pub table: pg_sys::Oid,
    pub map: Rc<ClusterMap>,
    /// Where triggers and functions look for names; `None` if nodes run none of users.
    pub search_path: Option<CString>,
    pub has_deferrable_triggers: bool,
    /// Where changed rows go that its triggers are to see.
    pub transition_tables: Option<transition::Tables>,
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
        Self::distributed(table, Distribution::of(table.oid()))
    }

    /// The same where a plan has what the table says of itself.
    pub fn distributed(table: Rel, distribution: Option<Distribution>) -> Result<Self, OrochiError> {
        let missing = || OrochiError::Internal(format!("\"{}\" is not distributed any more", table.name()));
        let (map, distribution) = (map::current()?.ok_or_else(missing)?, distribution.ok_or_else(missing)?);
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
        let triggers = triggers_of_users(table);
        Ok(Self {
            table: table.oid(),
            map,
            has_deferrable_triggers: triggers.contains(&true),
            search_path: (!triggers.is_empty()).then(search_path).flatten(),
            transition_tables: None,
            place,
        })
    }

    /// Has nodes be ready for functions of users, as they are for triggers.
    pub fn run_code_of_users(&mut self) {
        self.search_path = search_path();
    }

    pub fn with_transition_tables(self, transition_tables: Option<transition::Tables>) -> Self {
        Self { transition_tables, ..self }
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

fn search_path() -> Option<CString> {
    CString::new(session_settings::get(c"search_path")).ok()
}

/// Whether writing to a table may run triggers that are not PostgreSQL's own.
pub fn has_triggers(table: Rel) -> bool {
    !triggers_of_users(table).is_empty()
}

/// Of each such trigger whether it is deferrable: those of the table, and those of tables whose rows its foreign keys change in turn.
fn triggers_of_users(table: Rel) -> Vec<bool> {
    const ONLY_CHECKS: [u32; 6] = [
        pg_sys::F_RI_FKEY_CHECK_INS,
        pg_sys::F_RI_FKEY_CHECK_UPD,
        pg_sys::F_RI_FKEY_NOACTION_DEL,
        pg_sys::F_RI_FKEY_NOACTION_UPD,
        pg_sys::F_RI_FKEY_RESTRICT_DEL,
        pg_sys::F_RI_FKEY_RESTRICT_UPD,
    ];
    let mut found = Vec::new();
    // SAFETY: the table is open.
    if unsafe { (*table.raw()).trigdesc.is_null() } {
        return found;
    }
    let (mut tables, mut next) = (vec![table.oid()], 0);
    while let Some(open) = tables.get(next).map(|table| OpenRel::table(*table, pg_sys::AccessShareLock)) {
        next += 1;
        // SAFETY: the table is open, and has as many triggers.
        let triggers = unsafe {
            let all = (*open.rel().raw()).trigdesc.as_ref();
            all.map_or(&[][..], |all| {
                std::slice::from_raw_parts(all.triggers, usize::try_from(all.numtriggers).unwrap_or(0))
            })
        };
        for trigger in triggers {
            let other = trigger.tgconstrrelid;
            if !trigger.tgisinternal {
                found.push(trigger.tgdeferrable);
            } else if other != pg_sys::InvalidOid
                && !ONLY_CHECKS.contains(&trigger.tgfoid.to_u32())
                && !tables.contains(&other)
            {
                tables.push(other);
            }
        }
    }
    found
}

/// Opens a table that the running statement has locked.
pub fn open(table: pg_sys::Oid) -> OpenRel {
    OpenRel::table(table, pg_sys::NoLock)
}
