//! Co-location groups: rows with equal distribution keys in the tables of one group are on the same node.

use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map::{self, ClusterMap, moves};
use crate::cluster::metadata::settings;
use crate::cluster::metadata::shard_pruning::Shards;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::{LockMode, OpenRel, partition, spi};
use pgrx::PgSqlErrorCode::{ERRCODE_FEATURE_NOT_SUPPORTED, ERRCODE_INVALID_PARAMETER_VALUE};

/// The words that `colocate_with` may be instead of a table's name.
pub const DEFAULT: &str = "default";
const NONE: &str = "none";

/// Stands for the operator family in the name of the default group of single-shard tables.
const SINGLE_SHARD: &str = "single_shard";

/// The requested shard count and co-location.
pub struct GroupRequest<'a> {
    pub shards: Option<i32>,
    /// `default`, `none`, or the name of a table.
    pub with: &'a str,
    /// That table, resolved with the user's `search_path`.
    pub table: Option<Oid>,
    /// The new table is about to become a partition of that one.
    pub is_partition: bool,
}

impl<'a> GroupRequest<'a> {
    /// Looks up the table that is named.
    pub fn new(shards: Option<i32>, with: &'a str) -> Self {
        let table = match with {
            DEFAULT | NONE => None,
            name => spi::execute_one::<Oid>("SELECT pg_catalog.to_regclass($1)::pg_catalog.oid", &[name.into()]),
        };
        if table.is_none() && ![DEFAULT, NONE].contains(&with) {
            let what = format!("table \"{with}\" does not exist");
            OrochiError::NoSuchObject {
                what,
                hint: "Set colocate_with to 'default', 'none' or the name of a distributed table.",
            }
            .raise();
        }
        if let Some(count) = shards.filter(|count| !settings::SHARD_COUNTS.contains(count)) {
            let (least, most) = settings::SHARD_COUNTS.into_inner();
            let hint = format!("shard_count must be between {least} and {most}.");
            OrochiError::InvalidOption { what: format!("invalid number of shards: {count}"), hint }.raise();
        }
        Self { shards, with, table, is_partition: false }
    }

    /// Whether a table is distributed already, in a way that contradicts the request. Omitted arguments contradict nothing.
    pub fn changes(&self, table: Oid, column: Option<&str>) -> bool {
        let current = Distribution::of(table);
        let Some(Distribution::Hash { shards, group }) = &current else { return current.is_some() };
        let own_stem = super::utility::maintenance::name_of(table).unwrap_or_default();
        super::key::name(table).as_deref() != column
            || self.shards.is_some_and(|count| count.unsigned_abs() != *shards)
            || self.table.is_some_and(|other| Distribution::of(other) != current)
            || self.with == NONE && !group.strip_prefix(&own_stem).is_some_and(|rest| rest.starts_with([':', ' ']))
    }

    /// The number of shards and the group of a table whose key is of this operator family; `None` for a single-shard table.
    pub fn group(&self, table: Oid, family: Option<Oid>) -> (u32, String) {
        if let Some(count) = self.shards.filter(|count| family.is_none() && *count != 1) {
            let what = format!("a table without a distribution column cannot have {count} shards");
            OrochiError::InvalidOption { what, hint: "Omit shard_count, or name a column.".into() }.raise();
        }
        if let Some(other) = self.table {
            return self.colocated_with(table, other, family).or_raise();
        }
        let shards = family.map_or(1, |_| self.shards.unwrap_or_else(settings::default_shard_count).unsigned_abs());
        let stem = match (self.with, family) {
            (NONE, _) => super::utility::maintenance::name_of(table),
            (_, Some(family)) => spi::one::<String>(FAMILY, &[family.into()]),
            (_, None) => Some(SINGLE_SHARD.into()),
        };
        (shards, choose_name(&stem.unwrap_or_default(), shards, self.with != NONE).or_raise())
    }

    /// The shard count and group of `other`, if `table` can be co-located with it.
    fn colocated_with(&self, table: Oid, other: Oid, family: Option<Oid>) -> Result<(u32, String), OrochiError> {
        let open = OpenRel::table(other, LockMode::AccessShare);
        let name = open.rel().sql_name();
        let (Some(Distribution::Hash { shards, group }), Some(key)) =
            (Distribution::of(other), partition::HashKey::of(open.rel()))
        else {
            return Err(OrochiError::WrongObject { what: format!("table {name} is not hash-distributed") });
        };
        let mismatch = |sqlstate, detail, hint| {
            let own = super::utility::maintenance::name_of(table).unwrap_or_default();
            let what = format!("cannot co-locate table {own} with {name}");
            Err(OrochiError::OperationFailed { what, sqlstate, detail, hint: Some(hint) })
        };
        let hint = "Omit colocate_with, or choose another table.";
        if family.is_none() != (key.column() == 0) {
            let detail = "Only one of them has a distribution column.".to_owned();
            return mismatch(ERRCODE_FEATURE_NOT_SUPPORTED, detail, hint);
        }
        if family.is_some_and(|family| family != key.family()) {
            let detail = "The types of their distribution columns use different hash operator families.".to_owned();
            return mismatch(ERRCODE_FEATURE_NOT_SUPPORTED, detail, hint);
        }
        if let Some(count) = self.shards.filter(|count| count.unsigned_abs() != shards) {
            let detail = format!("{name} has {shards} shards, but shard_count is {count}.");
            return mismatch(ERRCODE_INVALID_PARAMETER_VALUE, detail, "Omit shard_count to use the same number.");
        }
        Ok((shards, group))
    }
}

/// The name of an operator family.
const FAMILY: &str = "SELECT CASE WHEN opfnamespace = 'pg_catalog'::regnamespace THEN opfname::text ELSE opfnamespace::regnamespace::text || '.' || quote_ident(opfname) END
    FROM pg_catalog.pg_opfamily WHERE oid = $1";

/// One of `stem:shards`, `stem 1:shards` and so on: the group that has tables if `may_join`, or else an unused one.
///
/// The map keeps a group after its last table is dropped. It is skipped if it does not use the nodes that were added since. It cannot be
/// placed again instead, because the transaction that dropped the table may still roll back.
fn choose_name(stem: &str, shards: u32, may_join: bool) -> Result<String, OrochiError> {
    let used: Vec<_> = definition::local_placements()?.into_iter().map(|(group, ..)| group).collect();
    let name = |number: u32| variant(stem, number, shards);
    let is_variant = |group: &&String| {
        let number = group.strip_prefix(stem).and_then(|rest| rest.split(':').next()?.trim().parse().ok());
        **group == name(number.unwrap_or(0))
    };
    if let Some(group) = used.iter().find(is_variant).filter(|_| may_join) {
        return Ok(group.clone());
    }
    let map = map::current()?;
    let is_spread = |group: &str| {
        map.as_ref().is_none_or(|map| Shards::All.nodes(map, group).len() >= map.nodes.len().min(shards as usize))
    };
    let found = (0..u32::MAX).map(name).find(|group| !used.contains(group) && is_spread(group));
    found.ok_or_else(|| OrochiError::Internal(format!("no free name for co-location group {stem}")))
}

fn variant(stem: &str, number: u32, shards: u32) -> String {
    if number == 0 { format!("{stem}:{shards}") } else { format!("{stem} {number}:{shards}") }
}

/// An unused name for a group after a split. The map may have it already, from a split that was undone.
pub fn name_after_split(map: &ClusterMap, old: &str, shards: u32) -> Result<String, OrochiError> {
    let stem = old.rsplit_once(':').map_or(old, |(stem, _)| stem);
    let stem = stem.rsplit_once(' ').filter(|(_, number)| number.parse::<u32>().is_ok()).map_or(stem, |(stem, _)| stem);
    let (used, nodes) =
        (definition::local_placements()?, map.groups.get(old).map(|it| moves::split_placements(it, shards)));
    let is_free = |group: &String| {
        used.iter().all(|(other, ..)| other != group)
            && map.groups.get(group).is_none_or(|it| Some(it) == nodes.as_ref())
    };
    let found = (0..u32::MAX).map(|number| variant(stem, number, shards)).find(is_free);
    found.ok_or_else(|| OrochiError::Internal(format!("no free name for co-location group {stem}")))
}
