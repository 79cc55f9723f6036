//! The tables of a group, and the relations that make up one of its shards.

use crate::cluster::ddl::utility::storage;
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map::moves::Move;
use crate::columnar::am;
use crate::pg::catalog::{RelKind, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::{self, Oid};
use crate::pg::{LockMode, OpenRel, Rel, partition, server, spi};
use pgrx::datum::DatumWithOid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The rows of a query, each as a tuple or a struct with fields in the order of the columns. OIDs have to be cast to `bigint`.
pub fn query<T: DeserializeOwned>(sql: &str, arguments: &[DatumWithOid]) -> Vec<T> {
    let sql = format!("SELECT json_agg((SELECT json_agg(value) FROM json_each(to_json(q.*))))::text FROM ({sql}) q");
    let json: Option<String> = server::with_portable_settings(|| spi::one(&sql, arguments));
    serde_json::from_str(json.as_deref().unwrap_or("[]"))
        .map_err(|error| OrochiError::Internal(format!("unexpected catalog row: {error}")))
        .or_raise()
}

pub fn oids(sql: &str, arguments: &[DatumWithOid]) -> Vec<Oid> {
    query::<(u32,)>(sql, arguments).into_iter().map(|(oid,)| oid.into()).collect()
}

/// Looks up a qualified name, without locking the table.
pub fn find(table: &str) -> Oid {
    spi::one("SELECT $1::pg_catalog.regclass::pg_catalog.oid", &[table.into()]).unwrap_or_default()
}

pub fn name(relation: Oid) -> String {
    OpenRel::table(relation, LockMode::AccessShare).rel().sql_name()
}

pub fn columns(table: Rel) -> Vec<pg_sys::FormData_pg_attribute> {
    table.descriptor().live_attributes().copied().collect()
}

/// All tables of a group, partitioned ones before their partitions. None is locked.
pub fn tables(group: &str) -> Vec<Oid> {
    let sql = "SELECT table_name::oid::bigint FROM orochi.distributed_tables WHERE colocation_group = $1
        ORDER BY (SELECT count(*) FROM pg_partition_ancestors(table_name)), 1";
    oids(sql, &[group.into()])
}

pub fn shard_count(table: Oid) -> u32 {
    match Distribution::of(table) {
        Some(Distribution::Hash { shards, .. }) => shards,
        _ => 0,
    }
}

/// Each table that a move concerns, with its shard on this node. An unsharded table is its own shard.
pub fn shards(running: &Move) -> Result<Vec<(Oid, Oid)>, OrochiError> {
    let find = |table| {
        let open = OpenRel::try_table(table, LockMode::AccessShare)
            .ok_or_else(|| super::restart("A table of the group is locked."))?;
        let shard = partition::by_remainder(open.rel(), running.shard, shard_count(table));
        shard.map(|shard| (table, shard)).ok_or_else(|| OrochiError::NoSuchObject {
            what: format!(
                "shard {} of table {} is missing on node {}",
                running.shard,
                open.rel().sql_name(),
                running.source
            ),
            hint: "Check orochi.health().",
        })
    };
    let sharded = tables(&running.group).into_iter().filter(|table| definition::has_own_shards(*table)).map(find);
    sharded.chain(unsharded_with_storage(&running.group).map(|table| Ok((table, table)))).collect()
}

/// The relations that store a shard's rows. The children of an unsharded table are tables of the group themselves.
pub fn leaves(shard: Oid) -> Vec<Oid> {
    if unsharded::is(shard) { vec![shard] } else { partition::leaves(shard) }
}

/// What a shard or a chunk has that it does not get from its table.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Definition {
    pub name_suffix: String,
    pub method: Option<String>,
    /// What follows FOR VALUES.
    pub bound: String,
    /// For a shard of a hypertable.
    pub time_column: Option<String>,
    pub columns: Vec<String>,
    pub storage_parameters: Option<String>,
    /// Column, provider and label.
    pub labels: Vec<(Option<String>, String, String)>,
    /// Versions before 0.4.0 neither send nor read it.
    pub comment: Option<String>,
    obstacle: Option<String>,
}

impl Definition {
    /// For the shards of a table that stores its rows itself.
    pub fn for_shards_of(table: Oid) -> Self {
        let open = OpenRel::table(table, LockMode::AccessShare);
        let table = open.rel();
        Self {
            method: am::is_columnar(table).then(|| "columnar".into()),
            columns: columns(table).iter().map(|column| table.column_name(column.attnum)).collect(),
            storage_parameters: spi::one(storage::PARAMETERS, &[table.sql_name().into()]),
            ..Self::default()
        }
    }

    pub fn of(relation: Oid) -> Result<Self, OrochiError> {
        let found: Self = query(include_str!("definition.sql"), &[relation.into()])
            .pop()
            .ok_or_else(|| super::restart("A chunk was dropped."))?;
        match &found.obstacle {
            None => Ok(found),
            Some(obstacle) => Err(OrochiError::Unsupported {
                what: format!("cannot move {}, because it {obstacle}", name(relation)),
                hint: None,
            }),
        }
    }
}

/// The unsharded tables and materialized views of a group that store rows.
pub fn unsharded_with_storage(group: &str) -> impl Iterator<Item = Oid> {
    tables(group).into_iter().filter(|table| unsharded::is(*table) && RelKind::of(*table) != RelKind::PARTITIONED_TABLE)
}
