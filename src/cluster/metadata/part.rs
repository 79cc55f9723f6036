//! Part aliases, which restrict a table reference to the executing node's shards.
//!
//! In a user's statement a table name means the whole table. Statements between nodes give the table a special alias
//! instead. An alias applies to one range table entry, so planning cannot spread it to references in functions, views
//! or policies. INSERT, UPDATE and DELETE accept aliases too. The alias carries the version of the cluster map that the
//! coordinator used for routing.

use super::map;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::error::OrochiError;
use crate::pg::node::{Ref, c_string, field};
use crate::pg::pg_sys::PlannedStmt;
use std::ffi::CStr;

/// The prefix of a part alias.
pub const PREFIX: &str = "orochi_part_";
/// The suffix that requests a held snapshot.
const BY_SNAPSHOT: &str = "s";

/// The alias for foreign key checks of local rows. It has no map version, because PostgreSQL caches their plans
/// indefinitely.
pub const HERE: &CStr = c"orochi_part_here";

/// COPY has no alias. It gets the version as an option, which PostgreSQL does not see.
pub const COPY_OPTION: &str = "orochi_part";

/// The alias for the table with this number in a statement.
pub fn alias(version: u64, number: usize) -> String {
    format!("{PREFIX}{version}_{number}")
}

/// How the tables of one statement are named.
#[derive(Clone, Copy)]
pub struct Aliases {
    pub version: u64,
    /// The statement runs with the snapshot that the node holds for the sender.
    pub by_snapshot: bool,
}

impl Aliases {
    pub fn plain(version: u64) -> Self {
        Self { version, by_snapshot: false }
    }

    pub fn of(self, number: usize) -> String {
        alias(self.version, number) + if self.by_snapshot { BY_SNAPSHOT } else { "" }
    }
}

/// The shard that an alias names, and the shard count. Only coordinators before 0.5.0 send these.
fn shard(alias: &str) -> Option<(u32, u32)> {
    let mut numbers = alias.strip_prefix(PREFIX)?.splitn(4, '_').skip(2).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Whether an alias requests a held snapshot.
pub fn is_by_snapshot(alias: &[u8]) -> bool {
    alias.starts_with(PREFIX.as_bytes()) && alias.ends_with(BY_SNAPSHOT.as_bytes())
}

/// The version of the map that an alias names; `None` if it asks for the whole table.
pub fn version(alias: &str) -> Option<u64> {
    let (version, number) = alias.strip_prefix(PREFIX)?.split_once('_')?;
    let is_ours = number.strip_suffix(BY_SNAPSHOT).unwrap_or(number).parse::<usize>().is_ok() || shard(alias).is_some();
    version.parse().ok().filter(|_| is_ours)
}

/// Whether a name restricts a table to this node's shards.
pub fn is_alias(name: &CStr) -> bool {
    name == HERE || name.to_str().ok().and_then(version).is_some()
}

/// Refuses a cached plan whose part aliases have an outdated map version.
pub fn check_plan(plan: Ref<PlannedStmt>) -> Result<(), OrochiError> {
    let tables = plan
        .entries()
        .filter(|entry| RelKind::new(entry.relkind) == RelKind::PARTITIONED_TABLE || unsharded::may_be(entry));
    // The written alias comes first, because an entry that remains only for its privilege check gets another name.
    let mut names = tables.flat_map(|entry| [field!(entry.alias), field!(entry.eref)]).flatten();
    let Some(routed) = names.find_map(|name| version(c_string!(name.aliasname)?.to_str().ok()?)) else { return Ok(()) };
    map::current()?.map_or(Ok(()), |map| map::check_version(&map, routed))
}

#[cfg(test)]
mod unit {
    use super::*;

    #[test]
    fn only_our_aliases_ask_for_a_part() {
        let alias_by_snapshot = |version, number| Aliases { version, by_snapshot: true }.of(number);
        assert_eq!(version(&alias(12, 3)), Some(12));
        assert_eq!(version(&alias_by_snapshot(12, 3)), Some(12));
        assert!(is_by_snapshot(alias_by_snapshot(12, 3).as_bytes()) && !is_by_snapshot(alias(12, 3).as_bytes()));
        assert_eq!(version("orochi_part_12_0_7_32"), Some(12));
        assert_eq!(shard(&alias(12, 3)), None);
        assert!(alias_by_snapshot(u64::MAX, 9999).len() < 64);
        for name in ["orders", "orochi_part_", "orochi_part_1", "orochi_part_a_1", "orochi_part_1_x", ""] {
            assert_eq!(version(name), None, "{name}");
        }
    }
}
