//! Copies the schema and the reference tables to a node that joins the cluster, during a [`write_pause`].
//!
//! [`reconcile`] updates a node that was restored from an older backup.

mod privileges;
mod reconcile;
pub mod write_pause;

use super::SYSTEM;
use super::conversion::extension_tables;
use super::conversion::remote_table::label;
use super::conversion::{obstacles, waiting};
use super::ddl_propagation::{AllNodes, run_on};
use super::recreate::definitions::Definitions;
use super::recreate::table_ddl;
use super::recreate::table_ddl::TableDdl;
use super::recreate::{attachments, grantors};
use super::replication::{self, publications, subscriptions};
use super::unsharded::{self, Rows};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{ClusterMap, NodeId};
use crate::cluster::metadata::settings;
use crate::cluster::moves::relocation;
use crate::cluster::sequences::ddl::Sequence;
use crate::cluster::session::hosted;
use crate::cluster::transaction::ddl_lock;
use crate::cluster::transaction::snapshot::{self, Isolation};
use crate::cluster::{membership, sequences, transport};
use crate::partitioning::obstacles::ConversionTarget;
use crate::pg::catalog::invalidation;
use crate::pg::catalog::label::CLUSTER_TABLES;
use crate::pg::error::{Failure, OrRaise, OrochiError};
use crate::pg::partition::HashKey;
use crate::pg::pg_sys::Oid;
use crate::pg::server::owner_code;
use crate::pg::transaction::subtransaction;
use crate::pg::{LockMode, OpenRel, server, spi};
use const_format::formatcp;
use std::collections::BTreeSet;

/// The statements that give a node the policies of distributed hypertables, with job numbers that are free there.
const POLICIES: &str = "SELECT string_agg(format($$SELECT orochi_internal.restore_job((%L::jsonb
        || jsonb_build_object('live', true, 'job_id', coalesce((SELECT max(job_id) + 1 FROM orochi_internal.job HAVING bool_or(job_id = %s)), %2$s)))::text);$$, dumped, j.job_id), '')
    FROM orochi_internal.jobs_to_dump() dumped JOIN orochi_internal.job j ON j.job_id = (dumped::jsonb -> 'job_id')::int
    WHERE j.hypertable IN (SELECT table_name FROM orochi.distributed_tables)";

/// Once, in `_PG_init`.
pub fn register() {
    server::shmem::register(&write_pause::AREA);
    membership::set_tables(membership::Tables {
        check: || server::with_system_names(check_tables),
        hold: || lock_ddl().map(drop),
        pause_writes: |joining| server::with_system_names(|| pause_writes(joining)),
        copy_schema: |node| server::with_system_names(|| copy_schema(node)),
        reconcile: || server::with_portable_settings(reconcile::restored_node),
        hand_over_stream: replication::before_node_removal,
        retire: |node| server::with_system_names(|| reconcile::leaving_node(node)),
    });
}

/// Also excludes restore points, which must not contain a node that is still joining, catching up or leaving.
fn lock_ddl() -> Result<AllNodes, OrochiError> {
    let nodes = AllNodes::begin()?.ok_or_else(|| OrochiError::Internal("this server has no cluster map".into()))?;
    ddl_lock::acquire_for_membership_change()?;
    Ok(nodes)
}

/// Makes later queries see everything that was committed while this transaction waited for locks, at any isolation level.
fn refresh_snapshot() {
    server::begin_writing();
    if snapshot::isolation() != Isolation::Statement {
        snapshot::renew_transaction_snapshot();
    }
}

/// Runs `body` in a subtransaction with its own transaction ID, without which SPI reads by the calling statement's old snapshot.
fn attempt<R>(body: impl FnOnce() -> R) -> Result<R, Failure> {
    subtransaction::attempt(|| {
        server::begin_writing();
        body()
    })
}

/// Refuses tables with features that only a single server supports.
fn check_tables() {
    const TARGET: ConversionTarget =
        ConversionTarget { table: "available on several nodes", column: "the distribution column" };
    refresh_snapshot();
    subscriptions::check_before_second_node().or_raise();
    for (table, _) in tables() {
        let column = HashKey::of(OpenRel::table(table, LockMode::AccessShare).rel()).map_or(0, |key| key.column());
        obstacles::check(table, column, &TARGET);
        obstacles::check_foreign_keys(table, column, &TARGET);
    }
}

fn is_reference(table: Oid) -> bool {
    Distribution::of(table) == Some(Distribution::Reference)
}

/// Whether this server is the only node besides the joining one.
fn was_alone(map: &ClusterMap, joining: Option<NodeId>) -> bool {
    map.others().all(|node| Some(node.id) == joining)
}

fn needed_sequences() -> Vec<Oid> {
    let used = tables().into_iter().flat_map(|(table, _)| sequences::ddl::used_by(table));
    let distinct: BTreeSet<_> = used.chain(sequences::ddl::shared()).map(Oid::to_u32).collect();
    distinct.into_iter().map(Oid::from).collect()
}

fn pause_writes(joining: Option<NodeId>) -> Result<(), OrochiError> {
    let map = lock_ddl()?.map;
    refresh_snapshot();
    let mut relations = Vec::new();
    if was_alone(&map, joining) {
        waiting::guard();
        relations.extend(tables().into_iter().map(|(table, _)| table).filter(|table| is_reference(*table)));
        relations.extend(needed_sequences());
    }
    write_pause::begin(&map, relations)?;
    refresh_snapshot();
    Ok(())
}

/// Creates everything that all nodes share on one that is already in the map. Its distributed tables have no shards yet.
fn copy_schema(node: NodeId) -> Result<(), OrochiError> {
    let (nodes, link) = (lock_ddl()?, transport::to(node)?);
    // The catalog queries have estimates that trigger JIT compilation, which takes far longer than they do.
    server::set_for_transaction(c"jit", c"off");
    let was_alone = was_alone(&nodes.map, Some(node));
    let mut definitions = Definitions::here();
    definitions.create_on(node, true);
    let read = if was_alone { Sequence::read } else { Sequence::read_shared };
    let shared: Vec<_> = needed_sequences().into_iter().map(|oid| (oid, read(oid))).collect();
    shared.iter().for_each(|(_, sequence)| sequence.create_on(&link, |table| Distribution::of(table).is_some()));
    let remaining = create_tables(node, &mut definitions);
    definitions.create_on(node, false);
    let attachments = attachments::statements(&Vec::from_iter(remaining.iter().map(|(table, _)| *table)));
    for (table, statements) in remaining {
        owner_code::confine_table(table, || run_on(&*transport::to(node)?, &statements, SYSTEM))?;
    }
    run_on(&link, &attachments, SYSTEM)?;
    for (oid, sequence) in shared {
        if sequence.place_on_joining(&nodes, node, was_alone) {
            continue;
        }
        if sequences::ddl::has_label(oid) && !was_alone {
            sequence.extend_to(&nodes, &link);
        } else {
            let was_shared = sequences::ddl::is_shared(oid);
            sequence.interleave(&nodes, |other| was_shared && other != node);
        }
    }
    if was_alone {
        // Cached plans of a single server write only to that server.
        invalidation::invalidate_all_relations();
    }
    // Views may depend on constraints, and on sequences that are shared only now.
    definitions.create_on(node, false);
    privileges::copy_to(&link)?;
    if settings::ddl_propagation() {
        grantors::restore_all(node);
    }
    if let Some(policies) = server::with_portable_settings(|| hosted::locally(|| spi::one::<String>(POLICIES, &[]))) {
        run_on(&link, &policies, SYSTEM)?;
    }
    publications::copy_to(node)?;
    definitions.report(node);
    Ok(())
}

/// Creates the tables in whatever order they and the definitions depend on each other. Returns the statements that need all of them.
fn create_tables(node: NodeId, definitions: &mut Definitions) -> Vec<(Oid, String)> {
    let (mut missing, mut remaining) = (tables(), Vec::new());
    let has_other_owner = |table| OpenRel::table(table, LockMode::AccessShare).rel().owner() != server::current_user();
    loop {
        // An owner's code needs that role's privileges.
        if missing.iter().any(|(table, _)| has_other_owner(*table)) {
            transport::to(node).and_then(|link| privileges::copy_to(&link)).or_raise();
        }
        let (before, mut first_failure) = (missing.len(), None);
        missing.retain(|(table, _)| match attempt(|| create_table(node, *table)) {
            Ok(statements) => {
                remaining.push((*table, statements));
                false
            }
            Err(failure) => {
                first_failure.get_or_insert((*table, failure));
                true
            }
        });
        let Some((table, failure)) = first_failure else { return remaining };
        if !definitions.create_on(node, false) && missing.len() == before {
            failure.raise_as(format!(
                "could not create table {}",
                OpenRel::table(table, LockMode::AccessShare).rel().sql_name()
            ));
        }
    }
}

fn create_table(node: NodeId, table: Oid) -> String {
    let name = OpenRel::table(table, LockMode::AccessShare).rel().sql_name();
    let ddl = TableDdl::of(table, &table_ddl::clauses(table));
    let link = transport::to(node).or_raise();
    if is_reference(table) && extension_tables::is_installed_on(&link, table) {
        extension_tables::adopt(&link, table).or_raise();
        return String::new();
    }
    owner_code::confine_table(table, || {
        run_on(&link, &ddl.table, SYSTEM).or_raise();
        if is_reference(table) {
            relocation::send_table(table, &name, &[link]).or_raise();
        }
    });
    let label = Distribution::of(table)
        .map(|distribution| match distribution.group() {
            Some(group) if unsharded::is(table) => label(table, &Rows::Elsewhere.label(group)),
            _ => label(table, &distribution.to_string()),
        })
        .unwrap_or_default();
    label + &ddl.links + &ddl.restrictions
}

/// The tables of the cluster with their names, locked against concurrent DDL.
pub fn named_tables() -> Vec<(Oid, String)> {
    let name = |table| OpenRel::table(table, LockMode::AccessShare).rel().sql_name();
    tables().into_iter().map(|(table, _)| (table, name(table))).collect()
}

/// The tables of the cluster, each with how it is partitioned.
pub fn tables() -> Vec<(Oid, String)> {
    let query = formatcp!("SELECT c.oid, coalesce(' PARTITION BY ' || pg_get_partkeydef(c.oid), '') FROM {CLUSTER_TABLES} l JOIN pg_catalog.pg_class c ON c.oid = l.objoid
        ORDER BY c.oid");
    spi::rows(query, &[], |row| Some((row.value(1), row.value(2))))
}
