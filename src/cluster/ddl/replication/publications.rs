//! Propagates publications. A statement may list local tables, so other nodes get its result instead of its text.

use super::definition::{self, Definition};
use crate::cluster::ddl::ddl_propagation::run_on;
use crate::cluster::ddl::utility::repeated;
use crate::cluster::ddl::{SYSTEM, is_here};
use crate::cluster::metadata::definition::Distribution;
use crate::cluster::metadata::map::{self, NodeId, Version};
use crate::cluster::metadata::{settings, stream};
use crate::cluster::transaction::ddl_lock;
use crate::cluster::transport;
use crate::partitioning::parts::{FollowUp, Stage};
use crate::pg::catalog::{label, relations::sql_name, unsharded};
use crate::pg::error::{OrRaise, OrochiError};
use crate::pg::logical::publication::{self, Publication};
use crate::pg::node::NodeRef;
use crate::pg::pg_sys::{NodeTag, Oid};
use crate::pg::server;
use pgrx::PgSqlErrorCode;
use pgrx::spi::quote_identifier;
use std::collections::BTreeSet;

pub(super) fn follow(statement: NodeRef, work: &mut FollowUp) -> Result<(), OrochiError> {
    let is_propagated =
        settings::ddl_propagation() && !repeated::is_addressed_to_node() && !server::in_extension_script();
    for (old_name, name) in publication::changed_by(statement).into_iter().filter(|_| !is_here()) {
        if matches!(statement.tag(), NodeTag::T_CreatePublicationStmt | NodeTag::T_AlterPublicationStmt) {
            let name = name.clone();
            work.after(Stage::ThisNode, move || check_publication(&name).or_raise());
        }
        let Some(map) = stream::cluster().filter(|_| is_propagated) else { continue };
        let listed = publication::listed_by(statement);
        let lists_shared = listed.iter().any(|table| table.is_none_or(|table| Distribution::of(table).is_some()));
        // The DDL lock precedes all other locks, but a local publication needs no other node.
        if lists_shared
            || Definition::find(&map, map.me, &old_name)?.map_or(listed.is_empty(), |found| !found.is_local())
        {
            ddl_lock::acquire()?;
        }
        let before = Definition::find(&map, map.me, &old_name)?;
        work.after(Stage::AllNodes, move || propagate(before.as_ref(), &name).or_raise());
    }
    Ok(())
}

/// Brings the copies of a publication from its state `before` to its current one, in which it has this name or is dropped.
fn propagate(before: Option<&Definition>, name: &str) -> Result<(), OrochiError> {
    let Some(map) = stream::cluster() else { return Ok(()) };
    let after = Definition::find(&map, map.me, name)?;
    let states = || before.into_iter().chain(&after);
    if states().all(Definition::is_local) {
        return Ok(());
    }
    ddl_lock::acquire()?;
    for node in map.others().map(|node| node.id) {
        let copy = Definition::find(&map, node, before.map_or(name, |before| &before.name))?;
        if let Some((copy, own)) = copy.as_ref().zip(states().next()) {
            if copy.is_local() && !states().any(Definition::spans_nodes) {
                continue;
            }
            let may_take_over = server::is_superuser() || copy.owner == own.owner;
            if !may_take_over
                || after.is_some() && copy.is_for_all_tables != own.is_for_all_tables
                || before.is_none() && copy.is_local()
            {
                return Err(conflict(&copy.name, node));
            }
        }
        match (&after, &copy) {
            (Some(after), copy) => run(node, &after.statements(copy.as_ref()))?,
            (None, Some(copy)) => run(node, &format!("DROP PUBLICATION {}", quote_identifier(&copy.name)))?,
            (None, None) => {}
        }
    }
    if after.is_some_and(|after| after.spans_nodes()) && !before.is_some_and(Definition::spans_nodes) {
        pgrx::notice!(
            "each node publishes its own rows, so subscribe to publication \"{name}\" on all {} nodes",
            map.nodes.len()
        );
    }
    Ok(())
}

/// The owner of a table need not own its publications. Row filters cannot call user code.
fn run(node: NodeId, statements: &str) -> Result<(), OrochiError> {
    if statements.is_empty() {
        Ok(())
    } else {
        server::as_superuser(|| run_on(&*transport::to(node)?, statements, SYSTEM))
    }
}

fn conflict(name: &str, node: NodeId) -> OrochiError {
    OrochiError::OperationFailed {
        what: format!("could not propagate publication \"{name}\" to node {node}"),
        sqlstate: PgSqlErrorCode::ERRCODE_DUPLICATE_OBJECT,
        detail: "That node has a different publication of this name.".into(),
        hint: Some("Rename or drop it there, with orochi.enable_ddl_propagation off."),
    }
}

/// Propagates the publications of tables that other nodes have just received.
pub fn propagate_for(tables: &[Oid]) -> Result<(), OrochiError> {
    let Some(map) = stream::cluster() else { return Ok(()) };
    let names = BTreeSet::from_iter(tables.iter().copied().flat_map(publication::including).map(|found| found.name));
    names.iter().try_for_each(|name| propagate(Definition::find(&map, map.me, name)?.as_ref(), name))
}

/// Creates the shared publications on a joining node.
pub fn copy_to(node: NodeId) -> Result<(), OrochiError> {
    let Some(map) = stream::cluster() else { return Ok(()) };
    for own in super::ask::<Definition>(&map, map.me, definition::QUERY)?.iter().filter(|own| !own.is_local()) {
        let copy = Definition::find(&map, node, &own.name)?;
        if copy.as_ref().is_some_and(|copy| copy.is_local() || copy.is_for_all_tables != own.is_for_all_tables) {
            return Err(conflict(&own.name, node));
        }
        run(node, &own.statements(copy.as_ref()))?;
        pgrx::notice!("subscribe to publication \"{}\" on node {node} before it gets shards", own.name);
    }
    Ok(())
}

/// The distributed and reference tables that some publication includes.
pub fn published_tables() -> Vec<Oid> {
    label::relations(label::DISTRIBUTED).into_iter().filter(|table| publication::is_published(*table)).collect()
}

fn check_publication(name: &str) -> Result<(), OrochiError> {
    published_tables().into_iter().try_for_each(|table| {
        publication::including(table)
            .iter()
            .filter(|found| found.name == name)
            .try_for_each(|found| check(found, table))
    })
}

/// Refuses a table of the cluster whose publications would show its shards.
pub fn check_table(table: Oid) -> Result<(), OrochiError> {
    publication::including(table)
        .iter()
        .filter(|_| map::cluster_version() >= Version::V2)
        .try_for_each(|found| check(found, table))
}

fn check(publication: &Publication, table: Oid) -> Result<(), OrochiError> {
    let (detail, hint) = if map::cluster_version() < Version::V2 {
        ("Nodes of version 0.3.0 cannot publish it.", "Call orochi.finalize_upgrade() first.")
    } else if !publication.is_via_root && is_sharded(table) {
        (
            "Its changes would be published under the names of shards, which move between nodes.",
            "Set the publication's option publish_via_partition_root.",
        )
    } else {
        return Ok(());
    };
    Err(OrochiError::OperationFailed {
        what: format!("publication \"{}\" cannot include distributed table {}", publication.name, sql_name(table)),
        sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
        detail: detail.into(),
        hint: Some(hint),
    })
}

pub(super) fn is_sharded(table: Oid) -> bool {
    matches!(Distribution::of(table), Some(Distribution::Hash { .. })) && !unsharded::is(table)
}
