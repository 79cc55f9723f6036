//! Distribution metadata: whether a table is distributed, and in which co-location group, or is a reference table.
//!
//! It is a security label of the provider `orochi_cluster`, because pg_dump keeps those: `shards=32, group=integer_ops:32` or `reference`. The column
//! is that of the partition key.
//!
//! A single-shard table is [unsharded](crate::pg::catalog::unsharded), and has a label of that form. Hypertables and the tables of version 0.3.0
//! are instead hash-partitioned by a constant into one shard.
//!
//! A range- or list-partitioned table has the same label as all its partitions, and its distribution column has the label `key`.

use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::catalog::unsharded::Rows;
use crate::pg::catalog::{Catalog, RelKind, label};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::partition::{self, HashKey};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel, server, spi};
use const_format::formatcp;
use std::collections::BTreeMap;
use std::fmt;

pub use crate::pg::catalog::label::DISTRIBUTED as PROVIDER;

const REFERENCE: &str = "reference";
/// The label of the distribution column of a range- or list-partitioned table.
pub const KEY: &str = "key";

/// How a table is placed on the nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Distribution {
    /// Hash-partitioned into shards, which are co-located with those of the group.
    Hash { shards: u32, group: String },
    /// Replicated to every node.
    Reference,
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hash { shards, group } => write!(f, "shards={shards}, group={group}"),
            Self::Reference => f.write_str(REFERENCE),
        }
    }
}

impl Distribution {
    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Result<Self, OrochiError> {
        if text == REFERENCE {
            return Ok(Self::Reference);
        }
        let sharded = || text.strip_prefix("shards=")?.split_once(", group=");
        let parts = Rows::parse(text).map(|(_, group)| ("1", group)).or_else(sharded);
        let found = parts.and_then(|(shards, group)| Some((shards.parse().ok().filter(|count| *count > 0)?, group)));
        match found {
            Some((shards, group)) if !group.is_empty() => Ok(Self::Hash { shards, group: group.into() }),
            _ => Err(OrochiError::InvalidOption {
                what: format!("invalid distribution label: \"{text}\""),
                hint: "Use orochi.create_distributed_table() or orochi.create_reference_table(), which set the label."
                    .into(),
            }),
        }
    }

    /// A table's distribution, if it has one.
    pub fn of(table: Oid) -> Option<Self> {
        Some(Self::parse(&label::get(table, 0, PROVIDER)?).or_raise())
    }

    /// Labels a table. The caller has checked privileges and holds an exclusive lock.
    pub fn set(&self, table: Oid) {
        set_label(table, Some(&self.to_string()));
    }

    pub fn group(&self) -> Option<&str> {
        match self {
            Self::Hash { group, .. } => Some(group),
            Self::Reference => None,
        }
    }
}

/// Sets or removes a table's label, and invalidates the plans that depend on it. The caller holds an exclusive lock.
pub fn set_label(table: Oid, text: Option<&str>) {
    label::set(table, 0, PROVIDER, text);
    OpenRel::table(table, LockMode::NoLock).rel().invalidate();
    server::next_command();
}

/// Whether a distributed table's partitions are shards. Those of a range- or list-partitioned one are distributed tables themselves.
pub fn has_own_shards(table: Oid) -> bool {
    partition::is_by_hash(table)
}

/// The tables to which a distributed table's shards are attached: itself, or its lowest range or list partitions. None is locked.
pub fn shard_parents(table: Oid) -> Vec<Oid> {
    if has_own_shards(table) {
        return vec![table];
    }
    partition::below(table).into_iter().filter(|member| has_own_shards(*member)).collect()
}

/// The distributed table of a shard, or of a chunk in a shard.
pub fn table_of_shard(relation: Oid) -> Option<Oid> {
    let is_labeled = |table: &Oid| label::get(*table, 0, PROVIDER).is_some();
    partition::ancestors(relation).find(is_labeled).filter(|_| !is_labeled(&relation))
}

/// Each co-location group with its shard count and the shards attached on this server. Reads only the catalog, so it needs no cluster map.
///
/// A group that consists of partitioned tables without partitions has no shard on any node.
pub fn local_placements() -> Result<Vec<(String, u32, Vec<u32>)>, OrochiError> {
    const QUERY: &str = formatcp!("SELECT DISTINCT l.label, substring(pg_get_expr(c.relpartbound, 0) FROM '^FOR VALUES WITH .* ([0-9]+)[)]$')::int
        FROM {CLUSTER_TABLES} l LEFT JOIN pg_inherits i ON i.inhparent = l.objoid LEFT JOIN pg_class c ON c.oid = i.inhrelid ORDER BY 1, 2");
    let rows = || spi::rows(QUERY, &[], |row| Some((row.value::<String>(1), row.get::<i32>(2))));
    let mut groups: BTreeMap<(String, u32), std::collections::BTreeSet<u32>> = BTreeMap::new();
    for (text, shard) in server::with_system_names(rows) {
        let shard = Rows::parse(&text).map_or(shard, |(rows, _)| (rows == Rows::Here).then_some(0));
        if let Distribution::Hash { shards, group } = Distribution::parse(&text)? {
            groups.entry((group, shards)).or_default().extend(shard.map(i32::unsigned_abs));
        }
    }
    Ok(groups.into_iter().map(|((group, shards), held)| (group, shards, Vec::from_iter(held))).collect())
}

/// Registers the label provider. Once, in `_PG_init`.
pub fn register() {
    label::register(PROVIDER, check);
}

fn check(object: &pg_sys::ObjectAddress, text: Option<&str>) {
    let is_column = object.objectSubId != 0;
    if !Catalog::Relation.is(object.classId) || is_column && text.is_some_and(|text| text != KEY) {
        OrochiError::WrongObject { what: "a distribution label can only be set on a table".into() }.raise();
    }
    let table = OpenRel::table(object.objectId, LockMode::AccessShare);
    table.rel().invalidate();
    let Some(text) = text else { return };
    let distribution = (!is_column).then(|| Distribution::parse(text).or_raise());
    let fits = match distribution {
        _ if Rows::parse(text).is_some() => {
            [RelKind::TABLE, RelKind::PARTITIONED_TABLE, RelKind::MATVIEW].contains(&RelKind::of(object.objectId))
                && !table.rel().is_temporary()
                && label::get(object.objectId, 0, label::HYPERTABLE).is_none()
        }
        Some(Distribution::Reference) => !table.rel().is_partitioned(),
        Some(Distribution::Hash { shards, .. }) if has_own_shards(object.objectId) => {
            HashKey::of(table.rel()).is_some_and(|key| key.column() != 0 || shards == 1)
        }
        // A partition with rows of its own would not be distributed.
        _ => {
            table.rel().is_partitioned()
                && !has_own_shards(object.objectId)
                && partition::leaves(object.objectId)
                    .into_iter()
                    .all(|leaf| partition::ancestors(leaf).any(has_own_shards))
        }
    };
    if !fits {
        let what = format!("partitioning of table \"{}\" does not match its distribution label", table.rel().name());
        OrochiError::WrongObject { what }.raise();
    }
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn labels_are_checked() {
        for text in ["shards=32, group=integer_ops:32", "reference", "shards=1, group=a, group=b"] {
            assert_eq!(Distribution::parse(text).ok().map(|found| found.to_string()).as_deref(), Some(text));
        }
        for text in ["", "shards=0, group=a", "shards=2, group=", "shards=-1, group=a", "references", "shards=2"] {
            assert!(matches!(Distribution::parse(text), Err(OrochiError::InvalidOption { .. })), "{text}");
        }
    }
}
