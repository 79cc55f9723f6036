//! Each node's part in a resharding. The mover holds all state, so that a rolled-back cutover leaves none behind.

use crate::cluster::ddl::conversion::{concurrent, linked_tables};
use crate::cluster::ddl::{here, key};
use crate::cluster::metadata::definition::{self, Distribution};
use crate::cluster::metadata::map::NodeId;
use crate::cluster::metadata::map::Version;
use crate::cluster::metadata::map::moves::Resharding;
use crate::cluster::moves::catalog::{self, Definition};
use crate::cluster::moves::request::Request;
use crate::cluster::moves::request::check_superuser;
use crate::cluster::moves::routing::Routing;
use crate::cluster::moves::transfer::Transfer;
use crate::cluster::moves::{capture, cold_transfer, published, relocation};
use crate::cluster::transport::rpc::{Mode, Rpc};
use crate::pg::catalog::{label, relations::sql_name};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::pg_sys::Oid;
use crate::pg::server::owner_code;
use crate::pg::{LockMode, OpenRel, partition, server};
use pgrx::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;

#[derive(Serialize, Deserialize)]
pub enum Step {
    /// Checks tables that are to leave this node. Returns their size.
    CheckDistribution {
        tables: Vec<String>,
    },
    /// Makes tables, each with its column, distributed ones without shards.
    Partition {
        tables: Vec<(String, String)>,
        group: String,
        shards: u32,
    },

    /// Checks this node's shards of a group. Returns the OID and size of each relation that stores rows.
    CheckSplit {
        group: String,
    },
    Capture {
        relation: u32,
    },
    /// Copies a shard of the receiving node. Returns the transfer.
    Divide {
        table: String,
        shard: u32,
        node: NodeId,
        shards: u32,
    },
    /// Returns the transfers.
    CatchUp(Vec<Transfer>),
    /// Replaces the shards and labels of the tables in `old_group`.
    ReplaceShards {
        transfers: Vec<Transfer>,
        old_group: String,
        group: String,
        shards: u32,
    },
}

impl Rpc for Step {
    const CALL: &str = "SELECT orochi_internal.resharding_step($1)";

    fn mode(&self) -> Mode {
        match self {
            // A session that waits for a move must have no transaction on other nodes.
            Self::CheckDistribution { .. } | Self::CheckSplit { .. } => Mode::Autocommit,
            _ => Mode::Writing,
        }
    }

    fn since(&self) -> Version {
        Version::V3
    }

    fn check_privilege(_: Option<&Self>) -> Result<(), OrochiError> {
        check_superuser()
    }

    fn execute(&self) -> Result<serde_json::Value, OrochiError> {
        match self {
            Self::CheckDistribution { tables } => {
                let tables = Vec::from_iter(tables.iter().map(|name| catalog::find(name)));
                published::check_departure(&tables)?;
                return Ok(json!(sizes(tables).iter().map(|(_, bytes)| bytes).sum::<u64>()));
            }
            Self::Partition { tables, group, shards } => {
                for (name, column) in tables {
                    let table = catalog::find(name);
                    owner_code::confine_table(table, || concurrent::partition(table, column));
                    Distribution::Hash { shards: *shards, group: group.clone() }.set(table);
                }
            }
            Self::CheckSplit { group } => {
                let leaves = sharded_tables(group).map(check_split).collect::<Result<Vec<_>, _>>()?;
                return Ok(json!(sizes(leaves.concat())));
            }
            Self::Capture { relation } => {
                capture::prepare_to_lock((*relation).into());
                capture::install((*relation).into());
            }
            Self::Divide { table, shard, node, shards } => {
                return Ok(json!(divide(catalog::find(table), *shard, *node, *shards)?));
            }
            Self::CatchUp(transfers) => {
                let mut transfers = transfers.clone();
                transfers.iter_mut().try_for_each(Transfer::catch_up)?;
                return Ok(json!(transfers));
            }
            Self::ReplaceShards { transfers, old_group, group, shards } => {
                transfers.iter().try_for_each(Transfer::finish)?;
                transfers.iter().for_each(Transfer::drop_source);
                let distribution = Distribution::Hash { shards: *shards, group: group.clone() };
                catalog::tables(old_group).into_iter().for_each(|table| distribution.set(table));
                Request::run_all(transfers.iter().flat_map(Transfer::attach_requests))?;
            }
        }
        Ok(serde_json::Value::Null)
    }
}

pub fn sharded_tables(group: &str) -> impl Iterator<Item = Oid> {
    catalog::tables(group).into_iter().filter(|table| definition::has_own_shards(*table))
}

fn sizes(relations: Vec<Oid>) -> Vec<(u32, u64)> {
    catalog::query("SELECT r::bigint, coalesce(pg_total_relation_size(r), 0) FROM unnest($1) r", &[relations.into()])
}

pub fn outdated(resharding: &Resharding) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("table {} was changed concurrently", resharding.table),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: "Its definition or placement differs from when the move was queued.".into(),
        hint: Some("Call the function again."),
    }
}

pub fn split_refusal(table: Oid, detail: &str, hint: &'static str) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("cannot split the shards of table {}", sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: detail.into(),
        hint: Some(hint),
    }
}

/// Returns the relations that store a table's rows here.
fn check_split(table: Oid) -> Result<Vec<Oid>, OrochiError> {
    drop(OpenRel::table(table, LockMode::AccessShare));
    partition::below(table).into_iter().try_for_each(|part| Definition::of(part).map(drop))?;
    let leaves = partition::leaves(table);
    check_divisible(table, &leaves).map(|()| leaves)
}

fn check_divisible(table: Oid, leaves: &[Oid]) -> Result<(), OrochiError> {
    if label::get(table, 0, label::MIRROR).is_some() {
        return Err(split_refusal(table, "It is the target of a mirror.", linked_tables::BLOCKING_HINT));
    }
    for leaf in leaves {
        if OpenRel::try_table(*leaf, LockMode::AccessShare)
            .map_or(Ok(false), |open| cold_transfer::has_cold_stripes(open.rel()))?
        {
            return Err(split_refusal(
                table,
                "It has cold or frozen chunks.",
                "Bring them back with orochi.move_chunk_to_tier() first.",
            ));
        }
    }
    Ok(())
}

fn divide(table: Oid, number: u32, node: NodeId, shards: u32) -> Result<Transfer, OrochiError> {
    let old_count = catalog::shard_count(table);
    let shard = partition::by_remainder(OpenRel::table(table, LockMode::AccessShare).rel(), number, old_count);
    let (shard, column) = shard.zip(key::name(table)).ok_or_else(|| OrochiError::NoSuchObject {
        what: format!("shard {number} of table {} is missing on node {node}", sql_name(table)),
        hint: "Check orochi.health().",
    })?;
    check_divisible(table, &partition::leaves(shard))?;
    let placements = (number..shards).step_by(old_count as usize).map(|number| (number, node));
    Transfer::divided(table, shard, Routing { column, shards }, placements)
}

#[pg_extern(sql = false)]
fn resharding_step(step: &str) -> String {
    let step = Step::accept(step).or_raise();
    let execute = || server::with_setting(c"jit", Some(c"off"), || here(|| step.execute()));
    server::with_system_names(|| relocation::with_exact_text(execute)).or_raise().to_string()
}
