//! Distribution metadata: whether a table is distributed, and in which co-location group, or is a reference table.
//!
//! It is a security label of the provider `orochi_cluster`, because pg_dump keeps those: `shards=32, group=integer_ops:32` or `reference`. The column
//! is that of the partition key, which is a constant for a single-shard table.
//!
//! A range- or list-partitioned table has the same label as all its partitions, and its distribution column has the label `key`.

use crate::pg::catalog::label;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::partition::{self, HashKey};
use crate::pg::{OpenRel, pg_sys, server};
use pgrx::{Spi, spi};
use std::collections::BTreeMap;
use std::fmt;

pub use crate::pg::catalog::label::DISTRIBUTED as PROVIDER;

const REFERENCE: &str = "reference";
/// The label of the distribution column of a range- or list-partitioned table.
pub const KEY: &str = "key";

/// How a table lies on the nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Distribution {
    /// By hash, into so many shards, which lie where those of the group do.
    Hash { shards: u32, group: String },
    /// Whole on every node.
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
        let parts = text.strip_prefix("shards=").and_then(|text| text.split_once(", group="));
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

    /// That of a table, if it has one.
    pub fn of(table: pg_sys::Oid) -> Option<Self> {
        Some(Self::parse(&label::get(table, 0, PROVIDER)?).or_raise())
    }

    /// Makes it that of a table. The caller has checked permissions and holds an exclusive lock.
    pub fn set(&self, table: pg_sys::Oid) {
        label::set(table, 0, PROVIDER, Some(&self.to_string()));
        // Plans go by it.
        OpenRel::table(table, pg_sys::NoLock).rel().invalidate();
    }
}

/// Whether a distributed table's partitions are shards. Those of a range- or list-partitioned one are distributed tables themselves.
pub fn has_own_shards(table: pg_sys::Oid) -> bool {
    partition::is_by_hash(table)
}

/// The tables to which a distributed table's shards are attached: itself, or its lowest range or list partitions. None is locked.
pub fn shard_parents(table: pg_sys::Oid) -> Vec<pg_sys::Oid> {
    if has_own_shards(table) {
        return vec![table];
    }
    partition::below(table).into_iter().filter(|member| has_own_shards(*member)).collect()
}

/// The distributed table of a shard, or of a chunk in a shard.
pub fn table_of_shard(relation: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let is_labeled = |table: &pg_sys::Oid| label::get(*table, 0, PROVIDER).is_some();
    partition::ancestors(relation).find(is_labeled).filter(|_| !is_labeled(&relation))
}

/// Each co-location group with its shard count and the shards attached on this server. Reads only the catalog, so it needs no cluster map.
///
/// A group that consists of partitioned tables without partitions has no shard on any node.
pub fn local_placements() -> Result<Vec<(String, u32, Vec<u32>)>, OrochiError> {
    const QUERY: &str = "SELECT DISTINCT l.label, substring(pg_get_expr(c.relpartbound, 0) FROM '^FOR VALUES WITH .* ([0-9]+)[)]$')::int
        FROM pg_seclabel l LEFT JOIN pg_inherits i ON i.inhparent = l.objoid LEFT JOIN pg_class c ON c.oid = i.inhrelid
        WHERE l.provider = 'orochi_cluster' AND l.classoid = 'pg_class'::regclass AND l.objsubid = 0 ORDER BY 1, 2";
    let rows: Result<Vec<(String, Option<i32>)>, spi::Error> = server::with_system_names(|| {
        Spi::connect(|client| {
            client.select(QUERY, None, &[])?.map(|row| Ok((row.get(1)?.unwrap_or_default(), row.get(2)?))).collect()
        })
    });
    let mut groups: BTreeMap<(String, u32), Vec<u32>> = BTreeMap::new();
    for (text, shard) in rows.map_err(|error| OrochiError::Internal(error.to_string()))? {
        if let Distribution::Hash { shards, group } = Distribution::parse(&text)? {
            groups.entry((group, shards)).or_default().extend(shard.map(i32::unsigned_abs));
        }
    }
    Ok(groups.into_iter().map(|((group, shards), held)| (group, shards, held)).collect())
}

/// Registers the label provider. Once, in `_PG_init`.
pub fn register() {
    label::register(PROVIDER, check);
}

fn check(object: &pg_sys::ObjectAddress, text: Option<&str>) {
    let is_column = object.objectSubId != 0;
    if object.classId != pg_sys::RelationRelationId || is_column && text.is_some_and(|text| text != KEY) {
        OrochiError::WrongObject { what: "a distribution label can only be set on a table".into() }.raise();
    }
    let Some(text) = text else { return };
    let distribution = (!is_column).then(|| Distribution::parse(text).or_raise());
    let table = OpenRel::table(object.objectId, pg_sys::AccessShareLock);
    let fits = match distribution {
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
