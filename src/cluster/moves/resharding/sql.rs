//! The SQL functions that check and queue a resharding. `../schema.sql` declares them.

use super::step::{Step, split_refusal};
use super::{distribution, split};
use crate::audit;
use crate::cluster::ddl::conversion::{concurrent, linked_tables};
use crate::cluster::ddl::group::{self, GroupRequest};
use crate::cluster::ddl::{key, part_schema};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::moves::{Move, Origin, Resharding};
use crate::cluster::metadata::map::{self, ClusterMap, Version};
use crate::cluster::metadata::settings;
use crate::cluster::moves::catalog;
use crate::cluster::moves::sql::{begin, execute, require_no_moves};
use crate::cluster::planner::statistics;
use crate::cluster::transport::rpc::Rpc;
use crate::partitioning::parts::schema;
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::fmgr::frame::NotNull;
use crate::pg::pg_sys::Oid;
use crate::pg::transaction::subtransaction;
use crate::pg::types::regclass::RegClass;
use crate::pg::{LockMode, partition, server};
use pgrx::prelude::*;
use serde_json::json;
use std::ffi::CStr;

#[pg_extern(sql = false)]
fn create_distributed_table_concurrently(
    table_name: RegClass,
    distribution_column: Option<&str>,
    shard_count: Option<i32>,
    colocate_with: NotNull<&str>,
    wait: NotNull<bool>,
) {
    audit::immediate("create_distributed_table_concurrently", |operation| {
        operation.relation(table_name.0).details(json!({"shard_count": shard_count, "wait": wait.0}));
        let mut tables = Vec::new();
        run(concurrent::FUNCTION, wait.0, |map| {
            let request = GroupRequest::new(shard_count, colocate_with.0);
            server::with_system_names(|| {
                plan_distribution(map, table_name.0, distribution_column, &request, &mut tables)
            })
        });
        // The mover cannot see what this transaction records, so the shards are moved afterwards.
        if wait.0 {
            tables.into_iter().for_each(part_schema::apply_default);
        } else if part_schema::default().is_some() && tables.iter().any(|table| schema::chosen(*table).is_none()) {
            pgrx::warning!("orochi.default_part_schema needs wait => true; call orochi.set_part_schema() afterwards");
        }
    })
}

#[pg_extern(sql = false)]
fn split_shards(table_name: RegClass, shard_count: NotNull<i32>, wait: NotNull<bool>) {
    audit::immediate("split_shards", |operation| {
        operation.relation(table_name.0).details(json!({"shard_count": shard_count.0, "wait": wait.0}));
        run(c"orochi.split_shards()", wait.0, |map| {
            server::with_system_names(|| plan_split(map, table_name.0, shard_count.0))
        });
    })
}

/// Queues what `plan` returns. The session keeps no lock for which the cutover would wait.
fn run(function: &'static CStr, wait: bool, plan: impl FnOnce(&ClusterMap) -> Result<Option<Move>, OrochiError>) {
    let map = begin(function);
    let refuse = |detail: &str, hint| OrochiError::OperationFailed {
        what: format!("cannot run {}", function.to_string_lossy()),
        sqlstate: PgSqlErrorCode::ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE,
        detail: detail.into(),
        hint: Some(hint),
    };
    if map::current().or_raise().is_none() {
        let hint =
            "Call orochi.add_node() first, or use orochi.create_distributed_table(), which blocks reads and writes.";
        refuse("This database is not part of a cluster.", hint).raise();
    }
    if map.cluster_version < Version::V3 {
        refuse("The cluster version is older than 3.", "Call orochi.finalize_upgrade() first.").raise();
    }
    require_no_moves(&map);
    execute(Vec::from_iter(subtransaction::releasing_locks(|| plan(&map).or_raise())), wait);
}

/// Adds the tables that will get shards to `tables`.
fn plan_distribution(
    map: &ClusterMap,
    table: Oid,
    column: Option<&str>,
    request: &GroupRequest,
    tables: &mut Vec<Oid>,
) -> Result<Option<Move>, OrochiError> {
    let name = catalog::name(table);
    if Distribution::of(table).is_some() && !request.changes(table, column) {
        notice!("table {name} is already distributed");
        return Ok(None);
    }
    let column = column
        .ok_or_else(|| linked_tables::refusal(table, "distribution_column is null.", linked_tables::BLOCKING_HINT))?;
    if key::name(table).as_deref() == Some(column) && Distribution::of(table).is_some() {
        let hint = "Use orochi.split_shards() to multiply its shard count, or orochi.create_distributed_table() for other changes.";
        return Err(linked_tables::refusal(table, "It has shards already.", hint));
    }
    let members = linked_tables::find(table, column, LockMode::AccessShare);
    tables.extend(members.iter().map(|it| it.table).filter(|table| partition::topmost(*table).is_none()));
    let (shards, group) = request.group(table, Some(linked_tables::family_of(table, column)));
    let source = statistics::owner(map, table).unwrap_or(map.me);
    let bytes =
        Step::CheckDistribution { tables: members.iter().map(|it| catalog::name(it.table)).collect() }.ask(source)?;
    for linked in members.iter().filter(|it| it.table != table && partition::topmost(it.table).is_none()) {
        notice!(
            "also distributing table {} by column \"{}\", because of a foreign key",
            catalog::name(linked.table),
            linked.column
        );
    }
    let resharding = Some(Resharding { table: name, shards, origin: distribution::origin(&members, column) });
    Ok(Some(Move { group, source, target: source, bytes, resharding, ..Move::default() }))
}

fn plan_split(map: &ClusterMap, table: Oid, count: i32) -> Result<Option<Move>, OrochiError> {
    let (name, shards) = (catalog::name(table), count.unsigned_abs());
    let Some(Distribution::Hash { shards: old_count, group: old_group }) =
        Distribution::of(table).filter(|_| key::number(table) != 0)
    else {
        return Err(split_refusal(
            table,
            "It has no distribution column.",
            "Use orochi.create_distributed_table_concurrently().",
        ));
    };
    if !settings::SHARD_COUNTS.contains(&count) || !shards.is_multiple_of(old_count) {
        return Err(OrochiError::InvalidOption {
            what: format!("cannot split the {old_count} shards of table {name} into {count}"),
            hint: format!("shard_count must be a multiple of {old_count}, up to {}.", settings::SHARD_COUNTS.end()),
        });
    }
    if shards == old_count {
        notice!("table {name} already has {shards} shards");
        return Ok(None);
    }
    let bytes = split::check(map, &old_group)?.iter().map(|(.., bytes)| bytes).sum();
    let group = group::name_after_split(map, &old_group, shards)?;
    let resharding = Some(Resharding { table: name, shards, origin: Origin::Split { group: old_group } });
    Ok(Some(Move { group, source: map.me, target: map.me, bytes, resharding, ..Move::default() }))
}
