//! Range and list partitions of a distributed table. Each is a distributed table in the same group, with the same distribution column.

use super::conversion::undistribute;
use super::conversion::{distribute, hypertable, pending_keys};
use super::ddl_propagation::AllNodes;
use super::group::{self, GroupRequest};
use super::key;
use super::unsharded;
use super::utility::named;
use crate::cluster::metadata::definition::{self, Distribution};
use crate::partitioning::sys::repartition;
use crate::pg::catalog::RelKind;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::{Subcommand, Utility};
use crate::pg::node::{NodeRef, Ref, field, items, nodes};
use crate::pg::pg_sys::{self, Oid, RangeVar};
use crate::pg::{LockMode, OidExt, OpenRel, server};

/// Whether a relation is a distributed table that the user has partitioned.
pub fn is_parent(table: Oid) -> bool {
    matches!(Distribution::of(table), Some(Distribution::Hash { .. }))
        && !definition::has_own_shards(table)
        && RelKind::of(table) == RelKind::PARTITIONED_TABLE
}

/// The table with this name or index name, if it is one.
pub fn parent_named(name: Option<Ref<RangeVar>>) -> Option<Oid> {
    named::find(name).map(|(table, _)| table).filter(|table| is_parent(*table))
}

/// The one of which a statement creates a partition.
pub fn parent_of_new(statement: NodeRef) -> Option<Oid> {
    match statement.utility() {
        Utility::CreateTable(create) | Utility::CreateForeignTable(create) if !create.partbound.is_null() => {
            parent_named(nodes!(create.inhRelations).items().next())
        }
        _ => None,
    }
}

/// Distributes a local table that a statement is about to attach, and refuses what would leave a partition distributed differently.
pub fn before(node: NodeRef, is_subcommand: bool) -> Result<(), OrochiError> {
    let refuse = |what: &str, table, hint| {
        let name = super::utility::maintenance::name_of(table).unwrap_or_default();
        Err(OrochiError::Unsupported { what: format!("cannot {what} of distributed table {name}"), hint: Some(hint) })
    };
    if let Some(parent) =
        parent_of_new(node).filter(|_| is_subcommand || matches!(node.utility(), Utility::CreateForeignTable(_)))
    {
        return refuse("create this partition", parent, "Use a separate CREATE TABLE statement.");
    }
    if is_subcommand
        && let Utility::CreateTable(create) = node.utility()
        && !server::binary_upgrade()
        && let Some(parent) =
            items!(create.inhRelations, RangeVar).map(named::relation).find(|parent| unsharded::is(*parent))
    {
        return refuse("create this child", parent, "Use a separate CREATE TABLE statement.");
    }
    let Some(alter) = node.as_alter_table().filter(|_| !is_subcommand) else { return Ok(()) };
    let table = named::relation(field!(alter.relation));
    if !is_parent(table) {
        return Ok(());
    }
    server::require_owner_of(table);
    let nodes = AllNodes::begin()?;
    drop(OpenRel::owned(table, alter.lock_mode()));
    alter.commands().try_for_each(|command| {
        match command.kind() {
            Subcommand::AttachPartition(_) | Subcommand::DetachPartition(_) if pending_keys::exist(table) => refuse(
                "attach or detach a partition",
                table,
                "First distribute the local tables that foreign keys link it with.",
            ),
            Subcommand::AttachPartition(partition) => {
                prepare_attach(table, named::relation(field!(partition.name)), nodes.as_ref())
            }
            // A node would not wait for the cursors of other nodes, which would then miss the partition's rows.
            Subcommand::DetachPartition(partition) if partition.concurrent && nodes.is_some() => {
                refuse("concurrently detach a partition", table, "Omit CONCURRENTLY.")
            }
            Subcommand::DropColumn | Subcommand::AlterColumnType(_)
                if key::name(table).is_some_and(|key| key.as_bytes() == command.name().to_bytes()) =>
            {
                refuse("drop or retype the distribution column", table, "Call orochi.undistribute_table() first.")
            }
            _ => Ok(()),
        }
    })
}

/// Completes ATTACH PARTITION on this node.
pub fn after_alter_table(statement: Ref<pg_sys::AlterTableStmt>) {
    // The grammar allows no other command next to this one.
    if let Some(Subcommand::AttachPartition(attach)) = statement.commands().next().map(|command| command.kind())
        && is_parent(named::relation(field!(statement.relation)))
    {
        repartition::inherit_identity_columns(named::relation(field!(attach.name)));
    }
}

fn prepare_attach(parent: Oid, table: Oid, nodes: Option<&AllNodes>) -> Result<(), OrochiError> {
    // PostgreSQL reports a missing table.
    if table.is_invalid() {
        return Ok(());
    }
    let (name, column) = (OpenRel::owned(table, LockMode::AccessExclusive).rel().sql_name(), key::name(parent));
    // With single-shard tables as the default, a new partition is one until it is attached.
    let fits =
        |table| Distribution::of(table) == Distribution::of(parent) && unsharded::is(table) == unsharded::is(parent);
    if unsharded::is(table) && !fits(table) {
        server::with_system_names(|| undistribute::undistribute(table, nodes));
    }
    if Distribution::of(table).is_none() && !hypertable::is(table) {
        let request = GroupRequest { shards: None, with: group::DEFAULT, table: Some(parent), is_partition: true };
        server::with_system_names(|| {
            distribute::distribute(table, column.as_deref(), &request, nodes);
            pending_keys::forbid(table);
        });
    }
    if hypertable::is(table) || !fits(table) || key::name(table) != column {
        return Err(OrochiError::OperationFailed {
            what: format!("cannot attach table {name} to a distributed table"),
            sqlstate: pgrx::PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "A partition needs the distribution column and co-location group of its parent, and cannot be a hypertable.".into(),
            hint: Some("Attach a local table, which is then distributed."),
        });
    }
    Ok(())
}
