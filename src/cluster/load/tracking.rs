//! Charges each query that has used local shards to those shards and to its tenant.
//!
//! A statement reaches a shard as exactly one such query, whether it was routed here, forwarded or divided into fragments.

use super::clock::{self, Stopwatch};
use super::key::{self, Key};
use super::store::{self, Tenant};
use super::window::Counts;
use super::{inserted_key, sampling, settings};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::placement;
use crate::cluster::metadata::shard_pruning::DistributionKey;
use crate::pg::catalog::unsharded::{self, Rows};
use crate::pg::node::{Ref, field};
use crate::pg::partition;
use crate::pg::pg_sys::{CmdType, Oid, QueryDesc};
use crate::pg::server::{self, backend, process};
use crate::pg::session_state::CatalogCache;
use pgrx::pg_guard;
use std::cell::Cell;

/// A call of ExecutorRun or ExecutorFinish that is being measured. It owns nothing, so an ERROR may skip it.
#[derive(Clone, Copy)]
pub struct Measurement {
    stopwatch: Stopwatch,
    /// Each query is counted in one of its stages. The others only add time.
    counts_query: bool,
    assigned_key: Option<(Oid, Key)>,
}

/// A measurement, multiplied by the number that it stands for.
#[derive(Clone, Copy)]
struct Sample {
    now: u64,
    queries: u64,
    nanoseconds: u64,
}

#[derive(Clone, Copy)]
struct Shard {
    id: u64,
    /// The ID of the group's first shard.
    group_id: u64,
    number: u32,
}

#[derive(Clone, Copy)]
struct Access {
    shard: Shard,
    is_write: bool,
}

#[derive(Clone, Copy)]
struct KeyColumn {
    id: u64,
    group_id: u64,
}

thread_local! {
    /// Kept between queries for its allocation.
    static ACCESSES: Cell<Vec<Access>> = const { Cell::new(Vec::new()) };
}

/// Before ExecutorRun. Unguarded: it owns nothing.
#[inline]
pub fn before_run(query: Ref<QueryDesc>) -> Option<Measurement> {
    if !is_measurable() {
        return None;
    }
    let is_first = !query.already_executed;
    let assigned_key = key::assigned(query);
    let may_insert = query.operation == CmdType::CMD_INSERT || has_modifying_cte(query);
    if is_first && may_insert && assigned_key.is_none() && key::carrier(query).is_none() {
        inserted_key::watch(query);
    }
    Some(Measurement { stopwatch: Stopwatch::start(), counts_query: is_first && !writes(query), assigned_key })
}

/// Before ExecutorFinish, which fires the AFTER triggers of a write, and completes data-modifying CTEs. Raises nothing.
#[inline]
pub fn before_finish(query: Ref<QueryDesc>) -> Option<Measurement> {
    if !writes(query) || !is_measurable() {
        return None;
    }
    Some(Measurement { stopwatch: Stopwatch::start(), counts_query: true, assigned_key: key::assigned(query) })
}

#[inline]
fn is_measurable() -> bool {
    // The time of parallel workers, and of foreign key checks and actions, is part of the query that has caused them.
    settings::is_tracking() && !process::is_parallel_worker() && !backend::in_foreign_key_query()
}

#[inline]
fn writes(query: Ref<QueryDesc>) -> bool {
    query.operation != CmdType::CMD_SELECT || has_modifying_cte(query)
}

#[inline]
fn has_modifying_cte(query: Ref<QueryDesc>) -> bool {
    field!(query.plannedstmt).is_some_and(|plan| plan.hasModifyingCTE)
}

/// After the stage has succeeded. Unguarded: it owns nothing.
#[inline]
pub fn after_stage(query: Ref<QueryDesc>, measurement: &Measurement) {
    // Nested queries may have replaced the key, which the next stage needs.
    if let Some(assigned) = &measurement.assigned_key {
        key::reassign(query, assigned);
    }
    let now = clock::now();
    let nanoseconds = measurement.stopwatch.read(now);
    if let Some(weight) = sampling::weight(now, nanoseconds) {
        let queries = if measurement.counts_query { weight } else { 0 };
        record(query, measurement, &Sample { now, queries, nanoseconds: nanoseconds * weight });
    }
}

#[pg_guard]
extern "C-unwind" fn record(query: Ref<QueryDesc>, measurement: &Measurement, sample: &Sample) {
    // A portal can be closed in a failed subtransaction, where the catalog cannot be read.
    if !server::in_transaction() {
        return;
    }
    let mut accesses = ACCESSES.take();
    find_accesses(query, &mut accesses);
    if !accesses.is_empty() {
        charge(query, measurement, sample, &accesses);
    }
    ACCESSES.set(accesses);
}

/// One for each shard, however many of its tables and chunks the query has opened.
fn find_accesses(query: Ref<QueryDesc>, accesses: &mut Vec<Access>) {
    accesses.clear();
    let Some(executor) = query.executor() else { return };
    executor.for_each_open_table(|table, is_write| {
        // Pruning opens partitioned tables, also those in which it then finds nothing.
        if !table.is_partitioned() {
            accesses.extend(shard_of(table.oid()).map(|shard| Access { shard, is_write }));
        }
    });
    accesses.sort_unstable_by_key(|access| (access.shard.id, !access.is_write));
    accesses.dedup_by_key(|access| access.shard.id);
}

fn charge(query: Ref<QueryDesc>, measurement: &Measurement, sample: &Sample, accesses: &[Access]) {
    let Sample { now, queries, nanoseconds } = *sample;
    clock::exclude(nanoseconds);
    let counts = |is_write: bool, nanoseconds: u64| Counts {
        reads: if is_write { 0 } else { queries },
        writes: if is_write { queries } else { 0 },
        nanoseconds,
    };
    let key = measurement.assigned_key.or_else(|| key::planned(query)).or_else(|| inserted_key::get(query));
    let tenant = key.as_ref().and_then(|(table, key)| tenant_of(*table, key, accesses));
    let is_write = accesses.iter().any(|access| access.is_write);
    let per_shard = nanoseconds / accesses.len() as u64;
    let shards = accesses.iter().map(|access| (access.shard.id, counts(access.is_write, per_shard)));
    let needs_label = store::record(now, shards, tenant.map(|tenant| (tenant, counts(is_write, nanoseconds))));
    if needs_label && let (Some(tenant), Some((_, key))) = (tenant, key) {
        store::set_label(tenant, &key.label());
    }
}

/// `None` unless the query has used a local shard of the key's group.
fn tenant_of(table: Oid, key: &Key, accesses: &[Access]) -> Option<Tenant> {
    let column = key_column(table)?;
    let mut in_group = accesses.iter().filter(|access| access.shard.group_id == column.group_id);
    let first = in_group.next()?;
    let shard = in_group.next().is_none().then_some(first.shard.number);
    Some(Tenant { column_id: column.id, key_hash: key.hash, shard })
}

/// The table must be locked. `None` for a single-shard table.
fn key_column(table: Oid) -> Option<KeyColumn> {
    thread_local! {
        static COLUMNS: CatalogCache<Option<KeyColumn>> = const { CatalogCache::for_relations() };
    }
    CatalogCache::get(&COLUMNS, table, || {
        let placement = placement::of(table)?;
        let group = placement.group()?;
        let key = DistributionKey::of(table).filter(|key| !key.is_single_shard())?;
        Some(KeyColumn { id: store::column_id(table, key.column, group), group_id: store::shard_id(group, 0) })
    })
}

/// The shard that a locked table is, or is a chunk of.
fn shard_of(relation: Oid) -> Option<Shard> {
    thread_local! {
        static SHARDS: CatalogCache<Option<Shard>> = const { CatalogCache::for_relations() };
    }
    CatalogCache::get(&SHARDS, relation, || {
        let (table, remainder) = match placement::of(relation) {
            Some(table) if unsharded::rows(relation) == Some(Rows::Here) => (table, 0),
            Some(_) => return None,
            None => {
                let shard = placement::shard_of(relation)?;
                (placement::of(placement::table_of_shard(shard)?)?, partition::remainder(shard)?)
            }
        };
        let Distribution::Hash { shards, group } = &table.distribution else { return None };
        let number = remainder % shards;
        Some(Shard { id: store::shard_id(group, number), group_id: store::shard_id(group, 0), number })
    })
}
