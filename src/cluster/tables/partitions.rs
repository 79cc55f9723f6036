//! Range and list partitions of a distributed table. Each is a distributed table in the same group, with the same distribution column.

use super::conversion::undistribute;
use super::conversion::{distribute, hypertable, pending_keys};
use super::ddl::named;
use super::ddl_propagation::AllNodes;
use super::group::{self, GroupRequest};
use super::key;
use super::unsharded;
use crate::cluster::definition::{self, Distribution};
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::error::done;
use crate::pg::partition::repartition;
use crate::pg::pg_sys::{self, AlterTableType, Node, NodeTag, Oid, RangeVar};
use crate::pg::{LockMode, OidExt, OpenRel, server};
use std::ffi::CStr;

/// Whether a relation is a distributed table that the user has partitioned.
pub fn is_parent(table: Oid) -> bool {
    matches!(Distribution::of(table), Some(Distribution::Hash { .. }))
        && !definition::has_own_shards(table)
        && crate::pg::catalog::relation_kind(table) == pg_sys::RELKIND_PARTITIONED_TABLE
}

/// The table with this name or index name, if it is one.
///
/// # Safety
/// `name` must be null or valid.
pub unsafe fn parent_named(name: *mut RangeVar) -> Option<Oid> {
    // SAFETY: `find` accepts null and missing names.
    unsafe { named::find(name) }.map(|(table, _)| table).filter(|table| is_parent(*table))
}

/// The one of which a statement creates a partition.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn parent_of_new(node: *mut Node) -> Option<Oid> {
    // SAFETY: the tag proves the cast: a `CreateForeignTableStmt` starts with a `CreateStmt`.
    unsafe {
        let creates = matches!((*node).type_, NodeTag::T_CreateStmt | NodeTag::T_CreateForeignTableStmt);
        let create =
            creates.then(|| &*node.cast::<pg_sys::CreateStmt>()).filter(|create| !create.partbound.is_null())?;
        parent_named(*pointers(create.inhRelations).first()?)
    }
}

/// Distributes a local table that a statement is about to attach, and refuses what would leave a partition distributed differently.
///
/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn before(node: *mut Node, is_subcommand: bool) -> Result<(), OrochiError> {
    let refuse = |what: &str, table, hint| {
        let name = super::ddl::maintenance::name_of(table).unwrap_or_default();
        Err(OrochiError::Unsupported { what: format!("cannot {what} of distributed table {name}"), hint: Some(hint) })
    };
    // SAFETY: the tag, or the type of a command, proves each cast. Commands on a column have its name.
    unsafe {
        if let Some(parent) = parent_of_new(node).filter(|_| is_subcommand || (*node).type_ != NodeTag::T_CreateStmt) {
            return refuse("create this partition", parent, "Use a separate CREATE TABLE statement.");
        }
        if is_subcommand
            && (*node).type_ == NodeTag::T_CreateStmt
            && !server::binary_upgrade()
            && let Some(parent) = pointers((*node.cast::<pg_sys::CreateStmt>()).inhRelations)
                .into_iter()
                .map(|name| named::relation(name))
                .find(|parent| unsharded::is(*parent))
        {
            return refuse("create this child", parent, "Use a separate CREATE TABLE statement.");
        }
        if (*node).type_ != NodeTag::T_AlterTableStmt || is_subcommand {
            return Ok(());
        }
        let alter = &*node.cast::<pg_sys::AlterTableStmt>();
        let table = named::relation(alter.relation);
        if !is_parent(table) {
            return Ok(());
        }
        server::require_owner_of(table);
        let nodes = AllNodes::begin()?;
        drop(OpenRel::owned(table, LockMode::from_raw(pg_sys::AlterTableGetLockLevel(alter.cmds))));
        pointers::<pg_sys::AlterTableCmd>(alter.cmds).into_iter().try_for_each(|command| {
            let partition = (*command).def.cast::<pg_sys::PartitionCmd>();
            match (*command).subtype {
                AlterTableType::AT_AttachPartition | AlterTableType::AT_DetachPartition
                    if done(pending_keys::exist(table)) =>
                {
                    refuse(
                        "attach or detach a partition",
                        table,
                        "First distribute the local tables that foreign keys link it with.",
                    )
                }
                AlterTableType::AT_AttachPartition => {
                    prepare_attach(table, named::relation((*partition).name), nodes.as_ref())
                }
                // A node would not wait for the cursors of other nodes, which would then miss the partition's rows.
                AlterTableType::AT_DetachPartition if (*partition).concurrent && nodes.is_some() => {
                    refuse("concurrently detach a partition", table, "Omit CONCURRENTLY.")
                }
                AlterTableType::AT_DropColumn | AlterTableType::AT_AlterColumnType
                    if key::name(table)
                        .is_some_and(|key| key.as_bytes() == CStr::from_ptr((*command).name).to_bytes()) =>
                {
                    refuse("drop or retype the distribution column", table, "Call orochi.undistribute_table() first.")
                }
                _ => Ok(()),
            }
        })
    }
}

/// Completes ATTACH PARTITION on this node.
///
/// # Safety
/// `statement` must be valid, and have been executed.
pub unsafe fn after_alter_table(statement: &pg_sys::AlterTableStmt) {
    // SAFETY: the definition of this command is a `PartitionCmd`, and the statement has locked the attached tables.
    unsafe {
        if let &[command] = &pointers::<pg_sys::AlterTableCmd>(statement.cmds)[..]
            && (*command).subtype == AlterTableType::AT_AttachPartition
            && is_parent(named::relation(statement.relation))
        {
            repartition::inherit_identity_columns(named::relation(
                (*(*command).def.cast::<pg_sys::PartitionCmd>()).name,
            ));
        }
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
        done(server::with_system_names(|| undistribute::undistribute(table, nodes)));
    }
    if Distribution::of(table).is_none() && !hypertable::is(table) {
        let request = GroupRequest { shards: None, with: group::DEFAULT, table: Some(parent), is_partition: true };
        done(server::with_system_names(|| {
            distribute::distribute(table, column.as_deref(), &request, nodes).and_then(|()| pending_keys::forbid(table))
        }));
    }
    if hypertable::is(table) || !fits(table) || key::name(table) != column {
        return Err(OrochiError::NotDone {
            what: format!("cannot attach table {name} to a distributed table"),
            sqlstate: pgrx::PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: "A partition needs the distribution column and co-location group of its parent, and cannot be a hypertable.".into(),
            hint: Some("Attach a local table, which is then distributed."),
        });
    }
    Ok(())
}
