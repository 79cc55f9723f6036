//! The table that a statement modifies: its placement and its triggers.

use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map::{self, ClusterMap, NodeId};
use crate::cluster::metadata::shard_pruning::Shards;
use crate::pg::catalog::unsharded;
use crate::pg::error::OrochiError;
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::{Datum, Oid};
use crate::pg::statement::triggers::Trigger;
use crate::pg::{LockMode, OpenRel, Rel};
use std::rc::Rc;

/// An open table and its placement in the current cluster map.
pub struct Target<'r> {
    pub table: Rel<'r>,
    pub map: Rc<ClusterMap>,
    /// `None` for a reference table.
    pub key: Option<HashKey<'static>>,
    /// The node of each shard, or of each copy.
    pub placements: Vec<NodeId>,
}

/// Whether this server belongs to no cluster. Raises nothing: an unreadable map is reported by whoever needs it.
#[inline]
pub fn is_standalone() -> bool {
    map::is_absent() || matches!(map::current(), Ok(None))
}

/// A table's distribution, if it involves other nodes.
pub fn distribution(table: Oid) -> Result<Option<Distribution>, OrochiError> {
    // An unreadable map must not affect local tables.
    let is_local = is_standalone() || unsharded::rows(table) == Some(unsharded::Rows::Here);
    let Some(found) = (!is_local).then(|| crate::cluster::metadata::placement::of(table)).flatten() else {
        return Ok(None);
    };
    Ok(map::current()?.filter(|map| map.nodes.len() > 1).map(|_| found.distribution.clone()))
}

impl<'r> Target<'r> {
    pub fn new(table: Rel<'r>, distribution: &Distribution) -> Result<Self, OrochiError> {
        if *distribution == Distribution::Reference {
            crate::cluster::ddl::write_pause::enter_gate();
        }
        let missing =
            || OrochiError::Internal(format!("the cluster map has no placement for table \"{}\"", table.name()));
        let map = map::current()?.ok_or_else(missing)?;
        let (key, placements) = match distribution {
            Distribution::Reference => (None, map.nodes.iter().map(|node| node.id).collect()),
            Distribution::Hash { shards, group } => {
                let nodes =
                    map.groups.get(group).filter(|nodes| nodes.len() == *shards as usize).ok_or_else(missing)?;
                (Some(HashKey::of(table).ok_or_else(missing)?), nodes.clone())
            }
        };
        Ok(Self { table, map, key, placements })
    }

    pub fn is_reference(&self) -> bool {
        self.key.is_none()
    }

    /// All nodes with rows of the table, in locking order.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.nodes_of(&Shards::All)
    }

    pub fn nodes_of(&self, shards: &Shards) -> Vec<NodeId> {
        let mut nodes = match shards {
            Shards::All => self.placements.clone(),
            Shards::Only(shards) => shards.iter().map(|shard| self.placements[*shard as usize]).collect(),
        };
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// The node for a value of the distribution column's type; the coordinator for a reference table.
    pub fn node_of(&self, value: Option<Datum>) -> NodeId {
        self.key
            .as_ref()
            .map_or(self.map.me, |key| self.placements[key.remainder(value, self.placements.len() as u32) as usize])
    }
}

/// Whether the table itself has user triggers.
pub fn has_own_triggers(table: Rel) -> bool {
    Trigger::all_of(table).iter().any(|trigger| !trigger.tgisinternal)
}

/// Whether modifying a table may fire user triggers.
pub fn has_triggers(table: Rel) -> bool {
    UserTriggers::of(table).any
}

/// The user triggers that modifying a table may fire: its own, and those of the tables that its foreign keys cascade to.
#[derive(Default)]
pub struct UserTriggers {
    pub any: bool,
    /// Statement triggers of foreign key actions.
    pub per_cascaded_statement: bool,
    pub cascades_to: Vec<Oid>,
    /// Includes the triggers of constraints.
    pub any_deferrable: bool,
}

impl UserTriggers {
    pub fn of(table: Rel) -> Self {
        let (mut found, mut reached, mut visited) = (Self::default(), Vec::new(), 0);
        let mut next = with_those_of_partitions(table);
        while let Some(triggers) = next {
            for trigger in triggers {
                found.any_deferrable |= trigger.tgdeferrable;
                if !trigger.tgisinternal {
                    found.any = true;
                    found.per_cascaded_statement |= visited > 0 && !trigger.is_per_row();
                } else if trigger.is_referential_action() && !reached.contains(&trigger.tgconstrrelid) {
                    reached.push(trigger.tgconstrrelid);
                }
            }
            let Some(other) = reached.get(visited) else { return Self { cascades_to: reached, ..found } };
            next = with_those_of_partitions(OpenRel::table(*other, LockMode::AccessShare).rel());
            visited += 1;
        }
        Self { any: true, per_cascaded_statement: true, cascades_to: reached, any_deferrable: true }
    }
}

/// The range or list partitions of a distributed table may have triggers of their own. `None` if one of them is locked.
fn with_those_of_partitions(table: Rel) -> Option<Vec<Trigger>> {
    let mut found = Trigger::all_of(table);
    if table.is_partitioned() {
        // These write only to a shard that is co-located with the row.
        found.retain(|trigger| trigger.tgisinternal || !crate::pg::commands::row_trigger::is_invalidation(trigger));
    }
    for partition in user_partitions(table) {
        found.extend(with_those_of_partitions(partition?.rel())?);
    }
    Some(found)
}

/// The partitions directly below a distributed table, other than shards, or the descendants of an inheritance parent.
/// `None` stands for one that DDL has locked: a write must not wait for a partition that it may not need.
pub fn user_partitions(table: Rel) -> impl Iterator<Item = Option<OpenRel>> {
    let has_any =
        table.is_partitioned() && !definition::has_own_shards(table.oid()) && Distribution::of(table.oid()).is_some();
    let is_parent = table.has_children() && unsharded::is(table.oid());
    has_any
        .then(|| partition::own(table))
        .or_else(|| is_parent.then(|| partition::below(table.oid())))
        .into_iter()
        .flatten()
        .map(|member| OpenRel::try_table(member, LockMode::AccessShare))
}

/// Opens a table that the running statement has locked.
pub fn open(table: Oid) -> OpenRel {
    OpenRel::table(table, LockMode::NoLock)
}
