//! Refuses DDL that would let an object of one node use that node's part of a table as if it were the whole table.

use super::named::{self, Kind};
use crate::cluster::ddl::{partitions, unsharded};
use crate::cluster::metadata::map;
use crate::cluster::sequences;
use crate::pg::error::OrochiError;
use crate::pg::node::parse_tree::{Subcommand, Utility};
use crate::pg::node::{NodeList, NodeRef, Ref, c_string, field, nodes};
use crate::pg::pg_sys::RangeVar;
use pgrx::PgSqlErrorCode;

pub fn check(statement: NodeRef) -> Result<(), OrochiError> {
    if !matches!(map::current(), Ok(Some(_))) {
        return Ok(());
    }
    let is_unsharded = |name| unsharded::is(named::relation(name));
    let refuse_parents = |parents: NodeList| {
        parents.iter().try_for_each(|parent| refuse(parent.cast(), "create a partition or child of"))
    };
    match statement.utility() {
        Utility::CreateTable(_) if partitions::parent_of_new(statement).is_some() => Ok(()),
        Utility::CreateTable(create) => {
            let parents = nodes!(create.inhRelations);
            let is_allowed = parents.is_empty()
                || parents.items::<RangeVar>().map(Some).all(is_unsharded)
                    && !field!(create.relation).is_some_and(Ref::creates_temporary);
            if is_allowed { Ok(()) } else { refuse_parents(parents) }
        }
        Utility::CreateForeignTable(create) => refuse_parents(nodes!(create.inhRelations)),
        Utility::AlterTable(alter) => {
            let table = field!(alter.relation);
            alter.commands().try_for_each(|command| match command.kind() {
                Subcommand::AttachPartition(attach)
                    if partitions::parent_named(table).is_none() && !is_unsharded(table) =>
                {
                    refuse(field!(attach.name), "attach partition")
                }
                Subcommand::Inherit(parent) if !(is_unsharded(table) && is_unsharded(Some(parent))) => {
                    refuse(Some(parent), "inherit from")
                }
                _ => Ok(()),
            })
        }
        Utility::SecurityLabel(label) if c_string!(label.provider) == Some(sequences::ddl::PROVIDER) => {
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

/// Fails if a name is that of a distributed or reference table, or of a shard.
fn refuse(name: Option<Ref<RangeVar>>, action: &str) -> Result<(), OrochiError> {
    const DETAIL: &str =
        "It is, or belongs to, a distributed or reference table, and the statement would affect only this node.";
    match (Kind::named(name), named::find(name)) {
        (Some(Kind::Table | Kind::Shard), Some((_, name))) => Err(OrochiError::OperationFailed {
            what: format!("cannot {action} \"{name}\""),
            sqlstate: PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED,
            detail: DETAIL.into(),
            hint: Some("Call orochi.undistribute_table() first."),
        }),
        _ => Ok(()),
    }
}
