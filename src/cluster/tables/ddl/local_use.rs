//! Refuses DDL that would let an object of one node use that node's part of a table as if it were the whole table.

use super::named::{self, Kind};
use crate::cluster::map;
use crate::cluster::tables::unsharded;
use crate::cluster::tables::{partitions, sequences};
use crate::pg::compat::pointers;
use crate::pg::error::OrochiError;
use crate::pg::pg_sys::{self, AlterTableType, Node, NodeTag, RangeVar};
use pgrx::PgSqlErrorCode;
use std::ffi::CStr;

/// # Safety
/// `node` must be a valid utility statement.
pub unsafe fn check(node: *mut Node) -> Result<(), OrochiError> {
    if !matches!(map::current(), Ok(Some(_))) {
        return Ok(());
    }
    // SAFETY: the tag, or the type of a command, proves each cast. A `CreateForeignTableStmt` starts with a `CreateStmt`.
    unsafe {
        let refuse = |name: *mut RangeVar, action: &str| {
            match (Kind::named(name), named::find(name)) {
            (Some(Kind::Table | Kind::Shard), Some((_, name))) => Err(OrochiError::NotDone {
                what: format!("cannot {action} \"{name}\""),
                sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
                detail: "It is, or belongs to, a distributed or reference table, and the statement would affect only this node.".into(),
                hint: Some("Call orochi.undistribute_table() first."),
            }),
            _ => Ok(()),
        }
        };
        let is_unsharded = |name| unsharded::is(named::relation(name));

        match (*node).type_ {
            NodeTag::T_CreateStmt if partitions::parent_of_new(node).is_some() => Ok(()),
            NodeTag::T_CreateStmt | NodeTag::T_CreateForeignTableStmt => {
                let create = &*node.cast::<pg_sys::CreateStmt>();
                let parents = pointers(create.inhRelations);
                if (*node).type_ == NodeTag::T_CreateStmt
                    && parents.iter().copied().all(is_unsharded)
                    && (parents.is_empty()
                        || !pg_sys::isTempNamespace(pg_sys::RangeVarGetCreationNamespace(create.relation)))
                {
                    return Ok(());
                }
                parents.into_iter().try_for_each(|parent| refuse(parent, "create a partition or child of"))
            }
            NodeTag::T_AlterTableStmt => {
                let alter = &*node.cast::<pg_sys::AlterTableStmt>();
                let commands = pointers::<pg_sys::AlterTableCmd>(alter.cmds);
                commands.into_iter().try_for_each(|command| match (*command).subtype {
                    AlterTableType::AT_AttachPartition
                        if partitions::parent_named(alter.relation).is_none() && !is_unsharded(alter.relation) =>
                    {
                        refuse((*(*command).def.cast::<pg_sys::PartitionCmd>()).name, "attach partition")
                    }
                    AlterTableType::AT_AddInherit
                        if !(is_unsharded(alter.relation) && is_unsharded((*command).def.cast())) =>
                    {
                        refuse((*command).def.cast(), "inherit from")
                    }
                    _ => Ok(()),
                })
            }
            NodeTag::T_SecLabelStmt => {
                let provider = (*node.cast::<pg_sys::SecLabelStmt>()).provider;
                if provider.is_null() || CStr::from_ptr(provider) != sequences::PROVIDER {
                    return Ok(());
                }
                let hint = Some(
                    "A sequence is shared as soon as a distributed or reference table owns it or uses it in a default.",
                );
                Err(OrochiError::Unsupported {
                    what: "cannot set the label of a shared sequence on a cluster".into(),
                    hint,
                })
            }
            _ => Ok(()),
        }
    }
}
