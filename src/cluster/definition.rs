//! What a table says of itself: that it is distributed, and with which others, or that it is whole on every node.
//!
//! It is a security label of the provider `orochi_cluster`, because pg_dump keeps those: `shards=32, group=integer_ops:32` or `reference`. The column
//! is that of the partition key.

use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::partition::HashKey;
use crate::pg::{OpenRel, label};
use pgrx::pg_sys;
use std::fmt;

pub use crate::pg::label::DISTRIBUTED as PROVIDER;

const REFERENCE: &str = "reference";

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
                what: format!("invalid distribution: \"{text}\""),
                hint: "orochi.create_distributed_table() and orochi.create_reference_table() write it.".into(),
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

/// Registers the label provider. Once, in `_PG_init`.
pub fn register() {
    label::register(PROVIDER, check);
}

fn check(object: &pg_sys::ObjectAddress, text: Option<&str>) {
    if object.classId != pg_sys::RelationRelationId || object.objectSubId != 0 {
        OrochiError::WrongObject { what: "a distribution belongs to a table".into() }.raise();
    }
    let Some(distribution) = text.map(Distribution::parse).transpose().or_raise() else { return };
    let table = OpenRel::table(object.objectId, pg_sys::AccessShareLock);
    let is_hashed = HashKey::of(table.rel()).is_some();
    if is_hashed == (distribution == Distribution::Reference) {
        let what = format!("table \"{}\" is not partitioned as the distribution says", table.rel().name());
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
